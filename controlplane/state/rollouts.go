package state

import (
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// CanaryPolicy returns the canary policy of a node group.
func (v *View) CanaryPolicy(g fleet.GroupName) (fleet.CanaryPolicy, bool) {
	return get[fleet.CanaryPolicy](v, CanaryPolicies, indexID, string(g))
}

// TenantRollout returns the rollout of a tenant's changes. It reports false if all nodes run the latest changes.
func (v *View) TenantRollout(t fleet.TenantID) (fleet.TenantRollout, bool) {
	return get[fleet.TenantRollout](v, TenantRollouts, indexID, string(t))
}

// TenantRollouts lists the rollouts of tenant changes.
func (v *View) TenantRollouts() []fleet.TenantRollout {
	return list[fleet.TenantRollout](v, TenantRollouts, indexID)
}

// PutCanaryPolicy stores the canary policy of a node group.
func (t *Tx) PutCanaryPolicy(p fleet.CanaryPolicy) { put(t, CanaryPolicies, p) }

// PutTenantRollout stores the rollout of a tenant's changes.
func (t *Tx) PutTenantRollout(r fleet.TenantRollout) { put(t, TenantRollouts, r) }

// DeleteTenantRollout deletes a tenant's rollout, which promotes its latest changes to all nodes.
func (t *Tx) DeleteTenantRollout(id fleet.TenantID) {
	if _, ok := t.TenantRollout(id); ok {
		del(t, TenantRollouts, indexID, string(id))
	}
}

// GroupOf returns the node group of a tenant rollout. It reports false if the tenant has been deleted.
func (v *View) GroupOf(r fleet.TenantRollout) (fleet.GroupName, bool) {
	t, ok := v.Tenant(r.Tenant)
	return t.Spec.Group, ok
}

// KillSwitch returns an active kill switch.
func (v *View) KillSwitch(id string) (fleet.KillSwitch, bool) {
	return get[fleet.KillSwitch](v, KillSwitches, indexID, id)
}

// KillSwitches lists the active kill switches.
func (v *View) KillSwitches() []fleet.KillSwitch {
	return list[fleet.KillSwitch](v, KillSwitches, indexID)
}

// SwitchRollouts returns the latest kill switch rollout of each group that has had one.
func (v *View) SwitchRollouts() map[fleet.GroupName]fleet.NodeRollout {
	newest := map[fleet.GroupName]fleet.NodeRollout{}
	for _, r := range v.NodeRollouts() {
		if r.Switches.Number > newest[r.Group].Switches.Number {
			newest[r.Group] = r
		}
	}
	return newest
}

// Switches returns the kill switches that apply to a group: the global switches and those of its tenants.
func (v *View) Switches(g fleet.GroupName) []fleet.BundleSwitch {
	var out []fleet.BundleSwitch
	for _, k := range v.KillSwitches() {
		if t, _ := v.Tenant(k.Tenant); k.Tenant != "" && t.Spec.Group != g {
			continue
		}
		out = append(out, fleet.BundleSwitch{Type: k.Type, Value: k.Value, Tenant: k.Tenant})
	}
	return out
}

// PutKillSwitch stores a kill switch.
func (t *Tx) PutKillSwitch(k fleet.KillSwitch) { put(t, KillSwitches, k) }

// DeleteKillSwitch deletes a kill switch.
func (t *Tx) DeleteKillSwitch(id string) { del(t, KillSwitches, indexID, id) }

// NodeRollout returns a rollout.
func (v *View) NodeRollout(id fleet.RolloutID) (fleet.NodeRollout, bool) {
	return get[fleet.NodeRollout](v, NodeRollouts, indexID, string(id))
}

// NodeRollouts lists the rollouts.
func (v *View) NodeRollouts() []fleet.NodeRollout {
	return list[fleet.NodeRollout](v, NodeRollouts, indexID)
}

// Assignment returns a node's release assignment.
func (v *View) Assignment(n fleet.NodeID) (fleet.Assignment, bool) {
	return get[fleet.Assignment](v, Assignments, indexID, string(n))
}

// Updates returns a group's rollout settings, with the default policy if none is stored.
func (v *View) Updates(g fleet.GroupName) fleet.GroupUpdates {
	u, ok := get[fleet.GroupUpdates](v, Updates, indexID, string(g))
	if !ok {
		u = fleet.GroupUpdates{Group: g, Policy: fleet.DefaultRolloutPolicy()}
	}
	return u
}

// SoleTenant returns the only tenant of a node group. It reports false if the group has no tenant or several.
func (v *View) SoleTenant(g fleet.GroupName) (sole fleet.Tenant, ok bool) {
	for t := range v.TenantsOf(g) {
		if ok {
			return fleet.Tenant{}, false
		}
		sole, ok = t, true
	}
	return sole, ok
}

// UpdatePolicy returns the update policy of a group's sole tenant, or the zero policy if the group is shared.
func (v *View) UpdatePolicy(g fleet.GroupName) fleet.UpdatePolicy {
	if t, _ := v.SoleTenant(g); t.Spec.UpdatePolicy != nil {
		return *t.Spec.UpdatePolicy
	}
	return fleet.UpdatePolicy{}
}

// Freeze returns a freeze.
func (v *View) Freeze(id string) (fleet.Freeze, bool) {
	return get[fleet.Freeze](v, Freezes, indexID, id)
}

// Freezes lists the freezes, which may include expired ones.
func (v *View) Freezes() []fleet.Freeze { return list[fleet.Freeze](v, Freezes, indexID) }

// PutNodeRollout stores a rollout.
func (t *Tx) PutNodeRollout(r fleet.NodeRollout) { put(t, NodeRollouts, r) }

// DeleteNodeRollout deletes a rollout.
func (t *Tx) DeleteNodeRollout(id fleet.RolloutID) { del(t, NodeRollouts, indexID, string(id)) }

// PutAssignment stores a node's release assignment.
func (t *Tx) PutAssignment(a fleet.Assignment) { put(t, Assignments, a) }

// PutUpdates stores a group's rollout settings.
func (t *Tx) PutUpdates(u fleet.GroupUpdates) { put(t, Updates, u) }

// PutFreeze stores a freeze.
func (t *Tx) PutFreeze(f fleet.Freeze) { put(t, Freezes, f) }

// DeleteFreeze deletes a freeze.
func (t *Tx) DeleteFreeze(id string) { del(t, Freezes, indexID, id) }

// Incident returns an incident.
func (v *View) Incident(id string) (fleet.Incident, bool) {
	return get[fleet.Incident](v, Incidents, indexID, id)
}

// Incidents lists all incidents, including resolved ones.
func (v *View) Incidents() []fleet.Incident { return list[fleet.Incident](v, Incidents, indexID) }

// PutIncident stores an incident.
func (t *Tx) PutIncident(i fleet.Incident) { put(t, Incidents, i) }

// DeleteIncident deletes an incident.
func (t *Tx) DeleteIncident(id string) { del(t, Incidents, indexID, id) }

// removeFromIncidents removes a tenant from all incidents, so that a later tenant with the same ID cannot see them.
func (t *Tx) removeFromIncidents(id fleet.TenantID) {
	for _, i := range t.Incidents() {
		if slices.Contains(i.Tenants, id) {
			i.Tenants = slices.DeleteFunc(slices.Clone(i.Tenants), func(o fleet.TenantID) bool { return o == id })
			t.PutIncident(i)
		}
	}
}
