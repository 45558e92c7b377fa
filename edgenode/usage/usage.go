// Package usage counts how application endpoints are used: their paths, their parameters and the kinds of their values.
//
// It records names and counts, never values. A name is reported only if at least three clients sent it, it looks like
// an identifier, and no mask hides it. Requests with findings and requests without an origin response are not counted.
// Memory use is bounded regardless of input, and counting never affects serving.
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

// Counter counts usage for all hosts of a node. It is safe for concurrent use.
type Counter struct {
	seed  maphash.Seed
	mu    sync.Mutex
	hosts map[fleet.HostName]*host
	// order lists the hosts in reporting order.
	order []fleet.HostName
}

// maxNames limits the names tracked per host. Exceeding it resets the host's counts.
const maxNames = 10_000

// maxHosts limits the tracked hosts. The least recently reported host is evicted first.
const maxHosts = 10_000

// New returns an empty Counter.
func New() *Counter {
	return &Counter{seed: maphash.MakeSeed(), hosts: map[fleet.HostName]*host{}}
}

// Request is a request that had no findings and received a response.
type Request struct {
	Tenant fleet.TenantID
	Host   fleet.HostName
	Client netip.Addr
	Parsed *request.Request
	// Masks is called only for new names. Rules identifies the rule set of the masks, and a change resets the host's
	// counts.
	Masks func() *mask.Set
	Rules any
}

// Count records r.
func (c *Counter) Count(r Request) {
	addr := r.Client.Unmap()
	if addr.Is6() {
		p, _ := addr.Prefix(64) // treat a /64 as one client; Prefix fails only for an invalid length
		addr = p.Addr()
	}
	client := maphash.Comparable(c.seed, addr) | 1 // 0 marks an empty slot
	h := c.host(r)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.rules != r.Rules || h.tenant != r.Tenant || h.names > maxNames {
		h.tenant, h.rules, h.root, h.names = r.Tenant, r.Rules, &pathNode{}, 0
	}
	h.count(client, r)
}

func (c *Counter) host(r Request) *host {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.hosts[r.Host]
	if h == nil {
		if len(c.hosts) == maxHosts {
			delete(c.hosts, c.order[0])
			c.order = c.order[1:]
		}
		h = &host{tenant: r.Tenant, rules: r.Rules, root: &pathNode{}}
		c.hosts[r.Host] = h
		c.order = append(c.order, r.Host)
	}
	return h
}

// Next returns the usage of one host since its last report, visiting hosts round-robin. It resets the reported counts
// but retains the names. It returns false if there is nothing to report.
func (c *Counter) Next() (fleet.HostUsage, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, name := range c.order {
		if tenant, endpoints := c.hosts[name].take(); len(endpoints) > 0 {
			c.order = slices.Concat(c.order[:i], c.order[i+1:], c.order[i:i+1])
			return fleet.HostUsage{Tenant: tenant, Host: name, Endpoints: endpoints}, true
		}
	}
	return fleet.HostUsage{}, false
}

// host contains the counts of one host.
type host struct {
	mu     sync.Mutex
	tenant fleet.TenantID
	rules  any
	root   *pathNode
	rates  rateTracker
	// names is the number of names added since root was reset.
	names int
	// dirty reports that a request was counted since the last call to take.
	dirty bool
}

// take returns the reportable endpoints, most used first, and resets their counts.
func (h *host) take() (fleet.TenantID, []fleet.EndpointUsage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.dirty {
		return h.tenant, nil
	}
	h.dirty = false
	var out []fleet.EndpointUsage
	h.root.walk("", func(path string, p *pathNode) {
		for method, e := range p.endpoints {
			if e.requests > 0 && e.clients.isFull() && len(path) <= fleet.MaxEndpointPath {
				out = append(out, e.take(method, path))
			}
		}
	})
	slices.SortFunc(out, func(a, b fleet.EndpointUsage) int {
		return cmp.Or(cmp.Compare(b.Requests, a.Requests), cmp.Compare(a.Path, b.Path), cmp.Compare(a.Method, b.Method))
	})
	parameters := 0
	for i, e := range out {
		if parameters += len(e.Parameters); i == fleet.MaxHostEndpoints || parameters > maxReportParameters {
			out = out[:i] // the rest are reported once they are among the most used
			break
		}
	}
	return h.tenant, out
}

// rateTracker counts requests per client and endpoint in the current minute.
type rateTracker struct {
	minute int64
	visits map[visit]int
}

type visit struct {
	client uint64
	to     *endpoint
}

// maxVisits limits the client and endpoint pairs tracked per minute. Further pairs are assumed to be under the rate.
const maxVisits = 10_000

// exceeds counts v and reports whether the client exceeded a plausible human request rate.
func (p *rateTracker) exceeds(v visit, now time.Time) bool {
	if minute := now.Unix() / 60; p.minute != minute || p.visits == nil {
		p.minute, p.visits = minute, map[visit]int{}
	}
	if n := p.visits[v]; n == 0 && len(p.visits) >= maxVisits {
		return false
	}
	p.visits[v]++
	return p.visits[v] > fleet.HumanRequestsPerMinute
}

// maxReportParameters limits the parameters in a report, which must fit in one message.
const maxReportParameters = 2_000

// minClients is the number of clients that must send a name before it leaves the node. A name that only one user sends
// may be a secret, and that user may have two devices.
const minClients = 3

// clientSet stores the first minClients distinct clients.
type clientSet [minClients]uint64

func (c *clientSet) add(client uint64) {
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

func (c *clientSet) isFull() bool { return c[minClients-1] != 0 }
