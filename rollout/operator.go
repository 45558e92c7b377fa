package rollout

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Act is something that people ask of a rollout.
type Act string

// The acts.
const (
	ActPause Act = "pause"
	// ActResume ends a pause.
	ActResume Act = "resume"
	// ActPromote ends bakes without a verdict. One that fails halts all the same.
	ActPromote Act = "promote"
	// ActAbort ends the rollout where it is: nodes keep what they run.
	ActAbort Act = "abort"
	// ActRetry has the nodes try again that did not keep the release, or that did not go back.
	ActRetry Act = "retry"
	// ActUndo has the nodes that took the release go back.
	ActUndo Act = "rollback"
)

// Acts lists the acts.
var Acts = []Act{ActPause, ActResume, ActPromote, ActAbort, ActRetry, ActUndo}

// Do is what becomes of the rollout when people ask for act. Waves is for ActPromote: how many waves, with the canary, need no
// verdict. What the state does not allow is ErrConflict.
func (s Snapshot) Do(act Act, waves int, reason string, now time.Time) (fleet.RolloutChange, error) {
	a := s.at(now)
	r := &a.next
	refuse := func(why string) (fleet.RolloutChange, error) {
		return fleet.RolloutChange{}, fleet.NewError(fleet.ErrConflict, "rollout", "%s of rollout %s: it is %s, %s", act, r.ID, r.State, why)
	}
	switch act {
	case ActPause:
		if r.State != fleet.NodeRolloutActive && r.State != fleet.NodeRolloutFrozen {
			return refuse("and only one that is active or frozen can be paused")
		}
		r.BakeUntil = holdOver(*r, now)
		a.to(fleet.NodeRolloutPaused, fleet.CauseOperator, reason)
	case ActResume:
		if r.State != fleet.NodeRolloutPaused {
			return refuse("not paused; a frozen one goes on by itself when its cause is gone")
		}
		r.BakeUntil = holdOver(*r, now)
		r.Epoch++
		a.to(fleet.NodeRolloutActive, "", "")
	case ActPromote:
		if r.State != fleet.NodeRolloutActive && r.State != fleet.NodeRolloutFrozen {
			return refuse("and only one that is active or frozen can be promoted")
		}
		r.Promoted = max(r.Promoted, waves)
	case ActAbort:
		if r.State.IsTerminal() && r.State != fleet.NodeRolloutStuck || !r.State.CanTransitionTo(fleet.NodeRolloutCancelled) {
			return refuse("and cannot be aborted")
		}
		a.to(fleet.NodeRolloutCancelled, fleet.CauseOperator, reason)
	case ActRetry:
		if r.State == fleet.NodeRolloutStuck && !s.Busy {
			r.Epoch++
			a.retryBack()
			break
		}
		again := r.State == fleet.NodeRolloutFailed && !s.Busy
		if !again && r.State != fleet.NodeRolloutActive && r.State != fleet.NodeRolloutPaused && r.State != fleet.NodeRolloutFrozen {
			return refuse("and has no nodes that could try again; start another rollout")
		}
		r.Epoch++
		a.retry()
		if again {
			r.BakeUntil, r.ClearSince = time.Time{}, time.Time{}
			a.to(fleet.NodeRolloutActive, "", "")
		}
	case ActUndo:
		if a.patches() {
			return refuse("and nobody takes packages back: a plan with later versions mends what this one broke")
		}
		if a.switches() {
			return refuse("and follows the kill switches that are on: change those with 'fleetctl killswitch on' or 'off'")
		}
		if !r.State.CanTransitionTo(fleet.NodeRolloutHalted) || s.Busy {
			return refuse("and cannot be undone now")
		}
		if a.rules() && r.State.IsTerminal() && !s.Group.Rules().StillRuns(*r) {
			return refuse("and the group's rules are not as it left them any more")
		}
		if s.Stable.Version == "" || s.Stable.Version == r.To.Version {
			return refuse("and there is no other stable release to go back to: bring the nodes another one with 'fleetctl rollout start VERSION'")
		}
		r.Epoch++
		a.to(fleet.NodeRolloutHalted, fleet.CauseOperator, reason)
	default:
		return fleet.RolloutChange{}, fleet.Invalid("act", "%q is nothing that a rollout can do: use one of %v", string(act), Acts)
	}
	c, _ := a.change()
	return c, nil
}

