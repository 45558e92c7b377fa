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
		return nil, fleet.NewError(fleet.ErrConflict, "id", "incident %s exists already", b.ID)
	}
	if err := b.Spec.Validate(); err != nil {
		return nil, err
	}
	if err := p.concerns(b.Spec); err != nil {
		return nil, err
	}
	if !p.forgetIncident() {
		return nil, fleet.NewError(fleet.ErrTooLarge, "incident", "%d incidents are not resolved, which is the limit: resolve some", fleet.MaxIncidents)
	}
	if b.Spec.HoldsRollouts {
		f := fleet.Freeze{ID: b.ID, Group: b.Spec.Group, AllowEmergency: true, Reason: "incident: " + b.Spec.Title, Expires: p.header.Time.Add(fleet.MaxFreeze)}
		if _, err := p.freeze(f); err != nil {
			return nil, err
		}
	}
	i := p.openIncident(b.ID, b.Spec, p.header.Reason)
	return i, p.audit(b, "incident/"+i.ID, "", nil, i)
}

func (p *processor) openIncident(id string, s fleet.IncidentSpec, reason string) fleet.Incident {
	i := fleet.Incident{ID: id, IncidentSpec: s, State: fleet.IncidentOpen, Meta: p.meta(fleet.Meta{})}
	i.History = []fleet.IncidentEvent{{At: p.header.Time, By: p.who(), State: i.State, Reason: reason}}
	p.tx.PutIncident(i)
	return i
}

// rolloutIncident opens an incident for a rollout that failed, in the step in which it fails: once, whoever leads. Where people do not
// resolve incidents there may be no room for it; the rollout goes back all the same.
func (p *processor) rolloutIncident(r fleet.NodeRollout) {
	id, s, ok := r.Incident()
	if !ok || !p.forgetIncident() {
		return
	}
	if r.Owner == fleet.Client { // whose nodes serve nobody else
		for t := range p.tx.TenantsOf(r.Group) {
			s.Tenants = append(s.Tenants, t.ID)
		}
	}
	p.openIncident(id, s, string(r.Cause)+": "+r.Detail)
}

// defectIncident opens an incident for a tenant's change that met a fault of the nodes' program: one at a time, however often the tenant tries.
func (p *processor) defectIncident(r fleet.TenantRollout) {
	s := fleet.IncidentSpec{Title: "a change of tenant " + string(r.Tenant) + " broke its canary and is taken back", Severity: fleet.FindingHigh, Nodes: []fleet.NodeID{r.Node}}
	s.Group, _ = p.tx.GroupOf(r)
	if slices.ContainsFunc(p.tx.Incidents(), func(i fleet.Incident) bool { return !i.IsResolved() && i.Title == s.Title }) || !p.forgetIncident() {
		return
	}
	p.openIncident("in-"+fleet.DigestOf(fmt.Append(nil, r.Tenant, "/", p.index)).Hex()[:16], s, r.Reason)
}

// concerns refuses links to what does not exist.
func (p *processor) concerns(s fleet.IncidentSpec) error {
	if _, ok := p.tx.Group(s.Group); s.Group != "" && !ok {
		return fleet.NewError(fleet.ErrNotFound, "group", "node group %.64s does not exist", s.Group)
	}
	if _, ok := p.tx.NodeRollout(s.Rollout); s.Rollout != "" && !ok {
		return fleet.NewError(fleet.ErrNotFound, "rollout", "rollout %.64s does not exist: see 'fleetctl rollout history'", s.Rollout)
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

// forgetIncident makes room for one more: the one that was resolved first goes. False, if there is none.
func (p *processor) forgetIncident() bool {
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
		return nil, fleet.NewError(fleet.ErrNotFound, "incident", "there is no incident %.64s: see 'fleetctl incident list'", b.ID)
	}
	if err := p.concerns(fleet.IncidentSpec{Tenants: b.Tenants}); err != nil {
		return nil, err
	}
	i, err := before.Advance(fleet.IncidentEvent{At: p.header.Time, By: p.who(), State: b.To, Reason: p.header.Reason}, b.Tenants...)
	if err != nil {
		return nil, err
	}
	if i.IsResolved() && i.HoldsRollouts {
		p.tx.DeleteFreeze(i.ID) // which people may have lifted before
	}
	i.Meta = p.meta(before.Meta)
	p.tx.PutIncident(i)
	return i, p.audit(b, "incident/"+i.ID, "", before, i)
}
