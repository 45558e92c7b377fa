package waf

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// waitersPerSlot bounds the requests of one client or tenant that wait for each slot of its share.
const waitersPerSlot = 64

// errCrowded: so many requests wait already that another would only hold memory until its deadline.
var errCrowded = errors.New("too many of its requests wait already")

// errGreedy: a request was not judged because its own client kept the engine busy.
var errGreedy = errors.New("its other requests are the cause")

// greed is how long a client's requests must have been in the engine, while one of them waited in vain, for that to be its own doing. In
// a crowd they wait behind those of others.
const greed = 250 * time.Millisecond

// admission shares the engine's slots: a client can make judging expensive, so neither one client nor one tenant may hold
// all of them. A request waits for its client's share, then for its tenant's, then for the engine: who waits for its own
// share holds nothing that others need.
type admission struct {
	clients shares[netip.Prefix]
	tenants shares[fleet.TenantID]
	engine  chan struct{}
}

func newAdmission(o Options) *admission {
	return &admission{
		clients: shares[netip.Prefix]{size: o.ClientShare, of: map[netip.Prefix]*share{}},
		tenants: shares[fleet.TenantID]{size: o.TenantShare, of: map[fleet.TenantID]*share{}},
		engine:  make(chan struct{}, o.Concurrency),
	}
}

// enter waits for a slot until ctx ends. With one, the caller must call leave; without, cause is what was busy, as a reason
// of edgefleet_waf_errors_total.
func (a *admission) enter(ctx context.Context, in Input) (leave func(), cause string, err error) {
	client := rules.ClientNetwork(in.ClientAddr.Addr())
	mine, served, err := a.clients.enter(ctx, client)
	if err != nil {
		if errors.Is(err, errCrowded) || served >= greed {
			err = fmt.Errorf("%w: %w", errGreedy, err)
		}
		return nil, "busy_client", fmt.Errorf("%w: the client has its share of the rule engine in use: %w", fleet.ErrTimeout, err)
	}
	if _, _, err := a.tenants.enter(ctx, in.Tenant); err != nil {
		a.clients.leave(client)
		return nil, "busy_tenant", fmt.Errorf("%w: the tenant has its share of the rule engine in use: %w", fleet.ErrTimeout, err)
	}
	select {
	case a.engine <- struct{}{}:
		began := time.Now()
		return func() {
			mine.served.Add(int64(time.Since(began)))
			<-a.engine
			a.tenants.leave(in.Tenant)
			a.clients.leave(client)
		}, "", nil
	case <-ctx.Done():
		a.tenants.leave(in.Tenant)
		a.clients.leave(client)
		return nil, "busy", fmt.Errorf("%w: the rule engine is busy: %w", fleet.ErrTimeout, context.Cause(ctx))
	}
}

// shares are the parts of the slots that each key may use. It knows only the keys that have requests now.
type shares[K comparable] struct {
	size int

	mu sync.Mutex
	of map[K]*share
}

type share struct {
	slots chan struct{}
	// users counts the requests that have or wait for a slot.
	users int
	// served sums for how long they were in the engine, in nanoseconds.
	served atomic.Int64
}

// enter takes a slot of key's share. It waits until ctx ends, but not where too many do; served is what was added to the share's meanwhile.
func (s *shares[K]) enter(ctx context.Context, key K) (_ *share, served time.Duration, _ error) {
	mine := s.join(key)
	if mine == nil {
		return nil, 0, errCrowded
	}
	before := mine.served.Load()
	select {
	case mine.slots <- struct{}{}:
		return mine, 0, nil
	case <-ctx.Done():
		s.part(key)
		return nil, time.Duration(mine.served.Load() - before), context.Cause(ctx)
	}
}

// leave gives the slot back that enter took.
func (s *shares[K]) leave(key K) { <-s.part(key).slots }

func (s *shares[K]) join(key K) *share {
	s.mu.Lock()
	defer s.mu.Unlock()
	mine := s.of[key]
	if mine == nil {
		mine = &share{slots: make(chan struct{}, s.size)}
		s.of[key] = mine
	}
	if mine.users >= s.size*(1+waitersPerSlot) {
		return nil
	}
	mine.users++
	return mine
}

func (s *shares[K]) part(key K) *share {
	s.mu.Lock()
	defer s.mu.Unlock()
	mine := s.of[key]
	if mine.users--; mine.users == 0 {
		delete(s.of, key)
	}
	return mine
}
