package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// lease is how long a node has to begin its switch, slack what it may take beside its probation, until it counts as lost.
	lease = 2 * time.Minute
	slack = 5 * time.Minute
	// maxLeases is how often a node may let its lease pass.
	maxLeases = 3
	// silence is how long nothing may be heard of any node, and clean for how long nothing may speak for a hold until it ends.
	silence = time.Minute
	clean   = 2 * time.Minute
	// watch is how often a rollout says that somebody looks at it.
	watch = 30 * time.Second
	// patching is how long a host may be away for a patch plan, with its reboot, until it counts as lost.
	patching = 30 * time.Minute
)

// Snapshot is what is known of a rollout of a node release, managed rules, kill switches or a patch plan, and of the group's nodes.
type Snapshot struct {
	Rollout fleet.NodeRollout
	Group   fleet.Group
	Nodes   []fleet.Node
	Freezes []fleet.Freeze
	// Windows are those that the customer has now, beside the policy's.
	Windows []fleet.Window
	// Listed is the digest that the signed list has for the release now; empty if it was withdrawn.
	Listed fleet.Digest
	// Stable is what a rollback goes to.
	Stable fleet.ListedRelease
	// Root is what nodes acknowledge once they run the managed rules or kill switches that they are to run now; empty for other kinds.
	Root fleet.Digest
	// Busy: another rollout of the group has not ended, or nodes are switching for it.
	Busy bool
	// Seen is what was heard of the nodes since Led, which is when who asks began to listen.
	Seen map[fleet.NodeID]Sight
	Led  time.Time
}

// Sight is what was heard of a node that is not in the replicated state.
type Sight struct {
	Heard time.Time
	// Restarted: a worker that had been kept ended, and began anew.
	Restarted bool
	// Vitals are of the worker that runs now, since it was first heard of or took the rollout's managed rules; Lately is its part since the
	// wave began, by which others are judged at the same time, and Recent that of the last minutes.
	Vitals, Lately, Recent fleet.HealthMetrics
}

// advance is a rollout while it is thought about.
type advance struct {
	Snapshot
	now     time.Time
	next    fleet.NodeRollout
	nodes   map[fleet.NodeID]fleet.Node
	verdict *fleet.Verdict
	// steps is how many more turns may change.
	steps int
}

// Advance is what becomes of the rollout now; false if nothing does. Call it again with the result until nothing does: one
// change is one step of the rollout.
func (s Snapshot) Advance(now time.Time) (fleet.RolloutChange, bool) {
	a := s.at(now)
	if !a.hear() { // what was heard is recorded first, so that each turn goes one step at a time
		a.decide()
	}
	return a.change()
}

func (s Snapshot) at(now time.Time) *advance {
	a := &advance{Snapshot: s, now: now, next: s.Rollout, nodes: make(map[fleet.NodeID]fleet.Node, len(s.Nodes)), steps: fleet.MaxUpdatesPerChange}
	a.next.Updates = slices.Clone(s.Rollout.Updates)
	for _, n := range s.Nodes {
		if n.CheckAccess() == nil {
			a.nodes[n.ID] = n
		}
	}
	return a
}

func (a *advance) change() (fleet.RolloutChange, bool) {
	c := fleet.RolloutChange{RolloutProgress: a.next.RolloutProgress, Verdict: a.verdict}
	for i, t := range a.next.Updates {
		if t != a.Rollout.Updates[i] {
			c.Updates = append(c.Updates, t)
		}
	}
	was, is := a.Rollout.RolloutProgress, a.next.RolloutProgress
	moved := was.State != is.State || was.Cause != is.Cause || was.Wave != is.Wave || !was.BakeUntil.Equal(is.BakeUntil) || !was.LastObservedAt.Equal(is.LastObservedAt) || !was.ClearSince.Equal(is.ClearSince) || !was.StalledSince.Equal(is.StalledSince)
	return c, moved || len(c.Updates) > 0
}

func (a *advance) decide() {
	switch r := &a.next; r.State {
	case fleet.NodeRolloutDraft:
		a.to(fleet.NodeRolloutValidating, "", "")
	case fleet.NodeRolloutValidating:
		if !a.reject() {
			a.to(fleet.NodeRolloutReady, "", "")
		}
	case fleet.NodeRolloutReady:
		if !a.reject() && a.Blocked(a.now) == "" {
			a.to(fleet.NodeRolloutActive, "", "")
		}
	case fleet.NodeRolloutActive:
		a.active()
	case fleet.NodeRolloutPaused:
		a.fails()
	case fleet.NodeRolloutFrozen:
		a.frozen()
	case fleet.NodeRolloutHalted:
		if a.patches() {
			a.to(fleet.NodeRolloutFailed, a.next.Cause, a.next.Detail)
			return
		}
		a.turnBack()
	case fleet.NodeRolloutRollingBack:
		a.rollingBack()
	case fleet.NodeRolloutCancelled, fleet.NodeRolloutSuperseded, fleet.NodeRolloutRejected, fleet.NodeRolloutSucceeded, fleet.NodeRolloutRolledBack, fleet.NodeRolloutStuck, fleet.NodeRolloutFailed:
		a.forget()
	}
}

