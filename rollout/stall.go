package rollout

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxNamed bounds how many nodes are named to people.
const maxNamed = 3

// Waits is why no node switches now; empty if one does, or is about to.
func (s Snapshot) Waits(now time.Time) string {
	if why := s.Blocked(now); why != "" || s.Rollout.State != fleet.NodeRolloutActive || !s.Rollout.BakeUntil.IsZero() {
		return why
	}
	return s.at(now).stalled()
}

// stalls has people look at a rollout that waits for its nodes longer than the policy's patience: nothing else would end that. Since is
// when it began to wait, if it did before.
func (a *advance) stalls(since time.Time) {
	why := a.stalled()
	switch {
	case why == "":
	case since.IsZero():
		a.next.StalledSince = a.now
	case a.now.Sub(later(since, a.Led)) < time.Duration(a.next.Policy.HoldTimeout)*time.Second:
		a.next.StalledSince = since
	default:
		a.to(fleet.NodeRolloutPaused, fleet.CauseNodesLost, why)
	}
}

// stalled is why none of the wave's nodes may begin to switch; empty if one may, or one switches.
func (a *advance) stalled() string {
	var waits, slow *fleet.NodeUpdate
	free, able := a.slots(), false
	alone := !slices.ContainsFunc(a.next.Updates, func(t fleet.NodeUpdate) bool { return t.Wave == a.next.Wave && t.State == fleet.NodeUpdateCommitted })
	lost := slices.IndexFunc(a.next.Updates, func(t fleet.NodeUpdate) bool { return t.State == fleet.NodeUpdateLost })
	for i, t := range a.next.Updates {
		if t.HoldsSlot() && t.State != fleet.NodeUpdateLost {
			return ""
		}
		if t.Wave > a.next.Wave || !a.fit(t) {
			continue
		}
		if t.State == fleet.NodeUpdateAssigned && a.now.Sub(t.Since) > slack {
			slow = &a.next.Updates[i]
			continue
		}
		able = able || t.State == fleet.NodeUpdateWaiting || t.State == fleet.NodeUpdateAssigned
		if t.State != fleet.NodeUpdateStaged {
			continue
		}
		switch {
		case !free.take(a.nodes[t.Node]):
			waits = &a.next.Updates[i]
		case alone && lost >= 0:
			return fmt.Sprintf("the first node of a wave switches alone, and node %s is lost with its slot", a.next.Updates[lost].Node)
		default:
			return ""
		}
	}
	if waits != nil {
		return a.crowded(a.nodes[waits.Node], free)
	}
	if able || a.waveDone() {
		return ""
	}
	if slow != nil {
		return fmt.Sprintf("node %s has not fetched the release since %s: see its supervisor's log, or cordon it", slow.Node, slow.Since.UTC().Format(time.RFC3339))
	}
	return "none of the wave's nodes is up and takes releases"
}

// crowded says who is out of service in the region of n, which therefore stays as it is.
func (a *advance) crowded(n fleet.Node, s slots) string {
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
		return fmt.Sprintf("node %s is the only one of region %s, where no outage is allowed", n.ID, n.Spec.Region)
	}
	slices.Sort(out)
	if more := len(out) - maxNamed; more > 0 {
		out = append(out[:maxNamed], fmt.Sprintf("%d more", more))
	}
	return fmt.Sprintf("node %s may not switch while others of region %s are out of service: %s; of its %d nodes %d may be", n.ID, n.Spec.Region, strings.Join(out, ", "), size, MaxOut(a.next.Policy, size))
}
