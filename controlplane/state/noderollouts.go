package state

import "github.com/edgefleet/edgefleet/fleet"

const (
	// NodeRollouts has the releases of the edge hosts' programs on their way, and the last ones that ended.
	NodeRollouts Table = "node_rollouts"
	// Assignments has what each edge host is to do with a release.
	Assignments Table = "assignments"
	// Updates says of each node group how releases reach it.
	Updates Table = "updates"
	// Freezes has what holds rollouts.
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

// Assignment returns what an edge host is to do.
func (v *View) Assignment(n fleet.NodeID) (fleet.Assignment, bool) {
	return get[fleet.Assignment](v, Assignments, indexID, string(n))
}

// Updates returns how releases reach a group: by the default policy, if nothing else was said.
func (v *View) Updates(g fleet.GroupName) fleet.GroupUpdates {
	u, ok := get[fleet.GroupUpdates](v, Updates, indexID, string(g))
	if !ok {
		u = fleet.GroupUpdates{Group: g, Policy: fleet.DefaultRolloutPolicy()}
	}
	return u
}

// SoleTenant is the tenant that has a node group to itself; false if the group serves none, or several.
func (v *View) SoleTenant(g fleet.GroupName) (sole fleet.Tenant, ok bool) {
	for t := range v.TenantsOf(g) {
		if ok {
			return fleet.Tenant{}, false
		}
		sole, ok = t, true
	}
	return sole, ok
}

// Terms are the customer's say in a group's rollouts; none where it shares the group.
func (v *View) Terms(g fleet.GroupName) fleet.UpdatePolicy {
	if t, _ := v.SoleTenant(g); t.Spec.UpdatePolicy != nil {
		return *t.Spec.UpdatePolicy
	}
	return fleet.UpdatePolicy{}
}

// Freeze returns what holds rollouts.
func (v *View) Freeze(id string) (fleet.Freeze, bool) {
	return get[fleet.Freeze](v, Freezes, indexID, id)
}

// Freezes lists what holds rollouts; some may be over.
func (v *View) Freezes() []fleet.Freeze { return list[fleet.Freeze](v, Freezes, indexID) }

// PutNodeRollout stores a rollout.
func (t *Tx) PutNodeRollout(r fleet.NodeRollout) { put(t, NodeRollouts, r) }

// DeleteNodeRollout forgets a rollout.
func (t *Tx) DeleteNodeRollout(id fleet.RolloutID) { del(t, NodeRollouts, indexID, string(id)) }

// PutAssignment stores what a host is to do.
func (t *Tx) PutAssignment(a fleet.Assignment) { put(t, Assignments, a) }

// PutUpdates stores how releases reach a group.
func (t *Tx) PutUpdates(u fleet.GroupUpdates) { put(t, Updates, u) }

// PutFreeze stores what holds rollouts.
func (t *Tx) PutFreeze(f fleet.Freeze) { put(t, Freezes, f) }

// DeleteFreeze removes what holds rollouts.
func (t *Tx) DeleteFreeze(id string) { del(t, Freezes, indexID, id) }
