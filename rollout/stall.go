package rollout

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxNamed is the maximum number of nodes named in a message.
const maxNamed = 3

// WaitReason returns why no node is updating, or "" if a node is updating or about to.
func (s Snapshot) WaitReason(now time.Time) string {
	if reason := s.BlockedReason(now); reason != "" || s.Rollout.State != fleet.NodeRolloutActive ||
		!s.Rollout.BakeUntil.IsZero() {
		return reason
	}
	return s.newPlanner(now).stallReason()
}

// trackStall pauses a rollout that has waited for its nodes for longer than the hold timeout, because such a stall
// needs an operator. since is the start of the current stall, or zero.
func (a *planner) trackStall(since time.Time) {
	reason := a.stallReason()
	switch {
	case reason == "":
	case since.IsZero():
		a.next.StalledSince = a.now
	case a.now.Sub(later(since, a.LeaderSince)) < time.Duration(a.next.Policy.HoldTimeout)*time.Second:
		a.next.StalledSince = since
	default:
		a.transition(fleet.NodeRolloutPaused, fleet.CauseNodesLost, reason)
	}
}

// stallReason returns why none of the wave's nodes can start its update. It returns "" if one can start or is updating.
func (a *planner) stallReason() string {
	var blocked, slow *fleet.NodeUpdate
	free, pending := a.slots(), false
	isFirst := !slices.ContainsFunc(a.next.NodeUpdates, func(t fleet.NodeUpdate) bool {
		return t.Wave == a.next.Wave && t.State == fleet.NodeUpdateCommitted
	})
	lost := slices.IndexFunc(a.next.NodeUpdates, func(t fleet.NodeUpdate) bool { return t.State == fleet.NodeUpdateLost })
	for i, t := range a.next.NodeUpdates {
		if t.HoldsSlot() && t.State != fleet.NodeUpdateLost {
			return ""
		}
		if t.Wave > a.next.Wave || !a.isEligible(t) {
			continue
		}
		if t.State == fleet.NodeUpdateAssigned && a.now.Sub(t.Since) > leaseGrace {
			slow = &a.next.NodeUpdates[i]
			continue
		}
		pending = pending || t.State == fleet.NodeUpdateWaiting || t.State == fleet.NodeUpdateAssigned
		if t.State != fleet.NodeUpdateStaged {
			continue
		}
		switch {
		case !free.take(a.nodes[t.Node]):
			blocked = &a.next.NodeUpdates[i]
		case isFirst && lost >= 0:
			return fmt.Sprintf("the first node of a wave updates alone, and lost node %s still holds its slot",
				a.next.NodeUpdates[lost].Node)
		default:
			return ""
		}
	}
	if blocked != nil {
		return a.noSlotReason(a.nodes[blocked.Node], free)
	}
	if pending || a.waveDone() {
		return ""
	}
	if slow != nil {
		return fmt.Sprintf("node %s has been downloading the release since %s: check its supervisor log or cordon it",
			slow.Node, slow.Since.UTC().Format(time.RFC3339))
	}
	return "none of the wave's nodes is up and eligible"
}

// noSlotReason explains that n cannot update by naming the unavailable nodes in its region.
func (a *planner) noSlotReason(n fleet.Node, s slots) string {
	var out []string
	size := 0
	for id, o := range a.nodes {
		if o.Spec.Region != n.Spec.Region || o.Spec.Cordoned && !s.out[id] {
			continue
		}
		if size++; s.out[id] {
			out = append(out, string(id))
		}
	}
	if len(out) == 0 {
		return fmt.Sprintf("node %s is the only node in region %s, and no outage is allowed", n.ID, n.Spec.Region)
	}
	slices.Sort(out)
	if more := len(out) - maxNamed; more > 0 {
		out = append(out[:maxNamed], fmt.Sprintf("%d more", more))
	}
	return fmt.Sprintf(
		"node %s cannot update while nodes in region %s are unavailable: %s (region size %d, maximum unavailable %d)",
		n.ID, n.Spec.Region, strings.Join(out, ", "), size, MaxUnavailable(a.next.Policy, size))
}
