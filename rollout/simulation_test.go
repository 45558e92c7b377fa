package rollout_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// simulation is a rollout with simulated nodes that follow their assignments one step at a time.
type simulation struct {
	now, leaderSince time.Time
	// lastReport is the time of the latest report from any node.
	lastReport time.Time
	index      uint64
	rollout    fleet.NodeRollout
	group      fleet.Group
	nodes      []fleet.Node
	// assignments holds each node's latest assignment, and runs the release that it runs.
	assignments map[fleet.NodeID]fleet.Assignment
	runs        map[fleet.NodeID]string
	freezes     []fleet.Freeze
	stable      fleet.ListedRelease
	listed      fleet.Digest
	// updated and baseline are the metrics of workers with and without the release.
	updated, baseline fleet.HealthMetrics
	// recent are the metrics of every worker over the last few minutes.
	recent      fleet.HealthMetrics
	unreachable bool
	crashed     map[fleet.NodeID]bool
	// violation is the first violated invariant.
	violation error
}

var (
	newRelease = fleet.ListedRelease{Version: "1.1.0", Digest: fleet.DigestOf([]byte("1.1.0"))}
	oldRelease = fleet.ListedRelease{Version: "1.0.0", Digest: fleet.DigestOf([]byte("1.0.0"))}
	healthy    = fleet.HealthMetrics{
		Requests: 10_000, Errors: 10, Blocked: 500, CPU: 10, Memory: 200 << 20, Goroutines: 500,
		Latency: []uint64{0, 0, 0, 9_900, 100},
	}
)

func newSimulation(policy fleet.RolloutPolicy, regions ...int) *simulation {
	w := &simulation{
		now: noon, leaderSince: noon, index: 100,
		group:       fleet.Group{Name: "default", Spec: fleet.GroupSpec{Form: fleet.SecurityEdge}},
		assignments: map[fleet.NodeID]fleet.Assignment{}, runs: map[fleet.NodeID]string{}, crashed: map[fleet.NodeID]bool{},
		stable: oldRelease, listed: newRelease.Digest, updated: healthy, baseline: healthy,
	}
	for r, size := range regions {
		for range size {
			id := fleet.NodeID(fmt.Sprintf("n%d", len(w.nodes)+1))
			w.nodes = append(w.nodes, fleet.Node{
				ID: id, Spec: fleet.NodeSpec{Group: "default", Region: fleet.RegionName(fmt.Sprintf("r%d", r+1))},
				Observed: fleet.NodeObserved{
					State: fleet.NodeUp, Serving: true,
					Supervisor: &fleet.SupervisorReport{Platform: "linux/amd64", Release: oldRelease.Version},
				},
			})
			w.runs[id] = oldRelease.Version
		}
	}
	w.rollout = fleet.NodeRollout{
		ID: "ro1", Group: "default", To: newRelease, Policy: policy,
		RolloutProgress: fleet.RolloutProgress{State: fleet.NodeRolloutDraft, Since: noon},
	}
	return w
}

func (w *simulation) request() rollout.Request {
	q := rollout.Request{
		Group: w.group, Nodes: w.nodes, Policy: w.rollout.Policy,
		Seed: "seed", Release: fleet.NodeRelease{
			Version: newRelease.Version, UpgradesFrom: []string{"1.0.*"},
			Binaries: map[string]fleet.Binaries{"linux/amd64": {}},
		},
	}
	if w.rollout.To.Kind == fleet.ReleaseOSPatch {
		q.Patch = &fleet.PatchPlan{Name: w.rollout.To.Version, OS: "debian 12"}
	}
	return q
}

// usePatchPlan makes the rollout deploy a patch plan.
func (w *simulation) usePatchPlan() {
	w.rollout.To = fleet.ListedRelease{Kind: fleet.ReleaseOSPatch, Version: "july", Digest: newRelease.Digest}
	w.stable = fleet.ListedRelease{}
	for _, n := range w.nodes {
		n.Observed.Supervisor.System.OS = "debian 12"
	}
}

func (w *simulation) plan() rollout.Plan {
	p := w.request().Plan()
	w.rollout.NodeUpdates, w.rollout.Policy.Waves = p.NodeUpdates, p.Waves
	return p
}

