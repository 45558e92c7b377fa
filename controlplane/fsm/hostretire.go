package fsm

import (
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// hostRetire deletes a host's certificates, orders and challenges. The name stays reserved until the nodes have stopped
// serving it.
func (p *processor) hostRetire(b *command.HostRetire) (any, error) {
	before, waiting, ok := p.tx.TenantHost(b.Tenant, b.Name)
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta, "host "+string(b.Name)); err != nil {
		return nil, err
	}
	if err := checkNotDeleting(before); err != nil {
		return nil, err
	}
	p.tx.PutLabel(fleet.Label{Label: before.Desired.Label, Host: b.Name, Tenant: b.Tenant, DeletedAt: p.header.Time})
	if waiting { // no node serves a waiting claim, so delete it in one step
		p.tx.DeleteClaim(b.Tenant, b.Name)
		return before, p.audit(b, "host/"+string(b.Name), b.Tenant, before, nil)
	}
	if c, ok := p.tx.Certificate(b.Name); ok {
		p.revokeSuperseded(c.Certificate)
	}
	p.tx.DeleteHost(b.Name)
	h := before
	h.Meta = p.meta(before.Meta)
	h.Desired.DeletingSince = p.header.Time
	unknown := fleet.Condition{State: fleet.ConditionUnknown, Message: "the host is being deleted", Since: p.header.Time}
	h.Observed = fleet.HostObserved{Phase: fleet.PhaseDeleting, Status: fleet.StatusSuspended, Ownership: unknown, Certificate: unknown, Routing: unknown}
	p.tx.PutHost(h)
	return h, p.audit(b, "host/"+string(h.Name), h.Tenant, before, h)
}

// checkNotDeleting returns an error if h is being deleted.
func checkNotDeleting(h fleet.Host) error {
	if !h.Deleting() {
		return nil
	}
	return fleet.NewError(fleet.ErrConflict, "host", "host %s is being deleted: the name becomes available when all nodes have stopped serving it, "+
		"normally within seconds (see 'fleetctl host show %[1]s')", h.Name)
}

// restoreLabels clears the tombstones of labels whose hosts were brought back by a restore.
func (p *processor) restoreLabels() {
	for _, l := range p.tx.Labels() {
		if l.DeletedAt.IsZero() {
			continue
		}
		if h, _, ok := p.tx.TenantHost(l.Tenant, l.Host); ok && h.Desired.Label == l.Label && !h.Deleting() {
			p.tx.PutLabel(fleet.Label{Label: l.Label, Host: l.Host})
		}
	}
}
