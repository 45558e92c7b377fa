// Package rollout implements the policy for staged deployments: which nodes get a change, when it is promoted, and when
// it is halted or rolled back.
//
// [Snapshot] advances rollouts of binary releases, managed rules, kill switches and patch plans, and [Request] plans
// their waves. [Group] advances tenant changes through a canary node. [KindPolicy] holds the differences
// between the kinds of release. DESIGN.md describes the states and invariants.
//
// All functions are pure: they use no clock, stored state or I/O. The leader's loops call them and propose the results,
// and the state machine verifies that those still apply.
package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// leaseDuration is the time a node has to start its update. leaseGrace is the additional time, beyond probation,
	// after which it counts as lost.
	leaseDuration = 2 * time.Minute
	leaseGrace    = 5 * time.Minute
	// maxLeases is the maximum number of leases granted for one node update.
	maxLeases = 3
	// unreachableAfter is how long all nodes may go without reporting before the rollout is held. holdClearDelay is how
	// long the cause of a hold must stay absent before the rollout resumes.
	unreachableAfter = time.Minute
	holdClearDelay   = 2 * time.Minute
	// observeInterval is how often the leader records that it is observing a bake.
	observeInterval = 30 * time.Second
	// patchTimeout is the time a node has to apply a patch plan and reboot before it counts as lost.
	patchTimeout = 30 * time.Minute
)

// Snapshot is the input to the rollout policy: a rollout of a binary release, managed rules, kill switches or a patch
// plan, with the state of its group.
type Snapshot struct {
	Rollout fleet.NodeRollout
	Group   fleet.Group
	Nodes   []fleet.Node
	Freezes []fleet.Freeze
	// Windows are the customer's current update windows. They apply in addition to those of the rollout's policy.
	Windows []fleet.Window
	// Listed is the release's digest in the current signed list. It is empty if the release was withdrawn.
	Listed fleet.Digest
	// Stable is the rollback target.
	Stable fleet.ListedRelease
	// Root is the manifest root that nodes acknowledge once they run the desired managed rules or kill switches. It is
	// empty for other kinds of release.
	Root fleet.Digest
	// Busy reports whether this rollout must wait for another rollout in the same queue of the group.
	Busy bool
	// Observations holds the nodes' latest reports. LeaderSince is when the caller started to collect them.
	Observations map[fleet.NodeID]Observation
	LeaderSince  time.Time
}

// Observation is the reported state of a node that is not part of the replicated state.
type Observation struct {
	// LastReport is the time of the node's latest report.
	LastReport time.Time
	// Restarted reports that a committed worker exited and was restarted.
	Restarted bool
	// Total covers the current worker since it first reported, or since it loaded the rollout's managed rules or kill
	// switches. SinceWave covers the time since the current wave started, so that nodes can be compared over the same
	// period. Recent covers the last few minutes.
	Total, SinceWave, Recent fleet.HealthMetrics
}

// planner computes the next state of a rollout from a snapshot.
type planner struct {
	Snapshot
	kind    KindPolicy
	now     time.Time
	next    fleet.NodeRollout
	nodes   map[fleet.NodeID]fleet.Node
	verdict *fleet.Verdict
	// steps is the number of node updates that this change may still modify.
	steps int
}

// Advance returns the rollout's next step, or false if there is none. Apply the change and call Advance again until it
// returns false.
func (s Snapshot) Advance(now time.Time) (fleet.RolloutChange, bool) {
	a := s.newPlanner(now)
	if !a.recordReports() { // record reports first, so that a node update moves one state per change
		a.decide()
	}
	return a.change()
}

func (s Snapshot) newPlanner(now time.Time) *planner {
	a := &planner{
		Snapshot: s, kind: PolicyFor(s.Rollout.To.Kind), now: now, next: s.Rollout,
		nodes: make(map[fleet.NodeID]fleet.Node, len(s.Nodes)), steps: fleet.MaxUpdatesPerChange,
	}
	a.next.NodeUpdates = slices.Clone(s.Rollout.NodeUpdates)
	for _, n := range s.Nodes {
		if n.CheckAccess() == nil {
			a.nodes[n.ID] = n
		}
	}
	return a
}

