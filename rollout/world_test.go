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

// world is a rollout, and hosts that follow their assignments when they are told to go on.
type world struct {
	now, led time.Time
	// heard is when any node was heard of last.
	heard   time.Time
	index   uint64
	rollout fleet.NodeRollout
	group   fleet.Group
	nodes   []fleet.Node
	// orders are the nodes' last assignments, runs what they run.
	orders  map[fleet.NodeID]fleet.Assignment
	runs    map[fleet.NodeID]string
	freezes []fleet.Freeze
	stable  fleet.ListedRelease
	listed  fleet.Digest
	// taken and usual are what every worker of the release, and every other, did.
	taken, usual fleet.HealthMetrics
	// recent is what every worker did in the last minutes.
	recent  fleet.HealthMetrics
	silent  bool
	crashed map[fleet.NodeID]bool
	// broken is the first invariant that did not hold.
	broken error
}

var (
	newRelease = fleet.ListedRelease{Version: "1.1.0", Digest: fleet.DigestOf([]byte("1.1.0"))}
	oldRelease = fleet.ListedRelease{Version: "1.0.0", Digest: fleet.DigestOf([]byte("1.0.0"))}
	healthy    = fleet.HealthMetrics{Requests: 10_000, Errors: 10, Blocked: 500, CPU: 10, Memory: 200 << 20, Goroutines: 500, Latency: []uint64{0, 0, 0, 9_900, 100}}
)

func newWorld(policy fleet.RolloutPolicy, regions ...int) *world {
	w := &world{
		now: noon, led: noon, index: 100, group: fleet.Group{Name: "default", Spec: fleet.GroupSpec{Form: fleet.SecurityEdge}},
		orders: map[fleet.NodeID]fleet.Assignment{}, runs: map[fleet.NodeID]string{}, crashed: map[fleet.NodeID]bool{},
		stable: oldRelease, listed: newRelease.Digest, taken: healthy, usual: healthy,
	}
	for r, size := range regions {
		for range size {
			id := fleet.NodeID(fmt.Sprintf("n%d", len(w.nodes)+1))
			w.nodes = append(w.nodes, fleet.Node{
				ID: id, Spec: fleet.NodeSpec{Group: "default", Region: fleet.RegionName(fmt.Sprintf("r%d", r+1))},
				Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true, Supervisor: &fleet.SupervisorReport{Platform: "linux/amd64", Release: oldRelease.Version}},
			})
			w.runs[id] = oldRelease.Version
		}
	}
	w.rollout = fleet.NodeRollout{ID: "ro1", Group: "default", To: newRelease, Policy: policy, RolloutProgress: fleet.RolloutProgress{State: fleet.NodeRolloutDraft, Since: noon}}
	return w
}

func (w *world) request() rollout.Request {
	q := rollout.Request{Group: w.group, Nodes: w.nodes, Policy: w.rollout.Policy, Seed: "seed", Release: fleet.NodeRelease{Version: newRelease.Version, UpgradesFrom: []string{"1.0.*"}, Binaries: map[string]fleet.Binaries{"linux/amd64": {}}}}
	if w.rollout.To.Kind == fleet.ReleaseHostPatch {
		q.Patch = &fleet.PatchPlan{Name: w.rollout.To.Version, OS: "debian 12"}
	}
	return q
}

// patches has the nodes get a patch plan.
func (w *world) patches() {
	w.rollout.To = fleet.ListedRelease{Kind: fleet.ReleaseHostPatch, Version: "july", Digest: newRelease.Digest}
	w.stable = fleet.ListedRelease{}
	for _, n := range w.nodes {
		n.Observed.Supervisor.System.OS = "debian 12"
	}
}

func (w *world) plan() rollout.Plan {
	p := w.request().Plan()
	w.rollout.Updates, w.rollout.Policy.Waves = p.Turns, p.Waves
	return p
}

func (w *world) snapshot() rollout.Snapshot {
	s := rollout.Snapshot{Rollout: w.rollout, Group: w.group, Nodes: w.nodes, Freezes: w.freezes, Listed: w.listed, Stable: w.stable, Led: w.led, Seen: map[fleet.NodeID]rollout.Sight{}}
	for _, n := range w.nodes {
		if !w.silent && n.Observed.State == fleet.NodeUp {
			w.heard = w.now
		}
		v := w.usual
		if w.runs[n.ID] == newRelease.Version {
			v = w.taken
		}
		s.Seen[n.ID] = rollout.Sight{Heard: w.heard, Vitals: v, Lately: v, Recent: w.recent, Restarted: w.crashed[n.ID]}
	}
	return s
}

