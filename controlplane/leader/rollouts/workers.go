package rollouts

import (
	"maps"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// workerTracker holds the health metrics that the nodes' workers have reported.
type workerTracker struct {
	mu     sync.Mutex
	byNode map[fleet.NodeID]worker
	waves  map[fleet.RolloutID]wave
}

// worker is the tracked state of a node's worker.
type worker struct {
	at                       time.Time
	boot, instance, software string
	// first holds the totals when the worker was first seen, or zero if its start was observed. last holds the latest
	// totals.
	first, last fleet.HealthMetrics
	// samples holds the two latest snapshots of the totals, which are taken every recentWindow. Recent metrics are
	// measured from the older snapshot.
	samples [2]metricsSample
	// committed is the assignment whose release the node has committed. restarted is set if the worker restarted
	// afterward.
	committed fleet.Version
	restarted bool
}

// metricsSample is a snapshot of a worker's totals.
type metricsSample struct {
	at     time.Time
	totals fleet.HealthMetrics
}

// recentWindow is the interval between samples. Recent metrics cover one to two such windows.
const recentWindow = 2 * time.Minute

// wave holds the workers' totals from when the first node of a wave was assigned to switch.
type wave struct {
	number int
	start  map[fleet.NodeID]worker
	// adopters holds the workers that were assigned the rollout's managed rules or kill switches in this wave or
	// earlier.
	adopters map[fleet.NodeID]adopter
}

// adopter is a worker that switches content without a restart. Its metrics before the acknowledgment, which include
// compiling the rules, are excluded.
type adopter struct {
	worker
	committed bool
}

func (w *workerTracker) record(r fleet.Report, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before, known := w.byNode[r.Node]
	next := worker{
		at: now, boot: r.Boot, instance: r.Instance, software: r.Software, first: before.first, last: before.last,
		samples: before.samples, committed: before.committed, restarted: before.restarted,
	}
	if r.HealthMetrics != nil {
		next.last = *r.HealthMetrics
		if !known {
			next.first = next.last
		}
	}
	newBoot := known && before.boot != r.Boot
	if newBoot {
		next.first = fleet.HealthMetrics{}
		if r.HealthMetrics == nil {
			next.last = fleet.HealthMetrics{}
		}
	}
	if !known || newBoot {
		next.samples = [2]metricsSample{{now, next.first}, {now, next.first}}
	} else if now.Sub(next.samples[1].at) >= recentWindow {
		next.samples = [2]metricsSample{next.samples[1], {now, next.last}}
	}
	if h := r.Supervisor; h != nil {
		if h.Assignment != next.committed {
			next.committed, next.restarted = fleet.Version{}, false
		}
		if h.State == fleet.SupervisorCommitted {
			// A new supervisor instance indicates a reboot, which is not the worker's fault.
			next.restarted = next.restarted || newBoot && next.committed == h.Assignment && before.instance == r.Instance
			next.committed = h.Assignment
		}
	}
	if w.byNode == nil {
		w.byNode = map[fleet.NodeID]worker{}
	}
	w.byNode[r.Node] = next
}

// trackWave records the workers' totals when the first node of a wave is assigned to switch.
func (w *workerTracker) trackWave(r fleet.NodeRollout) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.currentWave(r)
}

// currentWave updates and returns the latest wave of r in which a node was assigned to switch. It reports false if
// there is none.
func (w *workerTracker) currentWave(r fleet.NodeRollout) (at wave, known bool) {
	started := false
	for _, t := range r.NodeUpdates {
		started = started || t.Wave == r.Wave && t.MayRunRelease()
	}
	if !started && r.Wave == 0 || r.State.IsTerminal() {
		delete(w.waves, r.ID)
		return at, false
	}
	if at, known = w.waves[r.ID]; started && (!known || at.number != r.Wave) {
		at.number, at.start = r.Wave, maps.Clone(w.byNode)
	}
	if rollout.PolicyFor(r.To.Kind).UsesManifest() {
		at.adopters = w.adopters(r, at.adopters)
	}
	if w.waves == nil {
		w.waves = map[fleet.RolloutID]wave{}
	}
	w.waves[r.ID] = at
	return at, at.start != nil
}

// adopters returns the workers that should now run the managed rules or kill switches of r, given those of the previous
// pass.
func (w *workerTracker) adopters(r fleet.NodeRollout, before map[fleet.NodeID]adopter) map[fleet.NodeID]adopter {
	adopters := make(map[fleet.NodeID]adopter, len(before))
	for _, t := range r.NodeUpdates {
		h, reported := w.byNode[t.Node]
		if !reported || !t.MayRunRelease() {
			continue
		}
		k, known := before[t.Node]
		// A reboot or upgrade is not the fault of the new content. Before a kill switch is applied, workers may crash
		// because of the feature that it disables.
		early := rollout.PolicyFor(r.To.Kind).MitigatesIncident && !k.committed
		if !known || k.instance != h.instance || k.software != h.software || early {
			k = adopter{worker: h}
		}
		if !k.committed {
			k.last, k.committed = h.last, t.State == fleet.NodeUpdateCommitted
		}
		adopters[t.Node] = k
	}
	return adopters
}

// observations returns the evidence about each node for a rollout.
func (w *workerTracker) observations(r fleet.NodeRollout, nodes []fleet.Node) map[fleet.NodeID]rollout.Observation {
	w.mu.Lock()
	defer w.mu.Unlock()
	at, known := w.currentWave(r)
	out := make(map[fleet.NodeID]rollout.Observation, len(nodes))
	for _, n := range nodes {
		h := w.byNode[n.ID]
		s := rollout.Observation{
			LastReport: h.at, Restarted: h.restarted, Total: h.last.Sub(h.first), Recent: h.last.Sub(h.samples[0].totals),
		}
		if s.SinceWave = s.Total; known && at.start[n.ID].boot == h.boot {
			s.SinceWave = h.last.Sub(at.start[n.ID].last)
		}
		if k, ok := at.adopters[n.ID]; ok {
			s.Total, s.Restarted = h.last.Sub(k.last), h.boot != k.boot
			if s.Total.Requests < s.SinceWave.Requests { // it switched after the wave began
				s.SinceWave = s.Total
			}
		}
		out[n.ID] = s
	}
	return out
}