func (a *planner) change() (fleet.RolloutChange, bool) {
	c := fleet.RolloutChange{RolloutProgress: a.next.RolloutProgress, Verdict: a.verdict}
	for i, t := range a.next.NodeUpdates {
		if t != a.Rollout.NodeUpdates[i] {
			c.NodeUpdates = append(c.NodeUpdates, t)
		}
	}
	prev, next := a.Rollout.RolloutProgress, a.next.RolloutProgress
	moved := prev.State != next.State || prev.Cause != next.Cause || prev.Wave != next.Wave ||
		!prev.BakeUntil.Equal(next.BakeUntil) || !prev.LastEvaluatedAt.Equal(next.LastEvaluatedAt) ||
		!prev.ClearSince.Equal(next.ClearSince) || !prev.StalledSince.Equal(next.StalledSince)
	return c, moved || len(c.NodeUpdates) > 0
}

func (a *planner) decide() {
	switch r := &a.next; r.State {
	case fleet.NodeRolloutDraft:
		a.transition(fleet.NodeRolloutValidating, "", "")
	case fleet.NodeRolloutValidating:
		if !a.reject() {
			a.transition(fleet.NodeRolloutReady, "", "")
		}
	case fleet.NodeRolloutReady:
		if !a.reject() && a.BlockedReason(a.now) == "" {
			a.transition(fleet.NodeRolloutActive, "", "")
		}
	case fleet.NodeRolloutActive:
		a.stepActive()
	case fleet.NodeRolloutPaused:
		a.haltOnFailure()
	case fleet.NodeRolloutFrozen:
		a.stepFrozen()
	case fleet.NodeRolloutHalted:
		if a.kind.irreversible {
			a.transition(fleet.NodeRolloutFailed, a.next.Cause, a.next.Detail)
			return
		}
		a.startRollback()
	case fleet.NodeRolloutRollingBack:
		a.stepRollback()
	case fleet.NodeRolloutCanceled, fleet.NodeRolloutSuperseded, fleet.NodeRolloutRejected, fleet.NodeRolloutSucceeded,
		fleet.NodeRolloutRolledBack, fleet.NodeRolloutStuck, fleet.NodeRolloutFailed:
		a.cancelUnstarted()
	}
}

func (a *planner) transition(s fleet.NodeRolloutState, cause fleet.RolloutCause, detail string) {
	a.next.State, a.next.Cause, a.next.Detail, a.next.StalledSince = s, cause, detail, time.Time{}
	if s == fleet.NodeRolloutActive {
		a.next.LastEvaluatedAt = a.now
	}
}

// observeBake updates LastEvaluatedAt every observeInterval during a bake. After a leader change, it extends the bake
// by the estimated time without a leader. The estimate is the time since LastEvaluatedAt minus observeInterval, because
// the previous leader may have been running for that long after its last update.
func (a *planner) observeBake() {
	r := &a.next
	if r.BakeUntil.IsZero() {
		return
	}
	if a.LeaderSince.After(r.LastEvaluatedAt) {
		r.BakeUntil = r.BakeUntil.Add(max(0, a.now.Sub(r.LastEvaluatedAt)-observeInterval))
	} else if a.now.Sub(r.LastEvaluatedAt) < observeInterval {
		return
	}
	r.LastEvaluatedAt = a.now
}

// reject rejects the rollout if no node may apply it, and reports whether it did.
func (a *planner) reject() bool {
	authErr := a.next.Authorize(a.Group)
	switch {
	case authErr != nil:
		a.transition(fleet.NodeRolloutRejected, fleet.CauseClientOwned, authErr.Error())
	case a.Listed != a.next.To.Digest:
		a.transition(fleet.NodeRolloutRejected, fleet.CauseNotListed,
			a.next.To.String()+" is no longer listed, or its digest has changed")
	case len(a.next.NodeUpdates) == 0:
		a.transition(fleet.NodeRolloutRejected, fleet.CauseNoNodes, "no node is eligible for "+a.next.To.String())
	default:
		return false
	}
	return true
}

// BlockedReason returns why no node update may start now, apart from holds. It returns "" if updates may start.
func (s Snapshot) BlockedReason(now time.Time) string {
	for _, f := range s.Freezes {
		if f.Blocks(s.Rollout.Group, s.Rollout.To, now) {
			return fmt.Sprintf("freeze %s of the %s until %s: %s", f.ID, f.Owner, f.Expires.UTC().Format(time.RFC3339),
				f.Reason)
		}
	}
	for _, owner := range []fleet.Party{fleet.Vendor, fleet.Client} {
		windows := slices.DeleteFunc(slices.Clone(s.Rollout.Policy.Windows),
			func(w fleet.Window) bool { return w.Owner != owner })
		if outsideWindows(windows, now) || owner == fleet.Client && outsideWindows(s.Windows, now) {
			return fmt.Sprintf("outside the %s's update windows", owner)
		}
	}
	if s.Busy && s.Rollout.State == fleet.NodeRolloutReady {
		return "another rollout of the group is in progress"
	}
	return ""
}