// settle advances the rollout until nothing more becomes of it, and tells what did.
func (w *world) settle() (told []string) {
	for range 10_000 {
		c, changed := w.snapshot().Advance(w.now)
		if !changed {
			return told
		}
		told = append(told, w.apply(c)...)
		if w.broken != nil {
			return told
		}
	}
	w.broken = fmt.Errorf("the rollout does not settle")
	return told
}

// do is an act of people; false if the state does not allow it.
func (w *world) do(act rollout.Act, waves int) ([]string, error) {
	c, err := w.snapshot().Do(act, waves, "because", w.now)
	if err != nil {
		return nil, err
	}
	return w.apply(c), nil
}

func (w *world) apply(c fleet.RolloutChange) (told []string) {
	w.index++
	before := w.rollout
	next, orders, err := w.rollout.Apply(c, w.now, fleet.Version{Incarnation: 1, Generation: w.index})
	if err != nil {
		w.broken = err
		return nil
	}
	w.rollout = next
	for _, o := range orders {
		if err := o.Validate(); err != nil {
			w.broken = err
		}
		w.orders[o.Node] = o
	}
	w.check(before, orders)
	if before.Stage() != next.Stage() || before.Cause != next.Cause || before.Wave != next.Wave {
		line := before.Stage() + " → " + next.Stage()
		if next.Cause != "" {
			line += fmt.Sprintf(" (%s: %s)", next.Cause, next.Detail)
		}
		told = append(told, line)
	}
	for i, t := range next.Updates {
		if old := before.Updates[i]; old.State != t.State || old.RollingBack != t.RollingBack {
			line := fmt.Sprintf("  %s %s → %s", t.Node, old.State, t.State)
			if t.RollingBack {
				line += " (back)"
			}
			told = append(told, line)
		}
	}
	return told
}

// check looks at the invariants after a change.
func (w *world) check(before fleet.NodeRollout, orders []fleet.Assignment) {
	broken := func(format string, args ...any) {
		if w.broken == nil {
			w.broken = fmt.Errorf(format, args...)
		}
	}
	size, out := map[fleet.RegionName]int{}, map[fleet.RegionName]int{}
	region := map[fleet.NodeID]fleet.RegionName{}
	for _, n := range w.nodes {
		size[n.Spec.Region]++
		region[n.ID] = n.Spec.Region
	}
	back, told := map[fleet.RegionName]int{}, map[fleet.RegionName]bool{}
	for i, t := range w.rollout.Updates {
		n := w.node(t.Node)
		serves, began, r := n.Observed.State == fleet.NodeUp && n.Observed.Serving, n.Observed.Supervisor.Assignment == t.Assignment, region[t.Node]
		switch old := before.Updates[i]; {
		case !t.HoldsSlot():
		case !t.RollingBack:
			out[r]++
		case t.State == fleet.NodeUpdateLost && began && !serves, t.State != fleet.NodeUpdateLost && (began || serves):
			back[r]++
			told[r] = told[r] || serves && (!old.HoldsSlot() || old.State == fleet.NodeUpdateLost)
		}
	}
	for r := range size {
		most := rollout.MaxOut(w.rollout.Policy, size[r])
		if out[r] > most {
			broken("%d nodes of region %s hold slots, and %d may", out[r], r, most)
		}
		// Who was down before it was told to go back is not down by our hand.
		if told[r] && back[r] > max(1, most) {
			broken("a node of region %s that serves goes back as one of %d, and %d may", r, back[r], max(1, most))
		}
	}
	for i, t := range w.rollout.Updates {
		began := t.HoldsSlot() && !t.RollingBack && !before.Updates[i].HoldsSlot()
		if began && t.Wave > w.rollout.Wave {
			broken("node %s of wave %d switches in wave %d", t.Node, t.Wave, w.rollout.Wave)
		}
		for wave := range t.Wave {
			passed := slices.ContainsFunc(w.rollout.Verdicts, func(v fleet.Verdict) bool { return v.Wave == wave && v.Result == fleet.Pass })
			if began && !passed && w.rollout.Promoted <= wave {
				broken("node %s switches before the gate of wave %d", t.Node, wave)
			}
		}
		if w.runs[t.Node] == newRelease.Version && !t.MayRunRelease() && !t.RollingBack && t.State != fleet.NodeUpdateReverted {
			broken("node %s runs the release, and is %s", t.Node, t.State)
		}
		if w.rollout.State == fleet.NodeRolloutRolledBack && w.runs[t.Node] == newRelease.Version {
			broken("the rollout is rolled back, and node %s runs its release", t.Node)
		}
	}
	for _, o := range orders {
		if (before.State.IsTerminal() || w.rollout.State == fleet.NodeRolloutCancelled) && w.rollout.State.IsTerminal() && o.Step != fleet.StepCancel {
			broken("the rollout is %s, and node %s is to %s", w.rollout.State, o.Node, o.Step)
		}
		if w.rollout.State == fleet.NodeRolloutRollingBack && o.Step == fleet.StepSwitch && o.Release != w.stable.Version {
			broken("the rollout rolls back, and node %s is to run %s", o.Node, o.Release)
		}
	}
}