func (w *simulation) snapshot() rollout.Snapshot {
	s := rollout.Snapshot{
		Rollout: w.rollout, Group: w.group, Nodes: w.nodes, Freezes: w.freezes, Listed: w.listed, Stable: w.stable,
		LeaderSince: w.leaderSince, Observations: map[fleet.NodeID]rollout.Observation{},
	}
	for _, n := range w.nodes {
		if !w.unreachable && n.Observed.State == fleet.NodeUp {
			w.lastReport = w.now
		}
		v := w.baseline
		if w.runs[n.ID] == newRelease.Version {
			v = w.updated
		}
		s.Observations[n.ID] = rollout.Observation{
			LastReport: w.lastReport, Total: v, SinceWave: v, Recent: w.recent, Restarted: w.crashed[n.ID],
		}
	}
	return s
}

// settle advances the rollout until it no longer changes and returns the transitions.
func (w *simulation) settle() (output []string) {
	for range 10_000 {
		c, changed := w.snapshot().Advance(w.now)
		if !changed {
			return output
		}
		output = append(output, w.apply(c)...)
		if w.violation != nil {
			return output
		}
	}
	w.violation = fmt.Errorf("the rollout did not converge")
	return output
}

// do applies an operator action and returns the transitions.
func (w *simulation) do(action rollout.Action, waves int) ([]string, error) {
	c, err := w.snapshot().ApplyAction(action, waves, "because", w.now)
	if err != nil {
		return nil, err
	}
	return w.apply(c), nil
}

func (w *simulation) apply(c fleet.RolloutChange) (output []string) {
	w.index++
	before := w.rollout
	next, assignments, err := w.rollout.Apply(c, w.now, fleet.Version{Incarnation: 1, Generation: w.index})
	if err != nil {
		w.violation = err
		return nil
	}
	w.rollout = next
	for _, o := range assignments {
		if err := o.Validate(); err != nil {
			w.violation = err
		}
		w.assignments[o.Node] = o
	}
	w.checkInvariants(before, assignments)
	if before.Stage() != next.Stage() || before.Cause != next.Cause || before.Wave != next.Wave {
		line := before.Stage() + " → " + next.Stage()
		if next.Cause != "" {
			line += fmt.Sprintf(" (%s: %s)", next.Cause, next.Detail)
		}
		output = append(output, line)
	}
	for i, t := range next.NodeUpdates {
		if old := before.NodeUpdates[i]; old.State != t.State || old.Rollback != t.Rollback {
			line := fmt.Sprintf("  %s %s → %s", t.Node, old.State, t.State)
			if t.Rollback {
				line += " (rollback)"
			}
			output = append(output, line)
		}
	}
	return output
}

