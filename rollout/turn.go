package rollout

import (
	"cmp"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// hear moves the turns to where the hosts say that they are, and reports whether any moved.
func (a *advance) hear() (moved bool) {
	var free slots // where nothing goes back any more, none
	rolling := a.next.State == fleet.NodeRolloutRollingBack
	if rolling {
		free = a.slotsBack()
	}
	for i := range a.next.Updates {
		t := &a.next.Updates[i]
		n, ok := a.nodes[t.Node]
		state, reason := t.State, t.Reason
		switch {
		case !ok && t.HoldsSlot():
			state, reason = fleet.NodeUpdateReverted, "the node is not part of the fleet any more"
		case !ok:
		case a.rules():
			state, reason = a.acknowledged(*t, n)
		default:
			state, reason = a.heard(*t, n)
		}
		if state == t.State || !t.State.CanTransitionTo(state) {
			continue
		}
		if t.RollingBack && t.State == fleet.NodeUpdateLost && state == fleet.NodeUpdateLeased && (!rolling || !free.takeBack(n)) {
			continue // it may have served all the time
		}
		t.State, t.Reason = state, reason
		moved = true
		if a.steps--; a.steps == 0 {
			break
		}
	}
	return moved
}

// heard is the state of a turn by what the host reported last, and why.
func (a *advance) heard(t fleet.NodeUpdate, n fleet.Node) (fleet.NodeUpdateState, string) {
	if h := n.Observed.Supervisor; h != nil && h.Assignment == t.Assignment && t.Assignment != (fleet.Version{}) {
		switch h.State {
		case fleet.SupervisorCommitted:
			if t.HoldsSlot() {
				return fleet.NodeUpdateCommitted, ""
			}
		case fleet.SupervisorReverted, fleet.SupervisorRejected:
			if t.HoldsSlot() || t.State == fleet.NodeUpdateCommitted {
				return fleet.NodeUpdateReverted, h.Reason
			}
			return fleet.NodeUpdateNacked, h.Reason
		case fleet.SupervisorFailed:
			return fleet.NodeUpdateFailed, h.Reason
		case fleet.SupervisorStaged:
			if t.State == fleet.NodeUpdateAssigned {
				return fleet.NodeUpdateStaged, ""
			}
		case fleet.SupervisorSwitching, fleet.SupervisorProbation:
			if t.HoldsSlot() && t.State != fleet.NodeUpdateLost && !a.overdue(t, n) {
				return fleet.NodeUpdateState(h.State), ""
			}
		case fleet.SupervisorStaging:
		}
	}
	if t.State == fleet.NodeUpdateLost && n.Observed.State == fleet.NodeUp && t.LeaseCount < maxLeases && !begun(t, n) {
		return fleet.NodeUpdateLeased, "" // it gets a new lease when it may
	}
	if t.HoldsSlot() && a.overdue(t, n) {
		return fleet.NodeUpdateLost, "nothing was heard of its switch in time"
	}
	return t.State, t.Reason
}

// begun reports whether a host said that it follows its lease. On the way to the release an earlier one counts too.
func begun(t fleet.NodeUpdate, n fleet.Node) bool {
	h := n.Observed.Supervisor
	return h != nil && (h.Assignment == t.Assignment || !t.RollingBack) && h.State != fleet.SupervisorStaged
}

// grant gives the node of t the time to begin its switch.
func (a *advance) grant(t *fleet.NodeUpdate) {
	t.LeaseExpires = a.now.Add(lease)
	t.LeaseCount++
	a.steps--
}

// overdue reports whether more should have been heard of a switch.
func (a *advance) overdue(t fleet.NodeUpdate, n fleet.Node) bool {
	passed, most := a.now.Sub(later(t.Since, a.Led)), lease+slack+time.Duration(a.next.Policy.Probation)*time.Second
	if a.switches() {
		most = switchPatience
	}
	if !a.patches() {
		return n.Observed.State == fleet.NodeDown || passed > most
	}
	if t.State != fleet.NodeUpdateLeased { // it left, and may reboot
		most = patching
	}
	return passed > most
}

// stage has the nodes of this wave and of the next one fetch the release, so that no switch waits for it.
func (a *advance) stage() {
	a.replaceCanary()
	for i := range a.next.Updates {
		t := &a.next.Updates[i]
		if a.steps == 0 || t.Wave > a.next.Wave+1 {
			continue
		}
		if t.State == fleet.NodeUpdateWaiting && a.fit(*t) {
			t.State = fleet.NodeUpdateAssigned
			a.steps--
		}
	}
}

// replaceCanary has the next node go first if none of the canary's wave can any more.
func (a *advance) replaceCanary() {
	if a.next.Wave > 0 {
		return
	}
	other := -1
	for i, t := range a.next.Updates {
		if a.gone(t) {
			continue
		}
		if t.Wave == 0 && (a.fit(t) || t.HoldsSlot() || t.State == fleet.NodeUpdateCommitted) {
			return
		}
		if other < 0 && t.Wave > 0 && a.fit(t) {
			other = i
		}
	}
	a.next.BakeUntil = time.Time{} // a canary that was revoked in its bake has shown nothing
	if other >= 0 {
		a.next.Updates[other].Wave = 0
	}
}

// gone reports whether the node of a turn is not part of the fleet any more.
func (a *advance) gone(t fleet.NodeUpdate) bool {
	_, ok := a.nodes[t.Node]
	return !ok
}

// fit reports whether the node of a turn can take a release.
func (a *advance) fit(t fleet.NodeUpdate) bool {
	n, ok := a.nodes[t.Node]
	return ok && n.Observed.State == fleet.NodeUp && !n.Spec.Cordoned && n.Spec.Group == a.next.Group
}

// waveDone reports whether no node of the wave is still to switch. Those that cannot now come later, if they can then.
func (a *advance) waveDone() bool {
	committed := false
	for _, t := range a.next.Updates {
		if t.Wave > a.next.Wave || a.gone(t) {
			continue
		}
		switch t.State {
		case fleet.NodeUpdateWaiting, fleet.NodeUpdateAssigned, fleet.NodeUpdateStaged:
			if a.fit(t) {
				return false
			}
		case fleet.NodeUpdateLeased, fleet.NodeUpdateSwitching, fleet.NodeUpdateProbation:
			return false
		case fleet.NodeUpdateCommitted:
			committed = true
		case fleet.NodeUpdateReverted, fleet.NodeUpdateNacked, fleet.NodeUpdateFailed, fleet.NodeUpdateLost:
		}
	}
	return committed
}

// lease gives slots to nodes that have the release, and anew to those that let theirs pass.
func (a *advance) lease() {
	free, alone, busy := a.slots(), !a.switches() || a.next.Wave == 0, false
	for _, t := range a.next.Updates {
		busy = busy || t.HoldsSlot()
		alone = alone && (t.Wave != a.next.Wave || t.State != fleet.NodeUpdateCommitted)
	}
	for i := range a.next.Updates {
		t := &a.next.Updates[i]
		if a.steps == 0 || t.Wave > a.next.Wave {
			continue // who took the canary's place stands among later ones
		}
		if t.State == fleet.NodeUpdateLeased && a.now.After(t.LeaseExpires) && t.LeaseCount < maxLeases {
			a.grant(t)
		}
		if t.State != fleet.NodeUpdateStaged || !a.fit(*t) || alone && busy || !free.take(a.nodes[t.Node]) {
			continue
		}
		t.State, busy = fleet.NodeUpdateLeased, true
		a.grant(t)
		before := a.Seen[t.Node].Vitals
		if a.switches() {
			before = a.Seen[t.Node].Recent // with the incident that they are to end
		}
		a.next.Baseline = a.next.Baseline.Add(before)
	}
}

// slots are how many more nodes of each region may be out of service.
type slots struct {
	free map[fleet.RegionName]int
	// out are the nodes that are, and are counted already.
	out map[fleet.NodeID]bool
	// unlimited: no node is out of service for what it takes.
	unlimited bool
}

func (s slots) take(n fleet.Node) bool {
	if s.unlimited {
		return true
	}
	if s.out[n.ID] {
		return s.free[n.Spec.Region] >= 0
	}
	if s.free[n.Spec.Region] <= 0 {
		return false
	}
	s.free[n.Spec.Region]--
	return true
}

func (a *advance) slots() slots {
	s := slots{free: map[fleet.RegionName]int{}, out: map[fleet.NodeID]bool{}, unlimited: a.rules()}
	for _, t := range a.next.Updates {
		s.out[t.Node] = t.HoldsSlot()
	}
	size := map[fleet.RegionName]int{}
	for _, n := range a.nodes {
		if n.Spec.Cordoned && !s.out[n.ID] {
			continue // it is out of service by somebody else's hand
		}
		size[n.Spec.Region]++
		h := n.Observed.Supervisor
		if s.out[n.ID] || n.Observed.State != fleet.NodeUp || !n.Observed.Serving || h != nil && (h.State == fleet.SupervisorSwitching || h.State == fleet.SupervisorProbation) {
			s.out[n.ID] = true
			s.free[n.Spec.Region]--
		}
	}
	for region, n := range size {
		s.free[region] += MaxOut(a.next.Policy, n)
	}
	return s
}

// slotsBack are how many more nodes of each region may be told to go back. Nodes that are down anyway are no reason to keep a bad release:
// only those count that the way back itself may put out of service, and one always may.
func (a *advance) slotsBack() slots {
	s, size := slots{free: map[fleet.RegionName]int{}, unlimited: a.rules()}, map[fleet.RegionName]int{}
	for _, n := range a.nodes {
		size[n.Spec.Region]++
	}
	for region, n := range size {
		s.free[region] = max(1, MaxOut(a.next.Policy, n))
	}
	for _, t := range a.next.Updates {
		if n, ok := a.nodes[t.Node]; ok && t.HoldsSlot() && risked(t, n) {
			s.free[n.Spec.Region]--
		}
	}
	return s
}

// risked reports whether the way back may cost clients a node that holds a slot.
func risked(t fleet.NodeUpdate, n fleet.Node) bool {
	switch {
	case !t.RollingBack: // it turns in the slot that it has
		return serves(n)
	case t.State == fleet.NodeUpdateLost: // one that serves was only not heard of
		return begun(t, n) && !serves(n)
	}
	return begun(t, n) || serves(n)
}

// takeBack is take for the way back: a node that serves nobody loses nothing by it, and waits for no other.
func (s slots) takeBack(n fleet.Node) bool { return !serves(n) || s.take(n) }

// serves reports whether clients are sent to a node, and answered.
func serves(n fleet.Node) bool {
	return n.Observed.State == fleet.NodeUp && n.Observed.Serving && !n.Spec.Cordoned
}

// MaxOut is how many of the n nodes of a region may be out of service at one time.
func MaxOut(p fleet.RolloutPolicy, n int) int {
	if n == 1 && !p.AllowOutage {
		return 0
	}
	return min(cmp.Or(p.MaxUnavailable, max(1, n/10)), max(1, n/3))
}

// forget takes the release from the nodes that only have it on their disks.
func (a *advance) forget() {
	for i := range a.next.Updates {
		t := &a.next.Updates[i]
		unused := t.State == fleet.NodeUpdateAssigned || t.State == fleet.NodeUpdateStaged || t.State == fleet.NodeUpdateLeased && !t.RollingBack && a.now.After(t.LeaseExpires.Add(slack)) && !begun(*t, a.nodes[t.Node])
		if unused && a.steps > 0 {
			t.State = fleet.NodeUpdateWaiting
			a.steps--
		}
	}
}

// turnBack begins the rollback of exactly the nodes that took the release. Those that hold slots turn in them.
func (a *advance) turnBack() {
	a.to(fleet.NodeRolloutRollingBack, a.next.Cause, a.next.Detail)
	if a.Stable.Version != "" && a.Stable.Version != a.next.To.Version {
		back := a.Stable
		a.next.RollbackTo = &back
	}
	a.next.BakeUntil, a.next.ClearSince = time.Time{}, time.Time{}
}

// rollingBack gives slots for the way back, newest first, until every node is there or none can go on.
func (a *advance) rollingBack() {
	a.forget()
	var took []int
	moving, behind, last := false, 0, later(a.next.Since, a.Led)
	for i, t := range a.next.Updates {
		if a.gone(t) {
			continue
		}
		if t.MayRunRelease() {
			took = append(took, i)
		}
		if t.RollingBack {
			last = later(last, t.Since)
			moving = moving || t.HoldsSlot() && t.State != fleet.NodeUpdateLost
			if t.State != fleet.NodeUpdateCommitted && !t.HoldsSlot() {
				behind++
			}
		}
	}
	lost := slices.ContainsFunc(a.next.Updates, func(t fleet.NodeUpdate) bool { return t.RollingBack && t.State == fleet.NodeUpdateLost })
	switch {
	case len(took) > 0 && a.next.RollbackTo == nil:
		a.to(fleet.NodeRolloutStuck, fleet.CauseNoRollbackTarget, "there is no other stable release to go back to")
	case a.leaseBack(took) || moving:
	case (len(took) > 0 || lost) && a.now.Sub(last) < time.Duration(a.next.Policy.HoldTimeout)*time.Second:
	case len(took) > 0 || lost || behind > 0:
		a.to(fleet.NodeRolloutStuck, fleet.CauseRollbackIncomplete, "not every node went back to "+a.next.RollbackTo.String())
	default:
		a.to(fleet.NodeRolloutRolledBack, a.next.Cause, a.next.Detail)
	}
}

// leaseBack reports whether any node got a slot, or holds one for the way back whose time to begin is over.
func (a *advance) leaseBack(took []int) bool {
	slices.SortStableFunc(took, func(i, j int) int { return a.next.Updates[j].Since.Compare(a.next.Updates[i].Since) })
	free, leased := a.slotsBack(), false
	for i := range a.next.Updates {
		if t := &a.next.Updates[i]; t.RollingBack && t.State == fleet.NodeUpdateLeased && a.now.After(t.LeaseExpires) && t.LeaseCount < maxLeases && a.steps > 0 {
			a.grant(t)
			leased = true
		}
	}
	for _, i := range took {
		t := &a.next.Updates[i]
		if a.steps > 0 && (t.HoldsSlot() || free.takeBack(a.nodes[t.Node])) {
			t.State, t.RollingBack, t.LeaseCount, t.Reason, leased = fleet.NodeUpdateLeased, true, 0, "", true
			a.grant(t)
		}
	}
	return leased
}
