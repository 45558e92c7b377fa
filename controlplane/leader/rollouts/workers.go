package rollouts

import (
	"maps"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// workers is what was heard of the nodes' workers.
type workers struct {
	mu    sync.Mutex
	heard map[fleet.NodeID]worker
	waves map[fleet.RolloutID]wave
}

// worker is one worker.
type worker struct {
	at                       time.Time
	boot, instance, software string
	// first is what it had done when it was first heard of; nothing, if the worker before it was known. Last is what it says now.
	first, last fleet.HealthMetrics
	// marks are what it had done at two times, at least recent apart; the last minutes are those since the first.
	marks [2]mark
	// kept is the assignment whose release it is known to have kept, restarted whether it ended after that.
	kept      fleet.Version
	restarted bool
}

// mark is what a worker had done at a time.
type mark struct {
	at   time.Time
	done fleet.HealthMetrics
}

// recent is the least time that counts as the last minutes, once a worker runs for so long; twice that is the most.
const recent = 2 * time.Minute

// wave is what the workers had done when the first node of a wave was told to switch.
type wave struct {
	number int
	start  map[fleet.NodeID]worker
	// takers are the workers that were told to take the rollout's managed rules, in this wave or before.
	takers map[fleet.NodeID]taker
}

// taker is a worker that goes on with other managed rules. What it did until it acknowledged them, such as compiling them, says nothing of them.
type taker struct {
	worker
	committed bool
}

func (w *workers) hear(r fleet.Report, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	before, known := w.heard[r.Node]
	next := worker{at: now, boot: r.Boot, instance: r.Instance, software: r.Software, first: before.first, last: before.last, marks: before.marks, kept: before.kept, restarted: before.restarted}
	if r.HealthMetrics != nil {
		next.last = *r.HealthMetrics
		if !known {
			next.first = next.last
		}
	}
	other := known && before.boot != r.Boot
	if other {
		next.first = fleet.HealthMetrics{}
		if r.HealthMetrics == nil {
			next.last = fleet.HealthMetrics{}
		}
	}
	if !known || other {
		next.marks = [2]mark{{now, next.first}, {now, next.first}}
	} else if now.Sub(next.marks[1].at) >= recent {
		next.marks = [2]mark{next.marks[1], {now, next.last}}
	}
	if h := r.Supervisor; h != nil {
		if h.Assignment != next.kept {
			next.kept, next.restarted = fleet.Version{}, false
		}
		if h.State == fleet.SupervisorCommitted {
			// Another supervisor is another start of the machine, which is not the worker's fault.
			next.restarted = next.restarted || other && next.kept == h.Assignment && before.instance == r.Instance
			next.kept = h.Assignment
		}
	}
	if w.heard == nil {
		w.heard = map[fleet.NodeID]worker{}
	}
	w.heard[r.Node] = next
}

// follow notes what the workers have done when the first node of a wave is told to switch.
func (w *workers) follow(r fleet.NodeRollout) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.wave(r)
}

// wave is the last one of a rollout in which a node was told to switch, if any was.
func (w *workers) wave(r fleet.NodeRollout) (at wave, known bool) {
	begun := false
	for _, t := range r.NodeUpdates {
		begun = begun || t.Wave == r.Wave && t.MayRunRelease()
	}
	if !begun && r.Wave == 0 || r.State.IsTerminal() {
		delete(w.waves, r.ID)
		return at, false
	}
	if at, known = w.waves[r.ID]; begun && (!known || at.number != r.Wave) {
		at.number, at.start = r.Wave, maps.Clone(w.heard)
	}
	if r.To.Kind.ManifestKind() != "" {
		at.takers = w.takers(r, at.takers)
	}
	if w.waves == nil {
		w.waves = map[fleet.RolloutID]wave{}
	}
	w.waves[r.ID] = at
	return at, at.start != nil
}

// takers are the workers that are to run the managed rules or kill switches of r now; before are those of the last look.
func (w *workers) takers(r fleet.NodeRollout, before map[fleet.NodeID]taker) map[fleet.NodeID]taker {
	takers := make(map[fleet.NodeID]taker, len(before))
	for _, t := range r.NodeUpdates {
		h, heard := w.heard[t.Node]
		if !heard || !t.MayRunRelease() {
			continue
		}
		k, known := before[t.Node]
		// Another start of the machine, or an upgrade, is not their fault. And until a kill switch is there, workers may end by what it turns off.
		early := r.To.Kind == fleet.ReleaseKillSwitch && !k.committed
		if !known || k.instance != h.instance || k.software != h.software || early {
			k = taker{worker: h}
		}
		if !k.committed {
			k.last, k.committed = h.last, t.State == fleet.NodeUpdateCommitted
		}
		takers[t.Node] = k
	}
	return takers
}

// seen is what is known of nodes for a rollout.
func (w *workers) seen(r fleet.NodeRollout, nodes []fleet.Node) map[fleet.NodeID]rollout.Observation {
	w.mu.Lock()
	defer w.mu.Unlock()
	at, known := w.wave(r)
	out := make(map[fleet.NodeID]rollout.Observation, len(nodes))
	for _, n := range nodes {
		h := w.heard[n.ID]
		s := rollout.Observation{LastReport: h.at, Restarted: h.restarted, Total: h.last.Sub(h.first), Recent: h.last.Sub(h.marks[0].done)}
		if s.SinceWave = s.Total; known && at.start[n.ID].boot == h.boot {
			s.SinceWave = h.last.Sub(at.start[n.ID].last)
		}
		if k, ok := at.takers[n.ID]; ok {
			s.Total, s.Restarted = h.last.Sub(k.last), h.boot != k.boot
			if s.Total.Requests < s.SinceWave.Requests { // it took them later
				s.SinceWave = s.Total
			}
		}
		out[n.ID] = s
	}
	return out
}
