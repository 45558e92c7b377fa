package rollout

import (
	"cmp"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// recordReports moves the node updates to the states that their nodes report, and reports whether any changed.
func (a *planner) recordReports() (moved bool) {
	var free slots // empty unless the rollout is rolling back
	rolling := a.next.State == fleet.NodeRolloutRollingBack
	if rolling {
		free = a.rollbackSlots()
	}
	for i := range a.next.NodeUpdates {
		t := &a.next.NodeUpdates[i]
		n, ok := a.nodes[t.Node]
		state, reason := t.State, t.Reason
		switch {
		case !ok && t.HoldsSlot():
			state, reason = fleet.NodeUpdateReverted, "the node is no longer in the fleet"
		case !ok:
		case a.kind.UsesManifest():
			state, reason = a.stateFromManifest(*t, n)
		default:
			state, reason = a.stateFromSupervisor(*t, n)
		}
		if state == t.State || !t.State.CanTransitionTo(state) {
			continue
		}
		if t.Rollback && t.State == fleet.NodeUpdateLost && state == fleet.NodeUpdateLeased && (!rolling ||
			!free.takeForRollback(n)) {
			continue // a lost node may still be serving, so its rollback needs a slot
		}
		t.State, t.Reason = state, reason
		moved = true
		if a.steps--; a.steps == 0 {
			break
		}
	}
	return moved
}

// stateFromSupervisor derives a node update's state and reason from the supervisor's latest report.
func (a *planner) stateFromSupervisor(t fleet.NodeUpdate, n fleet.Node) (fleet.NodeUpdateState, string) {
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
			if t.HoldsSlot() && t.State != fleet.NodeUpdateLost && !a.isOverdue(t, n) {
				return fleet.NodeUpdateState(h.State), ""
			}
		case fleet.SupervisorStaging:
		}
	}
	if t.State == fleet.NodeUpdateLost && n.Observed.State == fleet.NodeUp && t.LeaseCount < maxLeases && !hasStarted(t, n) {
		return fleet.NodeUpdateLeased, "" // its lease is renewed when the rollout allows it
	}
	if t.HoldsSlot() && a.isOverdue(t, n) {
		return fleet.NodeUpdateLost, "the update was not reported in time"
	}
	return t.State, t.Reason
}

// hasStarted reports whether the node's supervisor reports any state other than staged, which indicates that it has
// used its lease. For a rollback, the report must be for the current assignment.
func hasStarted(t fleet.NodeUpdate, n fleet.Node) bool {
	h := n.Observed.Supervisor
	return h != nil && (h.Assignment == t.Assignment || !t.Rollback) && h.State != fleet.SupervisorStaged
}

// grantLease gives the node of t a new lease to start its update.
func (a *planner) grantLease(t *fleet.NodeUpdate) {
	t.LeaseExpires = a.now.Add(leaseDuration)
	t.LeaseCount++
	a.steps--
}

// isOverdue reports whether a node update should have reported progress by now.
func (a *planner) isOverdue(t fleet.NodeUpdate, n fleet.Node) bool {
	elapsed, timeout := a.now.Sub(later(t.Since, a.LeaderSince)), leaseDuration+leaseGrace+
		time.Duration(a.next.Policy.Probation)*time.Second
	timeout = cmp.Or(a.kind.reportTimeout, timeout)
	if !a.kind.takesNodeOffline() {
		return n.Observed.State == fleet.NodeDown || elapsed > timeout
	}
	if t.State != fleet.NodeUpdateLeased { // the node has left service and may be rebooting
		timeout = a.kind.offlineTimeout
	}
	return elapsed > timeout
}

// stageUpdates makes the nodes of the current and the next wave download the release ahead of their update.
func (a *planner) stageUpdates() {
	a.replaceCanary()
	for i := range a.next.NodeUpdates {
		t := &a.next.NodeUpdates[i]
		if a.steps == 0 || t.Wave > a.next.Wave+1 {
			continue
		}
		if t.State == fleet.NodeUpdateWaiting && a.isEligible(*t) {
			t.State = fleet.NodeUpdateAssigned
			a.steps--
		}
	}
}

