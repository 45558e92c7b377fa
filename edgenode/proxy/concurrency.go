package proxy

import (
	"net/http"
	"net/netip"
	"sync"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// tenantShare is how many requests a tenant may have in progress for each one that the node could still accept.
const tenantShare = 9

// inProgress divides Limits.Concurrent. A request may last indefinitely, so one client's slow requests or one tenant's
// slow origin could otherwise take all of it. Each limit is relative to the remaining capacity: alone, a client gets
// half of the node and a tenant nine tenths, and several of them still leave room for others.
type inProgress struct {
	mu      sync.Mutex
	tenants map[fleet.TenantID]int
	clients map[netip.Prefix]int
}

// enter counts the request. It returns a *rejection instead if its client or tenant is over its share.
func (x *exchange) enter() error {
	p, client := x.proxy, rules.ClientNetwork(x.client.Addr())
	free := p.limits.Concurrent - int(p.active.Load()) + 1 // before this request
	c := &p.inProgress
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.clients[client] > free:
		return x.newRejection("client_concurrency", http.StatusTooManyRequests)
	case c.tenants[x.host.Tenant] > tenantShare*free:
		return x.newRejection("overload", http.StatusServiceUnavailable)
	}
	c.clients[client]++
	c.tenants[x.host.Tenant]++
	x.entered = true
	return nil
}

// leave undoes enter.
func (x *exchange) leave() {
	if !x.entered {
		return
	}
	c := &x.proxy.inProgress
	c.mu.Lock()
	defer c.mu.Unlock()
	decrement(c.clients, rules.ClientNetwork(x.client.Addr()))
	decrement(c.tenants, x.host.Tenant)
}

func decrement[K comparable](counts map[K]int, key K) {
	if counts[key]--; counts[key] == 0 {
		delete(counts, key)
	}
}
