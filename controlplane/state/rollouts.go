package state

import "github.com/edgefleet/edgefleet/fleet"

const (
	// CanaryPolicies holds each node group's canary policy for tenant changes.
	CanaryPolicies Table = "canary_policies"
	// TenantRollouts holds a row for each tenant whose changes have not reached all nodes.
	TenantRollouts Table = "tenant_rollouts"
	// KillSwitches holds the active kill switches.
	KillSwitches Table = "kill_switches"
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
