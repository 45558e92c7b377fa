package fsm

import (
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// The functions in this file maintain two invariants (ADR 46):
//
//   - Hosts of different tenants never overlap. A claim that would overlap one waits in state.Claims.
//   - A proven host or claim overlaps nothing of another tenant, except hosts that are being deleted.

// claim validates a new claim and initializes h. It reports whether the claim must wait for another tenant's host.
func (p *processor) claim(h *fleet.Host, b *command.HostPut) (waiting bool, err error) {
	rivals := p.tx.RivalHosts(*h)
	if slices.ContainsFunc(rivals, isProven) || slices.ContainsFunc(p.tx.RivalClaims(*h), isProven) {
		// The error never names the other tenant.
		return false, fleet.NewError(fleet.ErrConflict, "host",
			"%s: %s, or a name above or below it, is already protected by another account; if it is yours, contact "+
				"support with proof of ownership", fleet.ReasonClaimedElsewhere, h.Name)
	}
	if n := len(p.tx.TenantHosts(h.Tenant)); n >= fleet.MaxHostsPerTenant {
		return false, fleet.NewError(fleet.ErrTooLarge, "hosts", "tenant %s has %d hosts; the limit is %d", h.Tenant, n,
			fleet.MaxHostsPerTenant)
	}
	if err := fleet.ValidateID("label", b.Label); err != nil {
		return false, err
	}
	if _, taken := p.tx.Label(b.Label); taken {
		return false, fleet.NewError(fleet.ErrConflict, "label", "label %s was issued before", b.Label)
	}
	p.tx.PutLabel(fleet.Label{Label: b.Label, Host: h.Name})
	h.Desired.Label, h.Desired.ClaimExpiresAt = b.Label, p.header.Time.Add(fleet.ClaimLifetime)
	// A name and its wildcard are validated through the same DNS record, so they share its label.
	if sibling, _, ok := p.tx.TenantHost(h.Tenant, h.Name.Sibling()); ok && !sibling.Deleting() {
		h.Desired.DCVLabel = sibling.Desired.DCV()
	}
	unknown := fleet.Condition{State: fleet.ConditionUnknown, Since: p.header.Time, NextCheck: p.header.Time}
	h.Observed = fleet.HostObserved{
		Phase: fleet.PhaseClaimed, Status: fleet.StatusPending, Ownership: unknown, Certificate: unknown, Routing: unknown,
	}
	return len(rivals) > 0, nil
}

func isProven(h fleet.Host) bool { return !h.Unproven() }

// evictRivals deletes the claims and hosts of other tenants that overlap the proven host h. Each gets an audit entry.
func (p *processor) evictRivals(h fleet.Host) error {
	evict := *p
	evict.header.Reason = "another account proved ownership of this name, or of a name above or below it"
	for _, rival := range slices.Concat(p.tx.RivalClaims(h), p.tx.RivalHosts(h)) {
		if rival.Deleting() {
			continue
		}
		if _, err := evict.hostRetire(&command.HostRetire{Name: rival.Name, Tenant: rival.Tenant}); err != nil {
			return err
		}
	}
	return nil
}

// promoteClaims turns waiting claims into hosts if the deleted host was the last host that overlapped them.
func (p *processor) promoteClaims(deleted fleet.Host) {
	for _, c := range p.tx.RivalClaims(deleted) {
		if len(p.tx.RivalHosts(c)) > 0 {
			continue
		}
		p.tx.DeleteClaim(c.Tenant, c.Name)
		p.unstageHost(c)
		p.tx.PutHost(c)
	}
}
