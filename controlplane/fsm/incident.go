package fsm

import (
	"fmt"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) incidentOpen(b *command.IncidentOpen) (any, error) {
	if err := fleet.ValidateID("incident", b.ID); err != nil {
		return nil, err
	}
	if _, ok := p.tx.Incident(b.ID); ok {
		return nil, fleet.NewError(fleet.ErrConflict, "id", "incident %s already exists", b.ID)
	}
	if err := b.Spec.Validate(); err != nil {
		return nil, err
	}
	if err := p.checkReferences(b.Spec); err != nil {
		return nil, err
	}
	if !p.reserveIncidentSlot() {
		return nil, fleet.NewError(fleet.ErrTooLarge, "incident",
			"the limit of %d unresolved incidents is reached: resolve some first", fleet.MaxIncidents)
	}
	if b.Spec.HoldsRollouts {
		f := fleet.Freeze{
			ID: b.ID, Group: b.Spec.Group, AllowEmergency: true, Reason: "incident: " + b.Spec.Title,
			Expires: p.header.Time.Add(fleet.MaxFreeze),
		}
		if _, err := p.createFreeze(f); err != nil {
			return nil, err
		}
	}
	i := p.openIncident(fleet.Incident{ID: b.ID, IncidentSpec: b.Spec}, p.header.Reason)
	return i, p.audit(b, "incident/"+i.ID, "", nil, i)
}

// openIncident stores i as a new, open incident.
func (p *processor) openIncident(i fleet.Incident, reason string) fleet.Incident {
	i.State, i.Meta = fleet.IncidentOpen, p.meta(fleet.Meta{})
	i.History = []fleet.IncidentEvent{{At: p.header.Time, Actor: p.actor(), State: i.State, Reason: reason}}
	p.tx.PutIncident(i)
	return i
}

// openRolloutIncident opens an incident for a failed rollout. It runs in the command that records the failure, so a
// leader change cannot duplicate it. If the incident limit is reached, no incident is opened and the rollback still
// proceeds.
func (p *processor) openRolloutIncident(r fleet.NodeRollout) {
	id, s, ok := r.Incident()
	if !ok || !p.reserveIncidentSlot() {
		return
	}
	if r.Owner == fleet.Client { // a client-owned group serves only its owner
		for t := range p.tx.TenantsOf(r.Group) {
			s.Tenants = append(s.Tenants, t.ID)
		}
	}
	p.openIncident(fleet.Incident{ID: id, IncidentSpec: s}, string(r.Cause)+": "+r.Detail)
}

// openFaultIncident opens an incident for a tenant change that triggered a fault in the worker binary. At most one such
// incident is open per tenant.
func (p *processor) openFaultIncident(r fleet.TenantRollout) {
	key := "engine_fault/" + string(r.Tenant)
	isDuplicate := func(i fleet.Incident) bool { return !i.IsResolved() && i.DedupKey == key }
	if slices.ContainsFunc(p.tx.Incidents(), isDuplicate) || !p.reserveIncidentSlot() {
		return
	}
	s := fleet.IncidentSpec{
		Title:    "a change of tenant " + string(r.Tenant) + " broke its canary and was rolled back",
		Severity: fleet.FindingHigh,
		Nodes:    []fleet.NodeID{r.Node},
	}
	s.Group, _ = p.tx.GroupOf(r)
	id := "in-" + fleet.DigestOf(fmt.Append(nil, r.Tenant, "/", p.index)).Hex()[:16]
	p.openIncident(fleet.Incident{ID: id, IncidentSpec: s, DedupKey: key}, r.Reason)
}

// checkReferences verifies that the objects to which an incident refers exist.
func (p *processor) checkReferences(s fleet.IncidentSpec) error {
	if _, ok := p.tx.Group(s.Group); s.Group != "" && !ok {
		return fleet.NewError(fleet.ErrNotFound, "group", "node group %.64s does not exist", s.Group)
	}
	if _, ok := p.tx.NodeRollout(s.Rollout); s.Rollout != "" && !ok {
		return fleet.NewError(fleet.ErrNotFound, "rollout",
			"rollout %.64s does not exist: see 'fleetctl rollout history'", s.Rollout)
	}
	for _, n := range s.Nodes {
		if _, ok := p.tx.Node(n); !ok {
			return fleet.NewError(fleet.ErrNotFound, "nodes", "node %.64s does not exist", n)
		}
	}
	for _, t := range s.Tenants {
		if _, ok := p.tx.Tenant(t); !ok {
			return fleet.NewError(fleet.ErrNotFound, "tenants", "tenant %.64s does not exist", t)
		}
	}
	return nil
}

// reserveIncidentSlot makes room for a new incident, if necessary by deleting the oldest resolved incident. It
// reports false if the limit is reached and no incident is resolved.
func (p *processor) reserveIncidentSlot() bool {
	all := p.tx.Incidents()
	if len(all) < fleet.MaxIncidents {
		return true
	}
	var oldest *fleet.Incident
	for _, i := range all {
		if i.IsResolved() && (oldest == nil || i.UpdatedAt.Before(oldest.UpdatedAt)) {
			oldest = &i
		}
	}
	if oldest == nil {
		return false
	}
	p.tx.DeleteIncident(oldest.ID)
	return true
}

func (p *processor) incidentAdvance(b *command.IncidentAdvance) (any, error) {
	before, ok := p.tx.Incident(b.ID)
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "incident",
			"incident %.64s does not exist: see 'fleetctl incident list'", b.ID)
	}
	if err := p.checkReferences(fleet.IncidentSpec{Tenants: b.Tenants}); err != nil {
		return nil, err
	}
	i, err := before.Advance(fleet.IncidentEvent{
		At: p.header.Time, Actor: p.actor(), State: b.To, Reason: p.header.Reason,
	}, b.Tenants...)
	if err != nil {
		return nil, err
	}
	if i.IsResolved() && i.HoldsRollouts {
		p.tx.DeleteFreeze(i.ID) // a no-op if the freeze was already lifted
	}
	i.Meta = p.meta(before.Meta)
	p.tx.PutIncident(i)
	return i, p.audit(b, "incident/"+i.ID, "", before, i)
}
