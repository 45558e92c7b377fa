package hosts

import (
	"context"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/fleet"
)

// commit is a change that a step proposes.
type commit func(context.Context) error

// applyResults returns h with the results of its jobs applied, and reports whether they include a DNS check. Results
// for another tenant's claim to the same name are ignored.
func applyResults(h fleet.Host, results []result) (_ fleet.Host, checked bool) {
	for _, res := range results {
		if res.job.tenant == h.Tenant {
			h.Observed = res.apply(h.Observed)
			checked = checked || res.job.kind == jobDNS
		}
	}
	return h, checked
}

// decideClaim plans the DNS checks of a waiting claim. It returns the next wake time, if any, and the change to commit.
func (r *run) decideClaim(h fleet.Host, results []result, checkNow bool, now time.Time) (time.Time, commit) {
	if !h.Unproven() {
		return time.Time{}, nil // a proven claim becomes a host once the evicted hosts are deleted
	}
	h, checked := applyResults(h, results)
	if checked && isExpired(h, now) {
		return time.Time{}, r.expire(h)
	}
	var p hoststate.Plan
	if p.Wake = h.Observed.Routing.NextCheck; !p.Wake.After(now) {
		p = hoststate.Plan{DNS: true}
	}
	p = withExpiry(p, h, now)
	r.enqueue(h, p, checkNow, now, false)
	if !checked {
		return p.Wake, nil
	}
	h.Observed.Phase = fleet.PhasePendingDNS
	return p.Wake, func(ctx context.Context) error {
		return r.propose(ctx, command.HostObserve{Name: h.Name, Tenant: h.Tenant, Observed: h.Observed})
	}
}

// isExpired reports whether the claim of h has expired and the latest observation does not prove ownership.
func isExpired(h fleet.Host, now time.Time) bool {
	return h.ClaimExpired(now) && !hoststate.IsOwnershipProven(h.Observed)
}

// withExpiry adds a final DNS check at the deadline of an unproven host. Checks are a day apart by then, and a record
// that was set since the last one must still count.
func withExpiry(p hoststate.Plan, h fleet.Host, now time.Time) hoststate.Plan {
	switch {
	case isExpired(h, now):
		p.DNS = true
	case h.Unproven() && h.Desired.ClaimExpiresAt.After(now):
		p.Wake = firstWake(p.Wake, h.Desired.ClaimExpiresAt)
	}
	return p
}

// firstWake returns the earliest of the times that are not zero.
func firstWake(times ...time.Time) time.Time {
	if times = slices.DeleteFunc(times, time.Time.IsZero); len(times) == 0 {
		return time.Time{}
	}
	return slices.MinFunc(times, time.Time.Compare)
}

// expire deletes an unproven host or waiting claim.
func (r *run) expire(h fleet.Host) commit {
	return func(ctx context.Context) error {
		header := leader.Header(loopName, r.o.Now())
		header.Reason = "the claim expired before ownership was proven"
		return r.proposeAs(ctx, header, command.HostRetire{Name: h.Name, Tenant: h.Tenant, IfRevision: h.Revision})
	}
}
