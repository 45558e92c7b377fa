package rollout

import "github.com/edgefleet/edgefleet/fleet"

// rules reports whether the nodes get managed rules or kill switches. Their workers load those on the side and swap, so that there is nothing to stage and nobody
// is out of service; the group's head says who is to run them, and no assignment.
func (a *advance) rules() bool { return a.next.To.Kind.Head() != "" }

// acknowledged is the state of a turn by what the node answered to the group's head, and why.
func (a *advance) acknowledged(t fleet.Turn, n fleet.Node) (fleet.TurnState, string) {
	h, _ := n.Observed.Head(a.next.To.Kind.Head())
	switch {
	case t.State == fleet.TurnAssigned:
		return fleet.TurnStaged, ""
	case !t.HoldsSlot():
	case h.Root == a.Root && h.Reason != "":
		return fleet.TurnReverted, h.Reason
	case h.Root == a.Root:
		return fleet.TurnCommitted, ""
	case a.overdue(t, n):
		return fleet.TurnLost, "it did not answer the group's head in time"
	}
	return t.State, t.Reason
}
