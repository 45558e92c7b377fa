package state

import "github.com/edgefleet/edgefleet/fleet"

const (
	// CanaryPolicies says of each node group how the tenants' own changes reach its nodes.
	CanaryPolicies Table = "canary_policies"
	// TenantRollouts has the tenants whose changes not every node runs.
	TenantRollouts Table = "tenant_rollouts"
	// KillSwitches has those that are on.
	KillSwitches Table = "kill_switches"
)

// CanaryPolicy returns that of a node group.
func (v *View) CanaryPolicy(g fleet.GroupName) (fleet.CanaryPolicy, bool) {
	return get[fleet.CanaryPolicy](v, CanaryPolicies, indexID, string(g))
}

// TenantRollout returns where a tenant's changes stand; false when every node runs them.
func (v *View) TenantRollout(t fleet.TenantID) (fleet.TenantRollout, bool) {
	return get[fleet.TenantRollout](v, TenantRollouts, indexID, string(t))
}

// TenantRollouts lists the tenants whose changes not every node runs.
func (v *View) TenantRollouts() []fleet.TenantRollout {
	return list[fleet.TenantRollout](v, TenantRollouts, indexID)
}

// PutCanaryPolicy stores how changes reach a group's nodes.
func (t *Tx) PutCanaryPolicy(p fleet.CanaryPolicy) { put(t, CanaryPolicies, p) }

// PutTenantRollout stores where a tenant's changes stand.
func (t *Tx) PutTenantRollout(r fleet.TenantRollout) { put(t, TenantRollouts, r) }

// DeleteTenantRollout says that every node runs what the tenant has.
func (t *Tx) DeleteTenantRollout(id fleet.TenantID) {
	if _, ok := t.TenantRollout(id); ok {
		del(t, TenantRollouts, indexID, string(id))
	}
}

// GroupOf is the node group whose nodes a rollout is for; false when its tenant is gone.
func (v *View) GroupOf(r fleet.TenantRollout) (fleet.GroupName, bool) {
	t, ok := v.Tenant(r.Tenant)
	return t.Spec.Group, ok
}

// KillSwitch returns one that is on.
func (v *View) KillSwitch(id string) (fleet.KillSwitch, bool) {
	return get[fleet.KillSwitch](v, KillSwitches, indexID, id)
}

// KillSwitches lists those that are on.
func (v *View) KillSwitches() []fleet.KillSwitch {
	return list[fleet.KillSwitch](v, KillSwitches, indexID)
}

// SwitchRollouts are the newest rollouts of kill switches, of the groups that had any.
func (v *View) SwitchRollouts() map[fleet.GroupName]fleet.NodeRollout {
	newest := map[fleet.GroupName]fleet.NodeRollout{}
	for _, r := range v.NodeRollouts() {
		if r.Switches.Number > newest[r.Group].Switches.Number {
			newest[r.Group] = r
		}
	}
	return newest
}

// Switches are the kill switches that the nodes of a group are to have: everybody's, and those of its tenants.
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

// PutKillSwitch stores one.
func (t *Tx) PutKillSwitch(k fleet.KillSwitch) { put(t, KillSwitches, k) }

// DeleteKillSwitch removes one.
func (t *Tx) DeleteKillSwitch(id string) { del(t, KillSwitches, indexID, id) }