// Slow is what becomes of the rollout when people want it slower or narrower. Wider is ErrConflict: that takes a rollout of its own, with the
// approvals of one.
func (s Snapshot) Slow(pace fleet.Pace) (fleet.RolloutChange, error) {
	r := s.Rollout
	c, next := fleet.RolloutChange{RolloutProgress: r.RolloutProgress, Pace: &pace}, r.Policy.WithPace(pace)
	if pace == (fleet.Pace{}) || pace.MaxUnavailable < 0 || pace.Bake < 0 || pace.Bake > fleet.MaxWaveSeconds {
		return c, fleet.Invalid("pace", "give fewer nodes that may be unavailable, or a longer bake of up to %d s", fleet.MaxWaveSeconds)
	}
	if r.State.IsTerminal() {
		return c, fleet.NewError(fleet.ErrConflict, "rollout", "rollout %s: it is %s, and only one that goes on can be slowed", r.ID, r.State)
	}
	size := map[fleet.RegionName]int{}
	for _, n := range s.Nodes {
		size[n.Spec.Region]++
	}
	for _, n := range s.Nodes {
		if most := MaxOut(r.Policy, size[n.Spec.Region]); MaxOut(next, size[n.Spec.Region]) > most {
			return c, fleet.NewError(fleet.ErrConflict, "max_unavailable", "rollout %s lets %d of region %s be unavailable: for more, change the policy and start another with --supersede", r.ID, most, n.Spec.Region)
		}
	}
	if pace.Bake > 0 {
		c.Promoted = min(c.Promoted, r.Wave) // or nothing would be watched at all
	}
	if !c.BakeUntil.IsZero() {
		c.BakeUntil = c.BakeUntil.Add(time.Duration(next.Waves[r.Wave].Bake-r.Policy.Waves[r.Wave].Bake) * time.Second)
	}
	return c, nil
}

// retry has the nodes that did not take or keep the release try again.
func (a *advance) retry() {
	for i := range a.next.Updates {
		t := &a.next.Updates[i]
		if lost := t.State == fleet.NodeUpdateLost; lost || t.State.Failed() {
			t.Reason, t.LeaseCount = "", 0
			if t.State = fleet.NodeUpdateAssigned; lost { // it may run the release: it keeps its slot
				t.State = fleet.NodeUpdateLeased
				a.grant(t)
			}
		}
	}
}

// holdOver is the end of the bake when a hold begins or ends.
func holdOver(r fleet.NodeRollout, now time.Time) time.Time {
	if r.State == fleet.NodeRolloutActive {
		return r.BakeUntil
	}
	return afterHold(r, r.BakeUntil, now)
}

// retryBack has the nodes that did not go back try again.
func (a *advance) retryBack() {
	a.to(fleet.NodeRolloutRollingBack, fleet.CauseOperator, "")
	if a.Stable.Version != "" && a.Stable.Version != a.next.To.Version {
		back := a.Stable
		a.next.RollbackTo = &back
	}
	free := a.slotsBack()
	for i := range a.next.Updates {
		switch t := &a.next.Updates[i]; {
		case t.RollingBack && t.State == fleet.NodeUpdateLost:
			t.LeaseCount = 0
			if free.takeBack(a.nodes[t.Node]) { // else it gets its lease when it may
				t.State, t.Reason = fleet.NodeUpdateLeased, ""
				a.grant(t)
			}
		case t.RollingBack && t.State == fleet.NodeUpdateReverted:
			t.State, t.RollingBack, t.Reason = fleet.NodeUpdateCommitted, false, ""
		}
	}
}