// replaceCanary moves another node into the canary wave if none of its nodes is eligible anymore.
func (a *planner) replaceCanary() {
	if a.next.Wave > 0 {
		return
	}
	other := -1
	for i, t := range a.next.NodeUpdates {
		if a.isRemoved(t) {
			continue
		}
		if t.Wave == 0 && (a.isEligible(t) || t.HoldsSlot() || t.State == fleet.NodeUpdateCommitted) {
			return
		}
		if other < 0 && t.Wave > 0 && a.isEligible(t) {
			other = i
		}
	}
	a.next.BakeUntil = time.Time{} // the bake of a revoked canary does not count
	if other >= 0 {
		a.next.NodeUpdates[other].Wave = 0
	}
}

// isRemoved reports whether the node of t has left the fleet.
func (a *planner) isRemoved(t fleet.NodeUpdate) bool {
	_, ok := a.nodes[t.Node]
	return !ok
}

// isEligible reports whether the node of t can be updated now.
func (a *planner) isEligible(t fleet.NodeUpdate) bool {
	n, ok := a.nodes[t.Node]
	return ok && n.Observed.State == fleet.NodeUp && !n.Spec.Cordoned && n.Spec.Group == a.next.Group
}

// waveDone reports whether the waves up to the current wave have at least one committed update and none that is
// pending. It does not wait for ineligible nodes, which catch up in a later wave.
func (a *planner) waveDone() bool {
	committed := false
	for _, t := range a.next.NodeUpdates {
		if t.Wave > a.next.Wave || a.isRemoved(t) {
			continue
		}
		switch t.State {
		case fleet.NodeUpdateWaiting, fleet.NodeUpdateAssigned, fleet.NodeUpdateStaged:
			if a.isEligible(t) {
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

// grantLeases gives update slots to staged nodes and renews expired leases. Until a node of the wave has committed,
// only one node updates at a time, unless the kind of release starts waves at once. Each new lease adds the node's
// metrics to the rollout's baseline.
func (a *planner) grantLeases() {
	free, isFirst, busy := a.slots(), !a.kind.startsWavesAtOnce || a.next.Wave == 0, false
	for _, t := range a.next.NodeUpdates {
		busy = busy || t.HoldsSlot()
		isFirst = isFirst && (t.Wave != a.next.Wave || t.State != fleet.NodeUpdateCommitted)
	}
	for i := range a.next.NodeUpdates {
		t := &a.next.NodeUpdates[i]
		if a.steps == 0 || t.Wave > a.next.Wave {
			continue // not break: a replacement canary is listed among later waves
		}
		if t.State == fleet.NodeUpdateLeased && a.now.After(t.LeaseExpires) && t.LeaseCount < maxLeases {
			a.grantLease(t)
		}
		if t.State != fleet.NodeUpdateStaged || !a.isEligible(*t) || isFirst && busy || !free.take(a.nodes[t.Node]) {
			continue
		}
		t.State, busy = fleet.NodeUpdateLeased, true
		a.grantLease(t)
		before := a.Observations[t.Node].Total
		if a.kind.MitigatesIncident {
			before = a.Observations[t.Node].Recent // includes the incident that the release should mitigate
		}
		a.next.Baseline = a.next.Baseline.Add(before)
	}
}

// slots tracks how many more nodes per region may be unavailable.
type slots struct {
	free map[fleet.RegionName]int
	// out marks the nodes that are already counted as unavailable.
	out map[fleet.NodeID]bool
	// unlimited is set if an update takes no node out of service.
	unlimited bool
}

// take reserves a slot for n and reports whether n may update. A node that is already unavailable needs no new slot,
// but it must wait while its region is over the limit.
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

func (a *planner) slots() slots {
	s := slots{free: map[fleet.RegionName]int{}, out: map[fleet.NodeID]bool{}, unlimited: a.kind.UsesManifest()}
	for _, t := range a.next.NodeUpdates {
		s.out[t.Node] = t.HoldsSlot()
	}
	size := map[fleet.RegionName]int{}
	for _, n := range a.nodes {
		if n.Spec.Cordoned && !s.out[n.ID] {
			continue // taken out of service by an operator
		}
		size[n.Spec.Region]++
		h := n.Observed.Supervisor
		if s.out[n.ID] || n.Observed.State != fleet.NodeUp || !n.Observed.Serving ||
			h != nil && (h.State == fleet.SupervisorSwitching || h.State == fleet.SupervisorProbation) {
			s.out[n.ID] = true
			s.free[n.Spec.Region]--
		}
	}
	for region, n := range size {
		s.free[region] += MaxUnavailable(a.next.Policy, n)
	}
	return s
}

// rollbackSlots returns how many more nodes per region may start a rollback. Only nodes that the rollback puts at risk
// use a slot, so that unrelated outages cannot keep a bad release in place. Every region has at least one slot.
func (a *planner) rollbackSlots() slots {
	s, size := slots{free: map[fleet.RegionName]int{}, unlimited: a.kind.UsesManifest()}, map[fleet.RegionName]int{}
	for _, n := range a.nodes {
		size[n.Spec.Region]++
	}
	for region, n := range size {
		s.free[region] = max(1, MaxUnavailable(a.next.Policy, n))
	}
	for _, t := range a.next.NodeUpdates {
		if n, ok := a.nodes[t.Node]; ok && t.HoldsSlot() && isAtRisk(t, n) {
			s.free[n.Spec.Region]--
		}
	}
	return s
}

// isAtRisk reports whether the rollback may take a node that holds a slot out of service.
func isAtRisk(t fleet.NodeUpdate, n fleet.Node) bool {
	switch {
	case !t.Rollback: // it rolls back within the slot that it holds
		return isServing(n)
	case t.State == fleet.NodeUpdateLost: // a lost node that still serves has only missed reports
		return hasStarted(t, n) && !isServing(n)
	}
	return hasStarted(t, n) || isServing(n)
}

// takeForRollback is like take, but a node that is not serving needs no slot.
func (s slots) takeForRollback(n fleet.Node) bool { return !isServing(n) || s.take(n) }

// isServing reports whether a node receives and serves client traffic.
func isServing(n fleet.Node) bool {
	return n.Observed.State == fleet.NodeUp && n.Observed.Serving && !n.Spec.Cordoned
}

// MaxUnavailable returns how many of a region's n nodes may be unavailable at once.
func MaxUnavailable(p fleet.RolloutPolicy, n int) int {
	if n == 1 && !p.AllowOutage {
		return 0
	}
	return min(cmp.Or(p.MaxUnavailable, max(1, n/10)), max(1, n/3))
}

// cancelUnstarted resets the updates of nodes that have only staged the release or never used their lease.
func (a *planner) cancelUnstarted() {
	for i := range a.next.NodeUpdates {
		t := &a.next.NodeUpdates[i]
		unused := t.State == fleet.NodeUpdateAssigned ||
			t.State == fleet.NodeUpdateStaged || t.State == fleet.NodeUpdateLeased && !t.Rollback &&
			a.now.After(t.LeaseExpires.Add(leaseGrace)) && !hasStarted(*t, a.nodes[t.Node])
		if unused && a.steps > 0 {
			t.State = fleet.NodeUpdateWaiting
			a.steps--
		}
	}
}

// startRollback starts to roll back the updated nodes. Nodes that hold a slot keep it for the rollback.
func (a *planner) startRollback() {
	a.transition(fleet.NodeRolloutRollingBack, a.next.Cause, a.next.Detail)
	if a.Stable.Version != "" && a.Stable.Version != a.next.To.Version {
		target := a.Stable
		a.next.RollbackTo = &target
	}
	a.next.BakeUntil, a.next.ClearSince = time.Time{}, time.Time{}
}

// stepRollback grants rollback slots, most recently updated node first, until all nodes are rolled back or none can
// proceed.
func (a *planner) stepRollback() {
	a.cancelUnstarted()
	var updated []int
	moving, failed, last := false, 0, later(a.next.Since, a.LeaderSince)
	for i, t := range a.next.NodeUpdates {
		if a.isRemoved(t) {
			continue
		}
		if t.MayRunRelease() {
			updated = append(updated, i)
		}
		if t.Rollback {
			last = later(last, t.Since)
			moving = moving || t.HoldsSlot() && t.State != fleet.NodeUpdateLost
			if t.State != fleet.NodeUpdateCommitted && !t.HoldsSlot() {
				failed++
			}
		}
	}
	lost := slices.ContainsFunc(a.next.NodeUpdates, func(t fleet.NodeUpdate) bool {
		return t.Rollback && t.State == fleet.NodeUpdateLost
	})
	switch {
	case len(updated) > 0 && a.next.RollbackTo == nil:
		a.transition(fleet.NodeRolloutStuck, fleet.CauseNoRollbackTarget, "there is no other stable release to roll back to")
	case a.grantRollbackLeases(updated) || moving:
	case (len(updated) > 0 || lost) && a.now.Sub(last) < time.Duration(a.next.Policy.HoldTimeout)*time.Second:
	case len(updated) > 0 || lost || failed > 0:
		a.transition(fleet.NodeRolloutStuck, fleet.CauseRollbackIncomplete,
			"not every node rolled back to "+a.next.RollbackTo.String())
	default:
		a.transition(fleet.NodeRolloutRolledBack, a.next.Cause, a.next.Detail)
	}
}

// grantRollbackLeases renews expired rollback leases and grants new ones to the updates indexed by updated. It reports
// whether it granted any.
func (a *planner) grantRollbackLeases(updated []int) bool {
	slices.SortStableFunc(updated, func(i, j int) int {
		return a.next.NodeUpdates[j].Since.Compare(a.next.NodeUpdates[i].Since)
	})
	free, leased := a.rollbackSlots(), false
	for i := range a.next.NodeUpdates {
		if t := &a.next.NodeUpdates[i]; t.Rollback && t.State == fleet.NodeUpdateLeased &&
			a.now.After(t.LeaseExpires) && t.LeaseCount < maxLeases && a.steps > 0 {
			a.grantLease(t)
			leased = true
		}
	}
	for _, i := range updated {
		t := &a.next.NodeUpdates[i]
		if a.steps > 0 && (t.HoldsSlot() || free.takeForRollback(a.nodes[t.Node])) {
			t.State, t.Rollback, t.LeaseCount, t.Reason, leased = fleet.NodeUpdateLeased, true, 0, "", true
			a.grantLease(t)
		}
	}
	return leased
}

// stateFromManifest derives a node update's state and reason from the node's acknowledgment of the group's manifest.
func (a *planner) stateFromManifest(t fleet.NodeUpdate, n fleet.Node) (fleet.NodeUpdateState, string) {
	h, _ := n.Observed.Manifest(a.kind.manifest)
	switch {
	case t.State == fleet.NodeUpdateAssigned:
		return fleet.NodeUpdateStaged, ""
	case !t.HoldsSlot():
	case h.Root == a.Root && h.Reason != "":
		return fleet.NodeUpdateReverted, h.Reason
	case h.Root == a.Root:
		return fleet.NodeUpdateCommitted, ""
	case a.isOverdue(t, n):
		return fleet.NodeUpdateLost, "it did not acknowledge the group's manifest in time"
	}
	return t.State, t.Reason
}
