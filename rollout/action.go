package rollout

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Action is an operator action on a rollout.
type Action string

// Operator actions.
const (
	ActionPause Action = "pause"
	// ActionResume resumes a paused rollout.
	ActionResume Action = "resume"
	// ActionPromote ends bakes early, without waiting for a gate verdict. A failed gate still halts the rollout.
	ActionPromote Action = "promote"
	// ActionAbort cancels the rollout. Nodes keep their current release.
	ActionAbort Action = "abort"
	// ActionRetry retries failed node updates or failed rollbacks.
	ActionRetry Action = "retry"
	// ActionRollback rolls the updated nodes back.
	ActionRollback Action = "rollback"
)

// Actions lists all operator actions.
var Actions = []Action{ActionPause, ActionResume, ActionPromote, ActionAbort, ActionRetry, ActionRollback}

// ApplyAction returns the change that results from an operator action. For ActionPromote, waves is the number of waves
// to promote, counting from the canary. It returns ErrConflict if the rollout's state does not allow the action.
func (s Snapshot) ApplyAction(action Action, waves int, reason string, now time.Time) (fleet.RolloutChange, error) {
	a := s.newPlanner(now)
	r := &a.next
	conflict := func(detail string) (fleet.RolloutChange, error) {
		return fleet.RolloutChange{}, fleet.NewError(fleet.ErrConflict, "rollout",
			"cannot %s rollout %s in state %s: %s", action, r.ID, r.State, detail)
	}
	switch action {
	case ActionPause:
		if r.State != fleet.NodeRolloutActive && r.State != fleet.NodeRolloutFrozen {
			return conflict("only an active or frozen rollout can be paused")
		}
		r.BakeUntil = currentBakeEnd(*r, now)
		a.transition(fleet.NodeRolloutPaused, fleet.CauseOperator, reason)
	case ActionResume:
		if r.State != fleet.NodeRolloutPaused {
			return conflict("it is not paused; a frozen rollout resumes automatically when the cause clears")
		}
		r.BakeUntil = currentBakeEnd(*r, now)
		r.Epoch++
		a.transition(fleet.NodeRolloutActive, "", "")
	case ActionPromote:
		if r.State != fleet.NodeRolloutActive && r.State != fleet.NodeRolloutFrozen {
			return conflict("only an active or frozen rollout can be promoted")
		}
		r.Promoted = max(r.Promoted, waves)
	case ActionAbort:
		if r.State.IsTerminal() && r.State != fleet.NodeRolloutStuck || !r.State.CanTransitionTo(fleet.NodeRolloutCanceled) {
			return conflict("it has finished or is rolling back")
		}
		a.transition(fleet.NodeRolloutCanceled, fleet.CauseOperator, reason)
	case ActionRetry:
		if r.State == fleet.NodeRolloutStuck && !s.Busy {
			r.Epoch++
			a.retryRollback()
			break
		}
		restart := r.State == fleet.NodeRolloutFailed && !s.Busy
		if !restart && r.State != fleet.NodeRolloutActive && r.State != fleet.NodeRolloutPaused &&
			r.State != fleet.NodeRolloutFrozen {
			return conflict("it has no node updates to retry; start another rollout")
		}
		r.Epoch++
		a.retryUpdates()
		if restart {
			r.BakeUntil, r.ClearSince = time.Time{}, time.Time{}
			a.transition(fleet.NodeRolloutActive, "", "")
		}
	case ActionRollback:
		if a.kind.noRollbackReason != "" {
			return conflict(a.kind.noRollbackReason)
		}
		if !r.State.CanTransitionTo(fleet.NodeRolloutHalted) || s.Busy {
			return conflict("its state or another rollout in progress prevents a rollback")
		}
		if a.kind.UsesManifest() && r.State.IsTerminal() && !s.Group.Rules().StillRuns(*r) {
			return conflict("the group's managed rules have changed since")
		}
		if s.Stable.Version == "" || s.Stable.Version == r.To.Version {
			return conflict("there is no other stable release; deploy one with 'fleetctl rollout start VERSION'")
		}
		r.Epoch++
		a.transition(fleet.NodeRolloutHalted, fleet.CauseOperator, reason)
	default:
		return fleet.RolloutChange{}, fleet.Invalid("action", "unknown rollout action %q: use one of %v",
			string(action), Actions)
	}
	c, _ := a.change()
	return c, nil
}

