// Package usage aggregates the endpoint usage that nodes report for each host.
//
// The data is kept in memory, so it starts empty after a restart and refills with traffic. It contains names and counts
// but never values, and its size is bounded regardless of the reports.
package usage

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// retention is how long an unused endpoint is retained.
const retention = 7 * 24 * time.Hour

// Store aggregates usage reports. It is safe for concurrent use.
type Store struct {
	// owner returns the tenant of a host. Reports for another tenant are dropped.
	owner func(fleet.HostName) (fleet.TenantID, bool)
	now   func() time.Time

	mu    sync.Mutex
	hosts map[hostKey]map[key]*endpoint
	since time.Time
	puts  int
}

// hostKey includes the tenant, so that the next owner of a hostname does not see the previous owner's endpoints.
type hostKey struct {
	tenant fleet.TenantID
	name   fleet.HostName
}

type key struct{ method, path string }

type endpoint struct {
	requests   uint64
	overRate   uint64
	last       time.Time
	parameters map[string]*fleet.ParameterUsage
}

// New returns an empty Store.
func New(owner func(fleet.HostName) (fleet.TenantID, bool), now func() time.Time) *Store {
	return &Store{owner: owner, now: now, hosts: map[hostKey]map[key]*endpoint{}, since: now()}
}

// sweepEvery is the number of reports between sweeps for deleted hosts.
const sweepEvery = 1_000

// Put adds a node's report, which must already be validated.
func (s *Store) Put(u fleet.HostUsage) {
	if tenant, ok := s.owner(u.Host); !ok || tenant != u.Tenant {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.puts++; s.puts%sweepEvery == 0 {
		for host := range s.hosts {
			if tenant, ok := s.owner(host.name); !ok || tenant != host.tenant {
				delete(s.hosts, host)
			}
		}
	}
	h := s.hosts[hostKey{u.Tenant, u.Host}]
	if h == nil {
		h = map[key]*endpoint{}
		s.hosts[hostKey{u.Tenant, u.Host}] = h
	}
	now := s.now()
	for _, e := range u.Endpoints {
		k := key{e.Method, e.Path}
		if h[k] == nil {
			evict(h, now)
			h[k] = &endpoint{parameters: map[string]*fleet.ParameterUsage{}}
		}
		h[k].add(e, now)
	}
}

// evict deletes expired endpoints and, if h is still full, the least recently used endpoint.
func evict(h map[key]*endpoint, now time.Time) {
	var oldest key
	last := now.Add(time.Hour)
	for k, e := range h {
		if now.Sub(e.last) > retention {
			delete(h, k)
		} else if e.last.Before(last) {
			oldest, last = k, e.last
		}
	}
	if len(h) >= fleet.MaxHostEndpoints {
		delete(h, oldest)
	}
}

func (e *endpoint) add(u fleet.EndpointUsage, now time.Time) {
	e.requests += u.Requests
	e.overRate += u.RateExceeded
	e.last = now
	for _, p := range u.Parameters {
		name := request.PointString(p.Point)
		known := e.parameters[name]
		if known == nil {
			if len(e.parameters) >= fleet.MaxEndpointParameters {
				continue
			}
			known = &fleet.ParameterUsage{Point: p.Point}
			e.parameters[name] = known
		}
		known.Numbers += p.Numbers
		known.Words += p.Words
		known.Texts += p.Texts
	}
}

// Endpoints returns a host's endpoints, most used first, and the time at which counting started.
func (s *Store) Endpoints(host fleet.HostName) (endpoints []fleet.EndpointUsage, since time.Time) {
	tenant, _ := s.owner(host)
	s.mu.Lock()
	defer s.mu.Unlock()
	for k, e := range s.hosts[hostKey{tenant, host}] {
		if s.now().Sub(e.last) > retention {
			continue
		}
		u := fleet.EndpointUsage{Method: k.method, Path: k.path, Requests: e.requests, RateExceeded: e.overRate}
		for _, p := range e.parameters {
			u.Parameters = append(u.Parameters, *p)
		}
		slices.SortFunc(u.Parameters, func(a, b fleet.ParameterUsage) int {
			return cmp.Or(cmp.Compare(b.Requests(), a.Requests()),
				cmp.Compare(request.PointString(a.Point), request.PointString(b.Point)))
		})
		endpoints = append(endpoints, u)
	}
	slices.SortFunc(endpoints, func(a, b fleet.EndpointUsage) int {
		return cmp.Or(cmp.Compare(b.Requests, a.Requests), cmp.Compare(a.Path, b.Path), cmp.Compare(a.Method, b.Method))
	})
	return endpoints, s.since
}
