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
	for i := range a.next.Turns {
		t := &a.next.Turns[i]
		n, ok := a.nodes[t.Node]
		state, reason := t.State, t.Reason
		switch {
		case !ok && t.HoldsSlot():
			state, reason = fleet.TurnReverted, "the node is not part of the fleet any more"
		case !ok:
		case a.rules():
			state, reason = a.acknowledged(*t, n)
		default:
			state, reason = a.heard(*t, n)
		}
		if state == t.State || !t.State.Leads(state) {
			continue
		}
		if t.Back && t.State == fleet.TurnLost && state == fleet.TurnLeased && (!rolling || !free.takeBack(n)) {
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
func (a *advance) heard(t fleet.Turn, n fleet.Node) (fleet.TurnState, string) {
	if h := n.Observed.Host; h != nil && h.Assignment == t.Order && t.Order != (fleet.Version{}) {
		switch h.State {
		case fleet.HostCommitted:
			if t.HoldsSlot() {
				return fleet.TurnCommitted, ""
			}
		case fleet.HostReverted, fleet.HostRefused:
			if t.HoldsSlot() || t.State == fleet.TurnCommitted {
				return fleet.TurnReverted, h.Reason
			}
			return fleet.TurnNacked, h.Reason
		case fleet.HostFailed:
			return fleet.TurnFailed, h.Reason
		case fleet.HostStaged:
			if t.State == fleet.TurnAssigned {
				return fleet.TurnStaged, ""
			}
		case fleet.HostSwitching, fleet.HostProbation:
			if t.HoldsSlot() && t.State != fleet.TurnLost && !a.overdue(t, n) {
				return fleet.TurnState(h.State), ""
			}
		case fleet.HostStaging:
		}
	}
	if t.State == fleet.TurnLost && n.Observed.State == fleet.NodeUp && t.Leases < maxLeases && !begun(t, n) {
		return fleet.TurnLeased, "" // it gets a new lease when it may
	}
	if t.HoldsSlot() && a.overdue(t, n) {
		return fleet.TurnLost, "nothing was heard of its switch in time"
	}
	return t.State, t.Reason
}

// begun reports whether a host said that it follows its lease. On the way to the release an earlier one counts too.
func begun(t fleet.Turn, n fleet.Node) bool {
	h := n.Observed.Host
	return h != nil && (h.Assignment == t.Order || !t.Back) && h.State != fleet.HostStaged
}

// grant gives the node of t the time to begin its switch.
func (a *advance) grant(t *fleet.Turn) {
	t.Lease = a.now.Add(lease)
	t.Leases++
	a.steps--
}

// overdue reports whether more should have been heard of a switch.
func (a *advance) overdue(t fleet.Turn, n fleet.Node) bool {
	passed, most := a.now.Sub(later(t.Since, a.Led)), lease+slack+time.Duration(a.next.Policy.Probation)*time.Second
	if a.switches() {
		most = switchPatience
	}
	if !a.patches() {
		return n.Observed.State == fleet.NodeDown || passed > most
	}
	if t.State != fleet.TurnLeased { // it left, and may reboot
		most = patching
	}
	return passed > most
}

// stage has the nodes of this wave and of the next one fetch the release, so that no switch waits for it.
func (a *advance) stage() {
	a.replaceCanary()
	for i := range a.next.Turns {
		t := &a.next.Turns[i]
		if a.steps == 0 || t.Wave > a.next.Wave+1 {
			continue
		}
		if t.State == fleet.TurnWaiting && a.fit(*t) {
			t.State = fleet.TurnAssigned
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
	for i, t := range a.next.Turns {
		if a.gone(t) {
			continue
		}
		if t.Wave == 0 && (a.fit(t) || t.HoldsSlot() || t.State == fleet.TurnCommitted) {
			return
		}
		if other < 0 && t.Wave > 0 && a.fit(t) {
			other = i
		}
	}
	a.next.Bake = time.Time{} // a canary that was revoked in its bake has shown nothing
	if other >= 0 {
		a.next.Turns[other].Wave = 0
	}
}

// gone reports whether the node of a turn is not part of the fleet any more.
func (a *advance) gone(t fleet.Turn) bool {
	_, ok := a.nodes[t.Node]
	return !ok
}

// fit reports whether the node of a turn can take a release.
func (a *advance) fit(t fleet.Turn) bool {
	n, ok := a.nodes[t.Node]
	return ok && n.Observed.State == fleet.NodeUp && !n.Spec.Cordoned && n.Spec.Group == a.next.Group
}

// waveDone reports whether no node of the wave is still to switch. Those that cannot now come later, if they can then.
func (a *advance) waveDone() bool {
	committed := false
	for _, t := range a.next.Turns {
		if t.Wave > a.next.Wave || a.gone(t) {
			continue
		}
		switch t.State {
		case fleet.TurnWaiting, fleet.TurnAssigned, fleet.TurnStaged:
			if a.fit(t) {
				return false
			}
		case fleet.TurnLeased, fleet.TurnSwitching, fleet.TurnProbation:
			return false
		case fleet.TurnCommitted:
			committed = true
		case fleet.TurnReverted, fleet.TurnNacked, fleet.TurnFailed, fleet.TurnLost:
		}
	}
	return committed
}

// lease gives slots to nodes that have the release, and anew to those that let theirs pass.
func (a *advance) lease() {
	free, alone, busy := a.slots(), !a.switches() || a.next.Wave == 0, false
	for _, t := range a.next.Turns {
		busy = busy || t.HoldsSlot()
		alone = alone && (t.Wave != a.next.Wave || t.State != fleet.TurnCommitted)
	}
	for i := range a.next.Turns {
		t := &a.next.Turns[i]
		if a.steps == 0 || t.Wave > a.next.Wave {
			continue // who took the canary's place stands among later ones
		}
		if t.State == fleet.TurnLeased && a.now.After(t.Lease) && t.Leases < maxLeases {
			a.grant(t)
		}
		if t.State != fleet.TurnStaged || !a.fit(*t) || alone && busy || !free.take(a.nodes[t.Node]) {
			continue
		}
		t.State, busy = fleet.TurnLeased, true
		a.grant(t)
		before := a.Seen[t.Node].Vitals
		if a.switches() {
			before = a.Seen[t.Node].Recent // with the incident that they are to end
		}
		a.next.Before = a.next.Before.Plus(before)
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
	for _, t := range a.next.Turns {
		s.out[t.Node] = t.HoldsSlot()
	}
	size := map[fleet.RegionName]int{}
	for _, n := range a.nodes {
		if n.Spec.Cordoned && !s.out[n.ID] {
			continue // it is out of service by somebody else's hand
		}
		size[n.Spec.Region]++
		h := n.Observed.Host
		if s.out[n.ID] || n.Observed.State != fleet.NodeUp || !n.Observed.Serving || h != nil && (h.State == fleet.HostSwitching || h.State == fleet.HostProbation) {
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
	for _, t := range a.next.Turns {
		if n, ok := a.nodes[t.Node]; ok && t.HoldsSlot() && risked(t, n) {
			s.free[n.Spec.Region]--
		}
	}
	return s
}

// risked reports whether the way back may cost clients a node that holds a slot.
func risked(t fleet.Turn, n fleet.Node) bool {
	switch {
	case !t.Back: // it turns in the slot that it has
		return serves(n)
	case t.State == fleet.TurnLost: // one that serves was only not heard of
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
	for i := range a.next.Turns {
		t := &a.next.Turns[i]
		unused := t.State == fleet.TurnAssigned || t.State == fleet.TurnStaged || t.State == fleet.TurnLeased && !t.Back && a.now.After(t.Lease.Add(slack)) && !begun(*t, a.nodes[t.Node])
		if unused && a.steps > 0 {
			t.State = fleet.TurnWaiting
			a.steps--
		}
	}
}

// turnBack begins the rollback of exactly the nodes that took the release. Those that hold slots turn in them.
func (a *advance) turnBack() {
	a.to(fleet.NodeRolloutRollingBack, a.next.Cause, a.next.Detail)
	if a.Stable.Version != "" && a.Stable.Version != a.next.To.Version {
		back := a.Stable
		a.next.Back = &back
	}
	a.next.Bake, a.next.Clean = time.Time{}, time.Time{}
}

// rollingBack gives slots for the way back, newest first, until every node is there or none can go on.
func (a *advance) rollingBack() {
	a.forget()
	var took []int
	moving, behind, last := false, 0, later(a.next.Since, a.Led)
	for i, t := range a.next.Turns {
		if a.gone(t) {
			continue
		}
		if t.Took() {
			took = append(took, i)
		}
		if t.Back {
			last = later(last, t.Since)
			moving = moving || t.HoldsSlot() && t.State != fleet.TurnLost
			if t.State != fleet.TurnCommitted && !t.HoldsSlot() {
				behind++
			}
		}
	}
	lost := slices.ContainsFunc(a.next.Turns, func(t fleet.Turn) bool { return t.Back && t.State == fleet.TurnLost })
	switch {
	case len(took) > 0 && a.next.Back == nil:
		a.to(fleet.NodeRolloutStuck, fleet.CauseNoWayBack, "there is no other stable release to go back to")
	case a.leaseBack(took) || moving:
	case (len(took) > 0 || lost) && a.now.Sub(last) < time.Duration(a.next.Policy.Patience)*time.Second:
	case len(took) > 0 || lost || behind > 0:
		a.to(fleet.NodeRolloutStuck, fleet.CauseStayedBehind, "not every node went back to "+a.next.Back.String())
	default:
		a.to(fleet.NodeRolloutRolledBack, a.next.Cause, a.next.Detail)
	}
}

// leaseBack reports whether any node got a slot, or holds one for the way back whose time to begin is over.
func (a *advance) leaseBack(took []int) bool {
	slices.SortStableFunc(took, func(i, j int) int { return a.next.Turns[j].Since.Compare(a.next.Turns[i].Since) })
	free, leased := a.slotsBack(), false
	for i := range a.next.Turns {
		if t := &a.next.Turns[i]; t.Back && t.State == fleet.TurnLeased && a.now.After(t.Lease) && t.Leases < maxLeases && a.steps > 0 {
			a.grant(t)
			leased = true
		}
	}
	for _, i := range took {
		t := &a.next.Turns[i]
		if a.steps > 0 && (t.HoldsSlot() || free.takeBack(a.nodes[t.Node])) {
			t.State, t.Back, t.Leases, t.Reason, leased = fleet.TurnLeased, true, 0, "", true
			a.grant(t)
		}
	}
	return leased
}