// Throttle returns the change that lowers the rollout's concurrency or extends its bakes. Raising concurrency returns
// ErrConflict, because that requires a new rollout with its own approvals.
func (s Snapshot) Throttle(pace fleet.Pace) (fleet.RolloutChange, error) {
	r := s.Rollout
	c, next := fleet.RolloutChange{RolloutProgress: r.RolloutProgress, Pace: &pace}, r.Policy.WithPace(pace)
	if pace == (fleet.Pace{}) || pace.MaxUnavailable < 0 || pace.Bake < 0 || pace.Bake > fleet.MaxWaveSeconds {
		return c, fleet.Invalid("pace", "specify a lower number of unavailable nodes, or a longer bake of up to %d s",
			fleet.MaxWaveSeconds)
	}
	if r.State.IsTerminal() {
		return c, fleet.NewError(fleet.ErrConflict, "rollout",
			"cannot throttle rollout %s in state %s: it has finished", r.ID, r.State)
	}
	size := map[fleet.RegionName]int{}
	for _, n := range s.Nodes {
		size[n.Spec.Region]++
	}
	for _, n := range s.Nodes {
		if limit := MaxUnavailable(r.Policy, size[n.Spec.Region]); MaxUnavailable(next, size[n.Spec.Region]) > limit {
			return c, fleet.NewError(fleet.ErrConflict, "max_unavailable",
				"rollout %s allows %d unavailable nodes in region %s: to raise that, change the policy and start "+
					"another rollout with --supersede", r.ID, limit, n.Spec.Region)
		}
	}
	if pace.Bake > 0 {
		c.Promoted = min(c.Promoted, r.Wave) // otherwise promoted waves would skip the longer bake
	}
	if !c.BakeUntil.IsZero() {
		c.BakeUntil = c.BakeUntil.Add(time.Duration(next.Waves[r.Wave].Bake-r.Policy.Waves[r.Wave].Bake) * time.Second)
	}
	return c, nil
}

// retryUpdates resets failed and lost node updates.
func (a *planner) retryUpdates() {
	for i := range a.next.NodeUpdates {
		t := &a.next.NodeUpdates[i]
		if lost := t.State == fleet.NodeUpdateLost; lost || t.State.Failed() {
			t.Reason, t.LeaseCount = "", 0
			if t.State = fleet.NodeUpdateAssigned; lost { // it may already run the release, so it keeps its slot
				t.State = fleet.NodeUpdateLeased
				a.grantLease(t)
			}
		}
	}
}

// currentBakeEnd returns the end of the bake, extended by the current hold if there is one.
func currentBakeEnd(r fleet.NodeRollout, now time.Time) time.Time {
	if r.State == fleet.NodeRolloutActive {
		return r.BakeUntil
	}
	return bakeEndAfterHold(r, r.BakeUntil, now)
}

// retryRollback resets the node rollbacks that failed or were lost.
func (a *planner) retryRollback() {
	a.transition(fleet.NodeRolloutRollingBack, fleet.CauseOperator, "")
	if a.Stable.Version != "" && a.Stable.Version != a.next.To.Version {
		target := a.Stable
		a.next.RollbackTo = &target
	}
	free := a.rollbackSlots()
	for i := range a.next.NodeUpdates {
		switch t := &a.next.NodeUpdates[i]; {
		case t.Rollback && t.State == fleet.NodeUpdateLost:
			t.LeaseCount = 0
			if free.takeForRollback(a.nodes[t.Node]) { // otherwise it gets a lease when a slot is free
				t.State, t.Reason = fleet.NodeUpdateLeased, ""
				a.grantLease(t)
			}
		case t.Rollback && t.State == fleet.NodeUpdateReverted:
			t.State, t.Rollback, t.Reason = fleet.NodeUpdateCommitted, false, ""
		}
	}
}
