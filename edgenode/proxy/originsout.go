package proxy

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// outage records why and since when an origin is down.
type outage struct {
	reason string
	since  time.Time
}

// recordOutage records that o is down. The first reason is retained until o responds again.
func (o *origin) recordOutage(reason string, now time.Time) {
	o.outage.CompareAndSwap(nil, &outage{fleet.TruncateOriginReason(reason), now})
}

// healthReason returns the reported reason for a failed health check.
func (o *origin) healthReason(err error) string {
	if text := err.Error(); strings.HasPrefix(text, "status ") {
		return "health check: " + text
	}
	return "health check: " + o.failureReason(err)
}

// EjectedOrigins lists the origins that are down, sorted by host and truncated to the size limit of a report. It
// includes origins whose ejection has expired but that have not responded since.
func (p *Proxy) EjectedOrigins() []fleet.EjectedOrigin {
	var out []fleet.EjectedOrigin
	p.origins.mu.RLock()
	for name, pool := range p.origins.pools {
		for _, m := range pool.members {
			if down := m.outage.Load(); down != nil {
				out = append(out, fleet.EjectedOrigin{Host: name, Server: m.endpoint.Address(), Reason: down.reason, Since: down.since.UTC()})
			}
		}
	}
	p.origins.mu.RUnlock()
	slices.SortFunc(out, func(a, b fleet.EjectedOrigin) int {
		return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.Server, b.Server))
	})
	return out[:min(len(out), fleet.MaxEjectedOrigins)]
}
