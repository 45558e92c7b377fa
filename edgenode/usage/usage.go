// Package usage counts how the endpoints of applications are used: which paths, which parameters, of which kinds.
//
// It keeps names and numbers, never values, and gives away only what it can be sure is a name: what at least three clients
// sent, looks like a word, and is hidden by no mask. Requests in which something was found, and those to which the origin
// had no answer, are the business of events and are not counted. What is kept is bounded whatever clients ask for. Nothing
// here affects serving.
package usage

import (
	"cmp"
	"hash/maphash"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Counter counts for all hosts of a node. Its methods may be called concurrently.
type Counter struct {
	seed  maphash.Seed
	mu    sync.Mutex
	hosts map[fleet.HostName]*host
	// turn has the hosts in the order in which they are reported.
	turn []fleet.HostName
}

// maxNames bounds the names that are known of one host; beyond them, counting begins anew.
const maxNames = 10_000

// maxHosts bounds the hosts that are counted; for another one, the one is forgotten that was told of the longest ago.
const maxHosts = 10_000

// New makes a Counter.
func New() *Counter {
	return &Counter{seed: maphash.MakeSeed(), hosts: map[fleet.HostName]*host{}}
}

// Request is one that was answered, and in which nothing was found.
type Request struct {
	Tenant fleet.TenantID
	Host   fleet.HostName
	Client netip.Addr
	Parsed *request.Request
	// Masks are asked when a name is new. Counting begins anew when Rules, which they are of, is another.
	Masks func() *mask.Set
	Rules any
}

// Count counts r.
func (c *Counter) Count(r Request) {
	addr := r.Client.Unmap()
	if addr.Is6() {
		p, _ := addr.Prefix(64) // one household; it fails for other bits only
		addr = p.Addr()
	}
	client := maphash.Comparable(c.seed, addr) | 1 // 0 is nobody
	h := c.host(r)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.rules != r.Rules || h.tenant != r.Tenant || h.names > maxNames {
		h.tenant, h.rules, h.root, h.names = r.Tenant, r.Rules, &place{}, 0
	}
	h.count(client, r)
}

func (c *Counter) host(r Request) *host {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.hosts[r.Host]
	if h == nil {
		if len(c.hosts) == maxHosts {
			delete(c.hosts, c.turn[0])
			c.turn = c.turn[1:]
		}
		h = &host{tenant: r.Tenant, rules: r.Rules, root: &place{}}
		c.hosts[r.Host] = h
		c.turn = append(c.turn, r.Host)
	}
	return h
}

// Next is what was counted of one host since it was last told, the hosts by turns; false if there is nothing to tell. What is
// told is forgotten, save for the names.
func (c *Counter) Next() (fleet.HostUsage, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, name := range c.turn {
		if tenant, endpoints := c.hosts[name].take(); len(endpoints) > 0 {
			c.turn = slices.Concat(c.turn[:i], c.turn[i+1:], c.turn[i:i+1])
			return fleet.HostUsage{Tenant: tenant, Host: name, Endpoints: endpoints}, true
		}
	}
	return fleet.HostUsage{}, false
}

// host is what is counted of one host.
type host struct {
	mu     sync.Mutex
	tenant fleet.TenantID
	rules  any
	root   *place
	pace   pace
	// names is how many new names were taken since root was empty.
	names int
	// fresh: something was counted since take.
	fresh bool
}

// take returns what may be told, the most used first, and sets it to zero.
func (h *host) take() (fleet.TenantID, []fleet.EndpointUsage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.fresh {
		return h.tenant, nil
	}
	h.fresh = false
	var out []fleet.EndpointUsage
	h.root.walk("", func(path string, p *place) {
		for method, e := range p.endpoints {
			if e.requests > 0 && e.clients.many() && len(path) <= fleet.MaxEndpointPath {
				out = append(out, e.take(method, path))
			}
		}
	})
	slices.SortFunc(out, func(a, b fleet.EndpointUsage) int {
		return cmp.Or(cmp.Compare(b.Requests, a.Requests), cmp.Compare(a.Path, b.Path), cmp.Compare(a.Method, b.Method))
	})
	parameters := 0
	for i, e := range out {
		if parameters += len(e.Parameters); i == fleet.MaxHostEndpoints || parameters > maxTold {
			out = out[:i] // they are told of when they are used more than others
			break
		}
	}
	return h.tenant, out
}

// pace is how often clients came to endpoints in the current minute.
type pace struct {
	minute int64
	visits map[visit]int
}

type visit struct {
	client uint64
	to     *endpoint
}

// maxVisits bounds what is known of a minute; others are taken for patient.
const maxVisits = 10_000

// hasty counts v, and reports whether the client had come as often as people do.
func (p *pace) hasty(v visit, now time.Time) bool {
	if minute := now.Unix() / 60; p.minute != minute || p.visits == nil {
		p.minute, p.visits = minute, map[visit]int{}
	}
	if n := p.visits[v]; n == 0 && len(p.visits) >= maxVisits {
		return false
	}
	p.visits[v]++
	return p.visits[v] > fleet.HumanRequestsPerMinute
}

// maxTold bounds the parameters in one report, which is one message.
const maxTold = 2_000

// few is how many clients must have sent a name before it leaves the node: what one sends, or a person from two devices, may
// be a secret of theirs.
const few = 3

// crowd are the first clients that sent something.
type crowd [few]uint64

func (c *crowd) add(client uint64) {
	for i, known := range c {
		if known == client {
			return
		}
		if known == 0 {
			c[i] = client
			return
		}
	}
}

func (c *crowd) many() bool { return c[few-1] != 0 }