// patches reports whether the nodes get a patch plan: there is no way back from it, and they are away while they take it.
func (a *advance) patches() bool { return a.next.To.Kind == fleet.ReleaseHostPatch }

func (a *advance) to(s fleet.NodeRolloutState, cause fleet.RolloutCause, detail string) {
	a.next.State, a.next.Cause, a.next.Detail, a.next.StalledSince = s, cause, detail, time.Time{}
	if s == fleet.NodeRolloutActive {
		a.next.LastObservedAt = a.now
	}
}

// watched notes that the wave is looked at. Another leader adds the time in which nobody led to its bake: that since the last note, but
// for what may lie between two notes. In that time the leader before looked, and every member heard what the nodes did.
func (a *advance) watched() {
	r := &a.next
	if r.BakeUntil.IsZero() {
		return
	}
	if a.Led.After(r.LastObservedAt) {
		r.BakeUntil = r.BakeUntil.Add(max(0, a.now.Sub(r.LastObservedAt)-watch))
	} else if a.now.Sub(r.LastObservedAt) < watch {
		return
	}
	r.LastObservedAt = a.now
}

// reject ends a rollout that no node may follow.
func (a *advance) reject() bool {
	owned := a.next.Authorize(a.Group)
	switch {
	case owned != nil:
		a.to(fleet.NodeRolloutRejected, fleet.CauseClientOwned, owned.Error())
	case a.Listed != a.next.To.Digest:
		a.to(fleet.NodeRolloutRejected, fleet.CauseNotListed, a.next.To.String()+" is not listed any more, or as another")
	case len(a.next.Updates) == 0:
		a.to(fleet.NodeRolloutRejected, fleet.CauseNoNodes, "no node can take "+a.next.To.String())
	default:
		return false
	}
	return true
}

// Blocked is why no node may begin to switch now, although the rollout is not held; empty if some may.
func (s Snapshot) Blocked(now time.Time) string {
	for _, f := range s.Freezes {
		if f.Blocks(s.Rollout.Group, s.Rollout.To, now) {
			return fmt.Sprintf("freeze %s of the %s until %s: %s", f.ID, f.Owner, f.Expires.UTC().Format(time.RFC3339), f.Reason)
		}
	}
	for _, owner := range []fleet.Party{fleet.Vendor, fleet.Client} {
		windows := slices.DeleteFunc(slices.Clone(s.Rollout.Policy.Windows), func(w fleet.Window) bool { return w.Owner != owner })
		if closed(windows, now) || owner == fleet.Client && closed(s.Windows, now) {
			return fmt.Sprintf("it is outside of the %s's windows", owner)
		}
	}
	if s.Busy && s.Rollout.State == fleet.NodeRolloutReady {
		return "another rollout of the group goes on"
	}
	return ""
}

// closed reports whether there are windows, and none is open.
func closed(windows []fleet.Window, now time.Time) bool {
	return len(windows) > 0 && !slices.ContainsFunc(windows, func(w fleet.Window) bool { return w.Contains(now) })
}

func (a *advance) active() {
	if a.fails() {
		return
	}
	if cause, detail := a.hold(); cause != "" {
		a.to(fleet.NodeRolloutFrozen, cause, detail)
		return
	}
	r := &a.next
	stalled := r.StalledSince
	r.StalledSince = time.Time{}
	a.watched()
	a.stage()
	switch {
	case !r.BakeUntil.IsZero():
		a.baked()
	case a.waveDone():
		r.BakeUntil, r.LastObservedAt = a.now.Add(time.Duration(r.Policy.Waves[r.Wave].Bake)*time.Second), a.now
	case a.Blocked(a.now) == "":
		a.lease()
		a.stalls(stalled)
	}
}

// baked ends the wave if its time is over and the gate lets it.
func (a *advance) baked() {
	r := &a.next
	promoted := r.Wave < r.Promoted
	if a.now.Before(r.BakeUntil) && (!promoted || r.Emergency && r.Wave == 0) { // an emergency's canary is as short as one may be
		return
	}
	if a.switches() && !a.survived() {
		return
	}
	if !promoted {
		v := a.judge()
		a.verdict = &v
		// What a client asked for by the names of its nodes does not wait for more traffic than they have, nor does a kill switch.
		if v.Result == fleet.Fail || v.Result == fleet.Inconclusive && r.Owner != fleet.Client && !a.switches() {
			a.to(fleet.NodeRolloutFrozen, fleet.CauseInconclusive, v.Reason)
			return
		}
	}
	r.BakeUntil = time.Time{}
	if r.Wave == len(r.Policy.Waves)-1 {
		a.to(fleet.NodeRolloutSucceeded, "", "")
		a.forget()
		return
	}
	r.Wave++
}

