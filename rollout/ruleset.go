package rollout

import "github.com/edgefleet/edgefleet/fleet"

// rules reports whether the nodes get managed rules or kill switches. Their workers load those on the side and swap, so that there is nothing to stage and nobody
// is out of service; the group's head says who is to run them, and no assignment.
func (a *advance) rules() bool { return a.next.To.Kind.ManifestKind() != "" }

// acknowledged is the state of a turn by what the node answered to the group's head, and why.
func (a *advance) acknowledged(t fleet.NodeUpdate, n fleet.Node) (fleet.NodeUpdateState, string) {
	h, _ := n.Observed.Manifest(a.next.To.Kind.ManifestKind())
	switch {
	case t.State == fleet.NodeUpdateAssigned:
		return fleet.NodeUpdateStaged, ""
	case !t.HoldsSlot():
	case h.Root == a.Root && h.Reason != "":
		return fleet.NodeUpdateReverted, h.Reason
	case h.Root == a.Root:
		return fleet.NodeUpdateCommitted, ""
	case a.overdue(t, n):
		return fleet.NodeUpdateLost, "it did not answer the group's head in time"
	}
	return t.State, t.Reason
}