// outsideWindows reports whether windows is not empty and none of them contains now.
func outsideWindows(windows []fleet.Window, now time.Time) bool {
	return len(windows) > 0 && !slices.ContainsFunc(windows, func(w fleet.Window) bool { return w.Contains(now) })
}

func (a *planner) stepActive() {
	if a.haltOnFailure() {
		return
	}
	if cause, detail := a.holdCause(); cause != "" {
		a.transition(fleet.NodeRolloutFrozen, cause, detail)
		return
	}
	r := &a.next
	stalled := r.StalledSince
	r.StalledSince = time.Time{}
	a.observeBake()
	a.stageUpdates()
	switch {
	case !r.BakeUntil.IsZero():
		a.completeBake()
	case a.waveDone():
		r.BakeUntil, r.LastEvaluatedAt = a.now.Add(time.Duration(r.Policy.Waves[r.Wave].Bake)*time.Second), a.now
	case a.BlockedReason(a.now) == "":
		a.grantLeases()
		a.trackStall(stalled)
	}
}

// completeBake advances to the next wave if the bake time has elapsed and the gate passes.
func (a *planner) completeBake() {
	r := &a.next
	promoted := r.Wave < r.Promoted
	// an emergency canary already has the shortest allowed bake
	if a.now.Before(r.BakeUntil) && (!promoted || r.Emergency && r.Wave == 0) {
		return
	}
	if a.kind.passesOnLiveness && !a.survivedBake() {
		return
	}
	if !promoted {
		v := a.evaluateGate()
		a.verdict = &v
		// Customer-initiated rollouts never wait for more traffic.
		if v.Result == fleet.Fail || v.Result == fleet.Inconclusive && r.Owner != fleet.Client && !a.kind.passesOnLiveness {
			a.transition(fleet.NodeRolloutFrozen, fleet.CauseInconclusive, v.Reason)
			return
		}
	}
	r.BakeUntil = time.Time{}
	if r.Wave == len(r.Policy.Waves)-1 {
		a.transition(fleet.NodeRolloutSucceeded, "", "")
		a.cancelUnstarted()
		return
	}
	r.Wave++
}

// haltOnFailure halts the rollout if the release was withdrawn, too many nodes failed or the gate failed. It reports
// whether it did. Halting is what triggers an automatic rollback (see startRollback).
func (a *planner) haltOnFailure() bool {
	if a.Listed != a.next.To.Digest {
		a.transition(fleet.NodeRolloutHalted, fleet.CauseNotListed, a.next.To.String()+" was withdrawn")
		return true
	}
	var failed []fleet.NodeUpdate
	for _, t := range a.next.NodeUpdates {
		if a.isRemoved(t) || t.State == fleet.NodeUpdateLost {
			continue
		}
		if (t.State == fleet.NodeUpdateCommitted || a.kind.UsesManifest() && t.MayRunRelease()) &&
			a.Observations[t.Node].Restarted {
			t.Reason = "its worker exited after the release was committed"
		} else if !t.State.Failed() {
			continue
		}
		failed = append(failed, t)
	}
	if len(failed) > 0 {
		first := fmt.Sprintf("node %s: %s", failed[0].Node, cmp.Or(failed[0].Reason, "no reason was given"))
		if a.next.Wave == 0 {
			a.transition(fleet.NodeRolloutHalted, fleet.CauseCanaryFailed, first)
			return true
		}
		if a.kind.irreversible {
			a.transition(fleet.NodeRolloutHalted, fleet.CauseNodesFailed, first)
			return true
		}
		if budget := a.failureBudget(200); len(failed) > budget {
			a.transition(fleet.NodeRolloutHalted, fleet.CauseNodesFailed,
				fmt.Sprintf("%d nodes failed the update (maximum %d); %s", len(failed), budget, first))
			return true
		}
	}
	if v := a.evaluateGate(); v.Result == fleet.Fail {
		a.verdict = &v
		a.transition(fleet.NodeRolloutHalted, fleet.CauseGateFailed, v.Reason)
		return true
	}
	return false
}

