package faulttest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// Replace removes the victim through the API during another fault, then rejoins it with the same ID and an empty data
// directory.
const Replace Fault = "replacement"

// concurrentFaults are the faults that can accompany Replace. They may hit any member, including the victim.
var concurrentFaults = []Fault{Isolate, Flap, Crash, StallOutbound, Split, StallInbound, Freeze}

// callTimeout limits each request that the harness sends.
const callTimeout = 10 * time.Second

// replace injects Replace. It kills the removed member instead of waiting for it to notice the removal and exit.
func (p *Processes) replace(ctx context.Context, s Step, m *realMember) error {
	under, other := s, p.members[p.ids[s.Order[0]]]
	under.Fault = s.Under
	p.logf("%s: concurrent %s of %s", m.id, under.Fault, other.id)
	var wg sync.WaitGroup
	var injectErr error
	wg.Go(func() { injectErr = p.inject(ctx, under, other) })
	detached := context.WithoutCancel(ctx)
	removeErr := p.removeMember(detached, m.id)
	p.logf("%s: removed: %v", m.id, removeErr == nil)
	wg.Wait()
	if err := errors.Join(injectErr, removeErr); err != nil {
		return err
	}
	p.down(m)
	if err := p.wipeData(m); err != nil {
		return err
	}
	if err := p.await(detached, "rejoin of "+string(m.id), func(ctx context.Context) error { return p.tryJoin(ctx, m) }); err != nil {
		return err
	}
	p.logf("%s: rejoined", m.id)
	return p.up(detached, m)
}

// others returns all members except one.
func (p *Processes) others(except fleet.MemberID) (out []*realMember) {
	for _, id := range p.ids {
		if id != except {
			out = append(out, p.members[id])
		}
	}
	return out
}

// callAny tries each member except skip until one returns a status below 500 other than 429. It returns the response
// and that member.
func (p *Processes) callAny(ctx context.Context, skip fleet.MemberID, q request, body any) (a response, by *realMember, err error) {
	err = p.await(ctx, q.method+" "+q.path, func(ctx context.Context) error {
		var callErr error
		for _, by = range p.others(skip) {
			callCtx, cancel := context.WithTimeout(ctx, callTimeout)
			a, callErr = p.call(callCtx, nil, by.id, p.operator, q, body)
			cancel()
			if callErr == nil && a.status < http.StatusInternalServerError && a.status != http.StatusTooManyRequests {
				return nil
			}
			if callErr == nil {
				callErr = fmt.Errorf("%w: %s returned %d %.300s", fleet.ErrUnavailable, by.id, a.status, a.body)
			}
		}
		return callErr
	})
	return a, by, err
}

// removeMember removes a member if it exists. It retries because the cluster may reject the removal during a partition.
func (p *Processes) removeMember(ctx context.Context, id fleet.MemberID) error {
	return p.await(ctx, "removal of "+string(id), func(ctx context.Context) error {
		a, by, err := p.callAny(ctx, id, request{method: http.MethodDelete, path: "/v1/cluster/members/" + string(id), match: "*"}, nil)
		if err == nil && a.status >= http.StatusBadRequest && a.status != http.StatusNotFound {
			err = fmt.Errorf("%w: %s returned %d %.300s", fleet.ErrUnavailable, by.id, a.status, a.body)
		}
		return err
	})
}

// joinArgs creates a join token and returns the arguments for controlplane join.
func (p *Processes) joinArgs(ctx context.Context, m *realMember) ([]string, error) {
	a, by, err := p.callAny(ctx, m.id, request{method: http.MethodPost, path: "/v1/join-tokens"}, client.JoinTokenCreate{Kind: fleet.JoinMember})
	if err == nil && a.status != http.StatusCreated {
		err = fmt.Errorf("%w: %s returned %d %.300s", fleet.ErrUnavailable, by.id, a.status, a.body)
	}
	var created client.JoinTokenCreated
	if err == nil {
		err = json.Unmarshal(a.body, &created)
	}
	if err != nil {
		return nil, fmt.Errorf("create join token for %s: %w", m.id, err)
	}
	return []string{"join", "--config", m.config, "--token", created.Secret, "--address", net.JoinHostPort(by.proxyIP, portAPI)}, nil
}

// tryJoin runs one join into an empty directory. A failed join may still have registered the member, so it is then
// removed.
func (p *Processes) tryJoin(ctx context.Context, m *realMember) error {
	args, err := p.joinArgs(ctx, m)
	if err != nil {
		return err
	}
	if _, err = p.env.RunTool(ctx, "join-"+string(m.id), p.binary, args...); err != nil {
		return errors.Join(fmt.Errorf("join of %s: %w", m.id, err), p.wipeData(m), p.removeMember(ctx, m.id))
	}
	return nil
}
