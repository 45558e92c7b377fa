package proxy

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// uninspectedRetention is how long a total is reported after its last request. It outlasts lost reports and short
	// control plane outages.
	uninspectedRetention = time.Hour
	// maxUninspectedHosts limits the table. Only configured hosts enter it, so clients cannot fill it with invented names.
	maxUninspectedHosts = 1 << 14
)

// uninspectedCounts counts, per host, the requests that got no inspection slot. The zero value is ready for use.
type uninspectedCounts struct {
	mu      sync.Mutex
	hosts   map[uninspectedKey]*uninspectedTotal
	reports uint64
}

type uninspectedKey struct {
	host   fleet.HostName
	tenant fleet.TenantID
}

type uninspectedTotal struct {
	fleet.HostUninspected
	// lastReport is the number of the last report that included this total.
	lastReport uint64
}

// countUninspected records a request that got no inspection slot. It was either rejected with 429 or 503, or forwarded.
func (p *Proxy) countUninspected(host *state.Host, rejected bool) {
	c, key := &p.uninspected, uninspectedKey{host.Name, host.Tenant}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	total := c.hosts[key]
	if total == nil {
		if len(c.hosts) >= maxUninspectedHosts {
			return
		}
		if c.hosts == nil {
			c.hosts = map[uninspectedKey]*uninspectedTotal{}
		}
		total = &uninspectedTotal{}
		total.Host, total.Tenant, total.Since = host.Name, host.Tenant, now
		c.hosts[key] = total
	}
	total.Last = now
	if rejected {
		total.Rejected++
	} else {
		total.Forwarded++
	}
}

// Uninspected returns the totals for the next report. If there are more than fleet.MaxUninspected, successive calls
// rotate through them.
func (p *Proxy) Uninspected() []fleet.HostUninspected {
	c := &p.uninspected
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.hosts, func(_ uninspectedKey, t *uninspectedTotal) bool { return time.Since(t.Last) > uninspectedRetention })
	totals := slices.SortedFunc(maps.Values(c.hosts), func(a, b *uninspectedTotal) int { return cmp.Compare(a.lastReport, b.lastReport) })
	c.reports++
	var out []fleet.HostUninspected
	for _, t := range totals[:min(len(totals), fleet.MaxUninspected)] {
		t.lastReport = c.reports
		out = append(out, t.HostUninspected)
	}
	return out
}