// host has a host go on with its assignment: by one state, or to its end with fail.
func (w *world) host(id fleet.NodeID, fail bool) bool {
	n := w.node(id)
	o, ok := w.orders[id]
	if ok && o.Kind == fleet.ReleaseHostPatch {
		return w.patch(n, o, fail)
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
		h.State, h.Reason = fleet.SupervisorRejected, "it does not load"
	case o.Step == fleet.StepStage && fresh:
		h.State = fleet.SupervisorStaged
	case o.Step != fleet.StepSwitch:
		return false
	case fresh && w.now.After(o.Expires):
		return false
	case fresh && w.runs[id] == o.Release && !fail: // it was told so before, and goes on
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
		h.State, h.Reason, w.runs[id], h.Release = fleet.SupervisorReverted, "it crashes", oldRelease.Version, oldRelease.Version
	case h.State == fleet.SupervisorProbation:
		h.State, h.Release = fleet.SupervisorCommitted, o.Release
	default:
		return false
	}
	h.Assignment = o.Version
	n.Observed.Supervisor = &h
	return true
}

// patch has a host go on with a patch plan: it is away while it reboots.
func (w *world) patch(n *fleet.Node, o fleet.Assignment, fail bool) bool {
	h, up := *n.Observed.Supervisor, n.Observed.State == fleet.NodeUp
	fresh := h.Assignment != o.Version
	switch {
	case fresh && !up, o.Step == fleet.StepSwitch && fresh && w.now.After(o.Expires):
		return false
	case o.Step == fleet.StepCancel && fresh:
		h.State = ""
	case o.Step == fleet.StepStage && fresh && fail:
		h.State, h.Reason = fleet.SupervisorRejected, "nobody signed the plan"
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

func (w *world) node(id fleet.NodeID) *fleet.Node {
	i := slices.IndexFunc(w.nodes, func(n fleet.Node) bool { return n.ID == id })
	return &w.nodes[i]
}

// clone is a world of its own.
func (w *world) clone() *world {
	c := *w
	c.nodes = slices.Clone(w.nodes)
	c.orders, c.runs, c.crashed = maps.Clone(w.orders), maps.Clone(w.runs), maps.Clone(w.crashed)
	return &c
}

// key is the same for worlds that go on the same way: times count by how far they are from now, in steps and up to a bound.
func (w *world) key(step time.Duration) string {
	ago := func(t time.Time) int {
		if t.IsZero() {
			return 99
		}
		return max(-4, min(3, int(t.Sub(w.now)/step)))
	}
	type turn struct {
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
	var turns []turn
	for _, t := range w.rollout.Updates {
		n, o := w.node(t.Node), w.orders[t.Node]
		k := turn{t.Wave, t.State, t.RollingBack, 0, 0, t.LeaseCount, n.Observed.Supervisor.State, n.Observed.Supervisor.Assignment == o.Version, n.Observed.State, n.Observed.Serving, w.runs[t.Node], o.Step, o.Release}
		if t.HoldsSlot() {
			k.Since, k.Lease = ago(t.Since), ago(t.LeaseExpires)
		}
		turns = append(turns, k)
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
	b, err := json.Marshal([]any{turns, r.State, r.Cause, r.Wave, since, ago(r.BakeUntil), ago(r.ClearSince), ago(r.StalledSince), r.Promoted, r.Epoch, passed, w.taken.Errors, w.silent, len(w.freezes), w.crashed, r.Baseline.Requests > 0})
	if err != nil {
		panic(err)
	}
	return string(b)
}