// holdCause returns the cause and detail for an automatic hold, which moves the rollout to the frozen state. It returns
// empty values if there is no cause.
func (a *planner) holdCause() (fleet.RolloutCause, string) {
	for _, f := range a.Freezes {
		if f.Blocks(a.next.Group, a.next.To, a.now) {
			return fleet.CauseFreeze, fmt.Sprintf("freeze %s of the %s: %s", f.ID, f.Owner, f.Reason)
		}
	}
	lastReport := a.LeaderSince
	for _, s := range a.Observations {
		if s.LastReport.After(lastReport) {
			lastReport = s.LastReport
		}
	}
	if gap := a.now.Sub(lastReport); gap > unreachableAfter {
		return fleet.CauseUnreachable, "no node is reporting"
	}
	if detail := a.checkErrorBudget(); detail != "" {
		return fleet.CauseBudget, detail
	}
	unreachable := 0
	for _, t := range a.next.NodeUpdates {
		n, ok := a.nodes[t.Node]
		expectedDown := a.kind.takesNodeOffline() && t.HoldsSlot()
		if !ok || a.kind.MitigatesIncident && !t.MayRunRelease() ||
			t.State != fleet.NodeUpdateLost && (expectedDown || n.Observed.State != fleet.NodeDown) {
			continue
		}
		if unreachable++; t.MayRunRelease() && a.next.Wave == 0 {
			return fleet.CauseNodesLost, fmt.Sprintf("canary node %s has not reported since its update started", t.Node)
		}
	}
	if budget := a.failureBudget(50); unreachable > budget {
		return fleet.CauseNodesLost, fmt.Sprintf("%d nodes are unreachable (maximum %d)", unreachable, budget)
	}
	return "", ""
}

// stepFrozen resumes the rollout when the cause of its hold has cleared, and halts it after the hold timeout.
func (a *planner) stepFrozen() {
	if a.haltOnFailure() {
		return
	}
	r := &a.next
	cause, detail := a.holdCause()
	if cause == "" && r.Cause == fleet.CauseInconclusive {
		if v := a.evaluateGate(); v.Result == fleet.Inconclusive && r.Wave >= r.Promoted {
			cause, detail = fleet.CauseInconclusive, v.Reason
		}
	}
	since := later(r.Since, a.LeaderSince)
	switch {
	case cause != "" && cause != r.Cause:
		r.BakeUntil = a.extendBake(r.BakeUntil)
		r.Cause, r.Detail, r.ClearSince = cause, detail, time.Time{}
	case cause == fleet.CauseFreeze:
	case cause != "" && a.now.Sub(since) >= time.Duration(r.Policy.HoldTimeout)*time.Second:
		a.transition(fleet.NodeRolloutHalted, fleet.CauseHoldTimeout, detail)
	case cause != "":
		r.ClearSince = time.Time{}
	case r.Cause != fleet.CauseFreeze && r.Cause != fleet.CauseInconclusive && !a.kind.resumesAtOnce &&
		(r.ClearSince.IsZero() || a.now.Sub(r.ClearSince) < holdClearDelay):
		if r.ClearSince.IsZero() {
			r.ClearSince = a.now
		}
	default:
		r.BakeUntil, r.ClearSince = a.extendBake(r.BakeUntil), time.Time{}
		a.transition(fleet.NodeRolloutActive, "", "")
	}
}

// extendBake returns the end of a bake after a hold. Time spent on hold does not count toward the bake.
func (a *planner) extendBake(bake time.Time) time.Time { return bakeEndAfterHold(a.next, bake, a.now) }

func bakeEndAfterHold(r fleet.NodeRollout, bake, now time.Time) time.Time {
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

// failureBudget returns how many nodes may fail or be lost after the canary. The budget is the number of nodes divided
// by oneIn, but at least one. A rollout that mitigates an incident tolerates half of the nodes that were given a lease.
func (a *planner) failureBudget(oneIn int) int {
	if !a.kind.MitigatesIncident {
		return max(1, len(a.next.NodeUpdates)/oneIn)
	}
	leased := 0
	for _, t := range a.next.NodeUpdates {
		leased += min(1, t.LeaseCount)
	}
	return max(1, leased/2)
}
