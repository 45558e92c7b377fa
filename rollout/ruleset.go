package rollout

import "github.com/edgefleet/edgefleet/fleet"

// usesManifest reports whether the rollout deploys managed rules or kill switches. Workers hot-swap these, so nothing
// is staged and no node leaves service. The group's manifest selects the nodes instead of an assignment.
func (a *planner) usesManifest() bool { return a.next.To.Kind.ManifestKind() != "" }

// stateFromManifest derives a node update's state and reason from the node's acknowledgment of the group's manifest.
func (a *planner) stateFromManifest(t fleet.NodeUpdate, n fleet.Node) (fleet.NodeUpdateState, string) {
	h, _ := n.Observed.Manifest(a.next.To.Kind.ManifestKind())
	switch {
	case t.State == fleet.NodeUpdateAssigned:
		return fleet.NodeUpdateStaged, ""
	case !t.HoldsSlot():
	case h.Root == a.Root && h.Reason != "":
		return fleet.NodeUpdateReverted, h.Reason
	case h.Root == a.Root:
		return fleet.NodeUpdateCommitted, ""
	case a.isOverdue(t, n):
		return fleet.NodeUpdateLost, "it did not acknowledge the group's manifest in time"
	}
	return t.State, t.Reason
}
