// Package origins implements the leader loop that resolves origins that are Consul services and commits their
// instances. Nodes see only the resulting addresses.
//
// Consul determines which instances are healthy, and the loop filters out those that a host may not use. If Consul is
// unavailable or has no healthy instance, the last known good instances are kept, because an empty result is more
// likely a mistake than a service without servers.
package origins

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// ServiceWatcher watches Consul services.
type ServiceWatcher interface {
	// Watch calls got with the sorted healthy instances of a service whenever they may have changed, and with every
	// error, until ctx is canceled. The instances are not validated.
	Watch(ctx context.Context, s fleet.ConsulOrigin, got func([]fleet.Instance, error))
}

// OriginOptions configures an OriginLoop.
type OriginOptions struct {
	State    *state.Store
	Proposer leader.Proposer
	// Watcher is nil on a member without Consul. Instances are then left unchanged, and Degraded is called if any host
	// uses a service.
	Watcher ServiceWatcher
	// Degraded is called with the error that prevents services from being watched, or with nil when it clears.
	Degraded func(error)
	// BatchInterval is how long changes are collected for one command. The default is 250 ms.
	BatchInterval time.Duration
	Now           func() time.Time
}

const (
	// originHostsPerCommand keeps a command below command.MaxBytes.
	originHostsPerCommand = 64
	// originRecheckInterval is the time between passes without a watched change. It picks up changes to node addresses.
	originRecheckInterval = 30 * time.Second
)

// OriginLoop resolves the Consul origins of hosts.
type OriginLoop struct {
	o OriginOptions

	mu sync.Mutex
	// results holds the latest result of each watched query.
	results map[string]serviceResult
	updated chan struct{}
}

// serviceResult is the latest state of a query. known is false until the first successful response.
type serviceResult struct {
	known     bool
	instances []fleet.Instance
	err       error
}

// NewOriginLoop returns an OriginLoop.
func NewOriginLoop(o OriginOptions) *OriginLoop {
	if o.BatchInterval == 0 {
		o.BatchInterval = 250 * time.Millisecond
	}
	return &OriginLoop{o: o, results: map[string]serviceResult{}, updated: make(chan struct{}, 1)}
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *OriginLoop) Run(ctx context.Context) error {
	l.mu.Lock()
	clear(l.results) // left over from an earlier term
	l.mu.Unlock()
	defer l.o.Degraded(nil) // only the leader reports this condition
	var watchers sync.WaitGroup
	defer watchers.Wait()
	ctx, end := context.WithCancel(ctx)
	defer end()
	watched := map[string]context.CancelFunc{}
	for {
		ws := l.o.State.Watch(state.Hosts, state.Tenants, state.Clusters)
		v := l.o.State.Read()
		l.syncWatches(ctx, &watchers, watched, serviceQueries(v))
		if err := l.commit(ctx, v); err != nil {
			return err
		}
		changed := make(chan struct{})
		wait, cancel := context.WithTimeout(ctx, originRecheckInterval)
		go func() { defer close(changed); _ = ws.WatchCtx(wait) }()
		select {
		case <-changed:
		case <-l.updated:
		}
		cancel()
		<-changed
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(l.o.BatchInterval):
		}
	}
}

// serviceQueries returns the Consul queries that hosts use, keyed by their text.
func serviceQueries(v *state.View) map[string]fleet.ConsulOrigin {
	need := map[string]fleet.ConsulOrigin{}
	for _, h := range v.HostsWithServices() {
		for _, o := range h.Spec.Origins {
			if !o.IsConsul() {
				continue
			}
			if c, err := o.ParseConsul(); err == nil {
				need[c.Query()] = c
			}
		}
	}
	return need
}

// syncWatches starts and stops watches to match need.
func (l *OriginLoop) syncWatches(ctx context.Context, group *sync.WaitGroup, watched map[string]context.CancelFunc, need map[string]fleet.ConsulOrigin) {
	if l.o.Watcher == nil {
		var err error
		if len(need) > 0 {
			err = fleet.NewError(fleet.ErrUnavailable, "consul", "hosts use %d Consul services as origins, but the leader has no Consul configured and keeps the last "+
				"known instances: set consul.address as on the other members", len(need))
		}
		l.o.Degraded(err)
		return
	}
	for q, stop := range watched {
		if _, ok := need[q]; !ok {
			stop()
			delete(watched, q)
			l.mu.Lock()
			delete(l.results, q)
			l.mu.Unlock()
		}
	}
	for q, c := range need {
		if watched[q] != nil {
			continue
		}
		watchCtx, stop := context.WithCancel(ctx)
		watched[q] = stop
		group.Go(func() {
			l.o.Watcher.Watch(watchCtx, c, func(instances []fleet.Instance, err error) {
				if watchCtx.Err() == nil {
					l.storeResult(q, instances, err)
				}
			})
		})
	}
}

// storeResult records a query result and wakes the loop. An error keeps the previous instances.
func (l *OriginLoop) storeResult(q string, instances []fleet.Instance, err error) {
	l.mu.Lock()
	a := l.results[q]
	if a.err = err; err == nil {
		a.known, a.instances = true, instances
	}
	l.results[q] = a
	l.mu.Unlock()
	select {
	case l.updated <- struct{}{}:
	default:
	}
}

// commit proposes the resolutions that differ from the state.
func (l *OriginLoop) commit(ctx context.Context, v *state.View) error {
	hosts := v.HostsWithServices()
	for _, o := range v.AllOrigins() { // include hosts that no longer use a service
		if h, ok := v.Host(o.Host); ok && !slices.ContainsFunc(h.Spec.Origins, fleet.Origin.IsConsul) {
			hosts = append(hosts, h)
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	var changed []fleet.HostOrigins
	r := l.newResolver(v)
	for _, h := range hosts {
		before, _ := v.HostOrigins(h.Name)
		if next := r.resolveHost(h, before); !sameOrigins(before, next) {
			changed = append(changed, next)
		}
	}
	for part := range slices.Chunk(changed, originHostsPerCommand) {
		if _, err := l.o.Proposer.Propose(ctx, leader.Header("origins", r.now), command.OriginsResolve{Hosts: part}); err != nil {
			return fmt.Errorf("resolve origins: %w", err)
		}
	}
	return nil
}
