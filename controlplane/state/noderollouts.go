package state

import "github.com/edgefleet/edgefleet/fleet"

const (
	// NodeRollouts holds active and queued rollouts and the most recent finished ones.
	NodeRollouts Table = "node_rollouts"
	// Assignments holds the current release assignment of each node.
	Assignments Table = "assignments"
	// Updates holds the rollout policy and stable releases of each node group.
	Updates Table = "updates"
	// Freezes holds rollout freezes.
	Freezes Table = "freezes"
)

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