// fails halts the rollout if the release shows that it is bad.
func (a *advance) fails() bool {
	if a.Listed != a.next.To.Digest {
		a.to(fleet.NodeRolloutHalted, fleet.CauseNotListed, a.next.To.String()+" was withdrawn")
		return true
	}
	var failed []fleet.NodeUpdate
	for _, t := range a.next.Updates {
		if a.gone(t) || t.State == fleet.NodeUpdateLost {
			continue
		}
		if (t.State == fleet.NodeUpdateCommitted || a.rules() && t.MayRunRelease()) && a.Seen[t.Node].Restarted {
			t.Reason = "its worker ended after the release had been kept"
		} else if !t.State.Failed() {
			continue
		}
		failed = append(failed, t)
	}
	if len(failed) > 0 {
		first := fmt.Sprintf("node %s: %s", failed[0].Node, cmp.Or(failed[0].Reason, "no reason was given"))
		if a.next.Wave == 0 {
			a.to(fleet.NodeRolloutHalted, fleet.CauseCanaryFailed, first)
			return true
		}
		if a.patches() { // nobody takes back what it did to the others
			a.to(fleet.NodeRolloutHalted, fleet.CauseNodesFailed, first)
			return true
		}
		if most := a.spare(200); len(failed) > most {
			a.to(fleet.NodeRolloutHalted, fleet.CauseNodesFailed, fmt.Sprintf("%d nodes did not keep the release, and %d may; %s", len(failed), most, first))
			return true
		}
	}
	if v := a.judge(); v.Result == fleet.Fail {
		a.verdict = &v
		a.to(fleet.NodeRolloutHalted, fleet.CauseGateFailed, v.Reason)
		return true
	}
	return false
}

// hold is why the rollout has to wait, without that anybody said so.
func (a *advance) hold() (fleet.RolloutCause, string) {
	for _, f := range a.Freezes {
		if f.Blocks(a.next.Group, a.next.To, a.now) {
			return fleet.CauseFreeze, fmt.Sprintf("freeze %s of the %s: %s", f.ID, f.Owner, f.Reason)
		}
	}
	heard := a.Led
	for _, s := range a.Seen {
		if s.Heard.After(heard) {
			heard = s.Heard
		}
	}
	if gap := a.now.Sub(heard); gap > silence {
		return fleet.CauseUnreachable, "nothing is heard of any node"
	}
	if detail := a.burns(); detail != "" {
		return fleet.CauseBudget, detail
	}
	away := 0
	for _, t := range a.next.Updates {
		n, ok := a.nodes[t.Node]
		patched := a.patches() && t.HoldsSlot()
		if !ok || a.switches() && !t.MayRunRelease() || t.State != fleet.NodeUpdateLost && (patched || n.Observed.State != fleet.NodeDown) {
			continue
		}
		if away++; t.MayRunRelease() && a.next.Wave == 0 {
			return fleet.CauseNodesLost, fmt.Sprintf("the canary, node %s, is not heard of since it got its slot", t.Node)
		}
	}
	if most := a.spare(50); away > most {
		return fleet.CauseNodesLost, fmt.Sprintf("%d nodes are not heard of, and %d may be", away, most)
	}
	return "", ""
}

// frozen ends a hold whose cause is gone, and the rollout if it lasts too long.
func (a *advance) frozen() {
	if a.fails() {
		return
	}
	r := &a.next
	cause, detail := a.hold()
	if cause == "" && r.Cause == fleet.CauseInconclusive {
		if v := a.judge(); v.Result == fleet.Inconclusive && r.Wave >= r.Promoted {
			cause, detail = fleet.CauseInconclusive, v.Reason
		}
	}
	since := later(r.Since, a.Led)
	switch {
	case cause != "" && cause != r.Cause:
		r.BakeUntil = a.held(r.BakeUntil)
		r.Cause, r.Detail, r.ClearSince = cause, detail, time.Time{}
	case cause == fleet.CauseFreeze:
	case cause != "" && a.now.Sub(since) >= time.Duration(r.Policy.HoldTimeout)*time.Second:
		a.to(fleet.NodeRolloutHalted, fleet.CauseHeldTooLong, detail)
	case cause != "":
		r.ClearSince = time.Time{}
	case r.Cause != fleet.CauseFreeze && r.Cause != fleet.CauseInconclusive && !a.switches() && (r.ClearSince.IsZero() || a.now.Sub(r.ClearSince) < clean):
		if r.ClearSince.IsZero() {
			r.ClearSince = a.now
		}
	default:
		r.BakeUntil, r.ClearSince = a.held(r.BakeUntil), time.Time{}
		a.to(fleet.NodeRolloutActive, "", "")
	}
}

// held is the end of a bake after a hold: what was not watched does not count.
func (a *advance) held(bake time.Time) time.Time { return afterHold(a.next, bake, a.now) }

func afterHold(r fleet.NodeRollout, bake, now time.Time) time.Time {
	if bake.IsZero() || r.Cause == fleet.CauseInconclusive {
		return bake
	}
	return bake.Add(now.Sub(r.Since))
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