// checkInvariants checks the invariants after a change.
func (w *simulation) checkInvariants(before fleet.NodeRollout, assignments []fleet.Assignment) {
	fail := func(format string, args ...any) {
		if w.violation == nil {
			w.violation = fmt.Errorf(format, args...)
		}
	}
	size, out := map[fleet.RegionName]int{}, map[fleet.RegionName]int{}
	region := map[fleet.NodeID]fleet.RegionName{}
	for _, n := range w.nodes {
		size[n.Spec.Region]++
		region[n.ID] = n.Spec.Region
	}
	back, started := map[fleet.RegionName]int{}, map[fleet.RegionName]bool{}
	for i, t := range w.rollout.NodeUpdates {
		n := w.node(t.Node)
		serves, hasStarted, r := n.Observed.State == fleet.NodeUp && n.Observed.Serving,
			n.Observed.Supervisor.Assignment == t.Assignment, region[t.Node]
		switch old := before.NodeUpdates[i]; {
		case !t.HoldsSlot():
		case !t.Rollback:
			out[r]++
		case t.State == fleet.NodeUpdateLost && hasStarted && !serves, t.State != fleet.NodeUpdateLost &&
			(hasStarted || serves):
			back[r]++
			started[r] = started[r] || serves && (!old.HoldsSlot() || old.State == fleet.NodeUpdateLost)
		}
	}
	for r := range size {
		limit := rollout.MaxUnavailable(w.rollout.Policy, size[r])
		if out[r] > limit {
			fail("%d nodes in region %s hold slots, want at most %d", out[r], r, limit)
		}
		// Nodes that were down before their rollback do not count.
		if started[r] && back[r] > max(1, limit) {
			fail("a serving node in region %s rolls back as one of %d, want at most %d", r, back[r], max(1, limit))
		}
	}
	for i, t := range w.rollout.NodeUpdates {
		hasStarted := t.HoldsSlot() && !t.Rollback && !before.NodeUpdates[i].HoldsSlot()
		if hasStarted && t.Wave > w.rollout.Wave {
			fail("node %s of wave %d updates in wave %d", t.Node, t.Wave, w.rollout.Wave)
		}
		for wave := range t.Wave {
			passed := slices.ContainsFunc(w.rollout.Verdicts, func(v fleet.Verdict) bool {
				return v.Wave == wave && v.Result == fleet.Pass
			})
			if hasStarted && !passed && w.rollout.Promoted <= wave {
				fail("node %s updates before the gate of wave %d", t.Node, wave)
			}
		}
		if w.runs[t.Node] == newRelease.Version && !t.MayRunRelease() && !t.Rollback && t.State != fleet.NodeUpdateReverted {
			fail("node %s runs the release in state %s", t.Node, t.State)
		}
		if w.rollout.State == fleet.NodeRolloutRolledBack && w.runs[t.Node] == newRelease.Version {
			fail("node %s still runs the release after the rollback", t.Node)
		}
	}
	for _, o := range assignments {
		if (before.State.IsTerminal() || w.rollout.State == fleet.NodeRolloutCanceled) &&
			w.rollout.State.IsTerminal() && o.Step != fleet.StepCancel {
			fail("rollout is %s, but node %s is assigned %s", w.rollout.State, o.Node, o.Step)
		}
		if w.rollout.State == fleet.NodeRolloutRollingBack && o.Step == fleet.StepSwitch && o.Release != w.stable.Version {
			fail("rollout is rolling back, but node %s is assigned %s", o.Node, o.Release)
		}
	}
}

// stepNode advances a node's assignment by one state, or fails it. It reports whether the node changed.
func (w *simulation) stepNode(id fleet.NodeID, fail bool) bool {
	n := w.node(id)
	o, ok := w.assignments[id]
	if ok && o.Kind == fleet.ReleaseOSPatch {
		return w.stepPatch(n, o, fail)
	}
	if !ok || n.Observed.State != fleet.NodeUp {
		return false
	}
	h := *n.Observed.Supervisor
	fresh := h.Assignment != o.Version
	switch {
	case o.Step == fleet.StepCancel && fresh:
		h.State = ""
	case o.Step == fleet.StepStage && fresh && fail:
		h.State, h.Reason = fleet.SupervisorRejected, "failed to load"
	case o.Step == fleet.StepStage && fresh:
		h.State = fleet.SupervisorStaged
	case o.Step != fleet.StepSwitch:
		return false
	case fresh && w.now.After(o.Expires):
		return false
	case fresh && w.runs[id] == o.Release && !fail: // already runs it from an earlier assignment
		h.State, h.Release = fleet.SupervisorCommitted, o.Release
	case fresh && fail && w.runs[id] == o.Release && h.Release != o.Release:
		h.State, h.Reason, w.runs[id] = fleet.SupervisorReverted, "it crashes", h.Release
	case fresh && fail:
		h.State, h.Reason = fleet.SupervisorRejected, "the disk is full"
	case fresh:
		h.State, w.runs[id] = fleet.SupervisorProbation, o.Release
	case h.State == fleet.SupervisorProbation && fail:
		h.State, h.Reason, w.runs[id] = fleet.SupervisorReverted, "it crashes", h.Release
	case h.State == fleet.SupervisorCommitted && fail && o.Release == newRelease.Version:
		h.State, h.Reason, w.runs[id], h.Release = fleet.SupervisorReverted, "it crashes", oldRelease.Version,
			oldRelease.Version
	case h.State == fleet.SupervisorProbation:
		h.State, h.Release = fleet.SupervisorCommitted, o.Release
	default:
		return false
	}
	h.Assignment = o.Version
	n.Observed.Supervisor = &h
	return true
}

