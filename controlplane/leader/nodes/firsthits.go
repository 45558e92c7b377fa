package nodes

import (
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// recheckInterval is the minimum time between two DNS checks of a host that are triggered by client traffic.
	recheckInterval = 30 * time.Second
	// maxRecheckHosts limits the hosts that are tracked for this rate limit.
	maxRecheckHosts = 10_000
)

// dnsRechecker triggers a DNS check when a node gets traffic for a host without a certificate, which suggests that its
// record has just been set. It is not safe for concurrent use.
type dnsRechecker struct {
	recheck func(fleet.HostName)
	seen    map[fleet.HostName]time.Time
}

// observe handles a node's report. It ignores hosts outside the node's group and hosts that have a certificate, and it
// rate-limits the checks per host.
func (f *dnsRechecker) observe(v *state.View, r fleet.Report, now time.Time) {
	n, ok := v.Node(r.Node)
	if f.recheck == nil || !ok || !n.Identity.RevokedAt.IsZero() {
		return
	}
	for _, name := range r.MissingCertificates {
		h, ok := v.Host(name)
		if !ok || h.Deleting() {
			continue
		}
		t, _ := v.Tenant(h.Tenant)
		if _, certified := v.Certificate(name); certified || t.Spec.Group != n.Spec.Group || !f.allow(name, now) {
			continue
		}
		f.recheck(name)
	}
}

func (f *dnsRechecker) allow(h fleet.HostName, now time.Time) bool {
	if last, ok := f.seen[h]; ok && now.Sub(last) < recheckInterval {
		return false
	}
	if len(f.seen) >= maxRecheckHosts {
		for name, last := range f.seen {
			if now.Sub(last) >= recheckInterval {
				delete(f.seen, name)
			}
		}
	}
	if len(f.seen) >= maxRecheckHosts {
		return false
	}
	f.seen[h] = now
	return true
}