// stepPatch is stepNode for a patch plan. The node is down while it reboots.
func (w *simulation) stepPatch(n *fleet.Node, o fleet.Assignment, fail bool) bool {
	h, up := *n.Observed.Supervisor, n.Observed.State == fleet.NodeUp
	fresh := h.Assignment != o.Version
	switch {
	case fresh && !up, o.Step == fleet.StepSwitch && fresh && w.now.After(o.Expires):
		return false
	case o.Step == fleet.StepCancel && fresh:
		h.State = ""
	case o.Step == fleet.StepStage && fresh && fail:
		h.State, h.Reason = fleet.SupervisorRejected, "the plan is not signed"
	case o.Step == fleet.StepStage && fresh:
		h.State = fleet.SupervisorStaged
	case o.Step == fleet.StepSwitch && fresh:
		h.State = fleet.SupervisorSwitching
	case h.State != fleet.SupervisorSwitching:
		return false
	case fail:
		n.Observed.State, h.State, h.Reason = fleet.NodeUp, fleet.SupervisorFailed, "openssl is not installed"
	case up:
		n.Observed.State = fleet.NodeDown
	default:
		n.Observed.State, h.State, w.runs[n.ID] = fleet.NodeUp, fleet.SupervisorCommitted, newRelease.Version
		h.System.Plans = []string{"june", o.Release}
	}
	h.Assignment = o.Version
	n.Observed.Supervisor = &h
	return true
}

func (w *simulation) node(id fleet.NodeID) *fleet.Node {
	i := slices.IndexFunc(w.nodes, func(n fleet.Node) bool { return n.ID == id })
	return &w.nodes[i]
}

// clone returns an independent copy.
func (w *simulation) clone() *simulation {
	c := *w
	c.nodes = slices.Clone(w.nodes)
	c.assignments, c.runs, c.crashed = maps.Clone(w.assignments), maps.Clone(w.runs), maps.Clone(w.crashed)
	return &c
}

// key returns a string that is equal for equivalent states. Times are made relative to now, rounded to step and
// clamped.
func (w *simulation) key(step time.Duration) string {
	ago := func(t time.Time) int {
		if t.IsZero() {
			return 99
		}
		return max(-4, min(3, int(t.Sub(w.now)/step)))
	}
	type nodeKey struct {
		Wave         int
		State        fleet.NodeUpdateState
		Back         bool
		Since, Lease int
		Leases       int
		Host         fleet.SupervisorState
		Followed     bool
		Node         fleet.NodeState
		Serving      bool
		Runs         string
		Order        fleet.AssignmentStep
		OrderOf      string
	}
	var nodeKeys []nodeKey
	for _, t := range w.rollout.NodeUpdates {
		n, o := w.node(t.Node), w.assignments[t.Node]
		k := nodeKey{
			t.Wave, t.State, t.Rollback, 0, 0, t.LeaseCount, n.Observed.Supervisor.State,
			n.Observed.Supervisor.Assignment == o.Version, n.Observed.State, n.Observed.Serving, w.runs[t.Node],
			o.Step, o.Release,
		}
		if t.HoldsSlot() {
			k.Since, k.Lease = ago(t.Since), ago(t.LeaseExpires)
		}
		nodeKeys = append(nodeKeys, k)
	}
	r := w.rollout
	since := 0
	if r.State == fleet.NodeRolloutFrozen || r.State == fleet.NodeRolloutPaused || r.State == fleet.NodeRolloutRollingBack {
		since = ago(r.Since)
	}
	var passed []string
	for _, v := range r.Verdicts {
		passed = append(passed, fmt.Sprint(v.Wave, v.Result))
	}
	slices.SortFunc(passed, cmp.Compare[string])
	b, err := json.Marshal([]any{
		nodeKeys, r.State, r.Cause, r.Wave, since, ago(r.BakeUntil), ago(r.ClearSince), ago(r.StalledSince), r.Promoted,
		r.Epoch, passed, w.updated.Errors, w.unreachable, len(w.freezes), w.crashed, r.Baseline.Requests > 0,
	})
	if err != nil {
		panic(err)
	}
	return string(b)
}
