package rollout_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// tick is the time that passes in one step: as long as a lease.
const tick = 2 * time.Minute

// shortPolicy has every time of a rollout be one or two ticks.
func shortPolicy() fleet.RolloutPolicy {
	return fleet.RolloutPolicy{Waves: []fleet.WaveSpec{{Nodes: 1, Bake: 120}, {Percent: 100, Bake: 120}}, HoldTimeout: 240, MinRequests: 1000}
}

// event is something that can happen to a world; it reports whether it could.
type event struct {
	name string
	do   func(*world) bool
	// calm: it happens when all is well.
	calm bool
}

// events are all that can happen: what a host does, what befalls a node, time, traffic, and people.
func events(w *world) []event {
	all := []event{
		{"time", func(w *world) bool { w.now = w.now.Add(tick); return true }, true},
		{"bad traffic", func(w *world) bool { bad := w.taken.Errors < 5000; w.taken.Errors = 5000; return bad }, false},
		{"silence", func(w *world) bool { w.silent = !w.silent; return true }, false},
		{"freeze", func(w *world) bool {
			if len(w.freezes) > 0 {
				w.freezes = nil
				return true
			}
			w.freezes = []fleet.Freeze{{ID: "f1", Owner: fleet.Vendor, Reason: "incident", Expires: w.now.Add(1000 * time.Hour)}}
			return true
		}, false},
	}
	for _, n := range w.nodes {
		all = append(all,
			event{"goes on " + string(n.ID), func(w *world) bool { return w.host(n.ID, false) }, true},
			event{"fails " + string(n.ID), func(w *world) bool { return w.host(n.ID, true) }, false},
			event{"down or up " + string(n.ID), func(w *world) bool {
				o := &w.node(n.ID).Observed
				if o.State == fleet.NodeUp {
					o.State = fleet.NodeDown
				} else {
					o.State = fleet.NodeUp
				}
				return true
			}, false},
			event{"serves or not " + string(n.ID), func(w *world) bool {
				o := &w.node(n.ID).Observed
				o.Serving = !o.Serving
				return true
			}, false})
	}
	for _, act := range rollout.Acts {
		all = append(all, event{string(act), func(w *world) bool {
			if w.rollout.Epoch > 1 { // people tire
				return false
			}
			_, err := w.do(act, 1)
			return err == nil
		}, false})
	}
	return all
}

// disturbances is how many things may go wrong, or be done by people, on the way to a state that is visited. One takes seconds, each
// more some minutes.
var disturbances = flag.Int("disturbances", 1, "how many things may go wrong on the way to a state of a rollout")

// Every state that a small fleet can reach with so many disturbances keeps the invariants of world.check.
func TestEveryReachableStateKeepsTheInvariants(t *testing.T) {
	t.Run("two nodes", func(t *testing.T) { explore(t, 2) })
	t.Run("three, which compete for a slot", func(t *testing.T) {
		if testing.Short() {
			t.Skip("explores a large state space")
		}
		explore(t, 3)
	})
}

func explore(t *testing.T, nodes int) {
	t.Helper()
	first := newWorld(shortPolicy(), nodes)
	first.plan()
	first.settle()
	type visit struct {
		*world
		from *visit
		by   string
		// left is how many more disturbances may come.
		left int
	}
	queue, seen := []*visit{{world: first, left: *disturbances}}, map[string]int{first.key(tick): *disturbances}
	states := map[fleet.NodeRolloutState]int{}
	for len(queue) > 0 {
		v := queue[0]
		queue = queue[1:]
		states[v.rollout.State]++
		for _, e := range events(v.world) {
			left := v.left
			if !e.calm {
				left--
			}
			if left < 0 {
				continue
			}
			w := v.clone()
			if !e.do(w) {
				continue
			}
			w.settle()
			next := &visit{world: w, from: v, by: e.name, left: left}
			if w.broken != nil {
				var path []string
				for p := next; p.from != nil; p = p.from {
					path = append([]string{p.by + ": " + p.rollout.Stage()}, path...)
				}
				t.Fatalf("%v after\n%s", w.broken, strings.Join(path, "\n"))
			}
			k := w.key(tick)
			if most, ok := seen[k]; !ok || most < left {
				seen[k] = left
				queue = append(queue, next)
			}
		}
	}
	t.Logf("%d states: %v", len(seen), states)
	for _, s := range []fleet.NodeRolloutState{fleet.NodeRolloutSucceeded, fleet.NodeRolloutRolledBack, fleet.NodeRolloutStuck, fleet.NodeRolloutCancelled, fleet.NodeRolloutFrozen, fleet.NodeRolloutPaused} {
		if states[s] == 0 {
			t.Errorf("no way leads to %s", s)
		}
	}
}

type dice struct{ *rand.Rand } //nolint:forbidigo // seeded: histories are the input here

// Whatever happened to a larger fleet, the invariants hold, and when all is well again the rollout comes to an end.
func TestRandomHistoriesKeepTheInvariantsAndEnd(t *testing.T) {
	for seed := range uint64(300) {
		random := dice{rand.New(rand.NewPCG(seed, 1))} //nolint:forbidigo // seeded
		w := newWorld(shortPolicy(), 1+random.IntN(6), 1+random.IntN(6), 1+random.IntN(6))
		w.rollout.Policy.AllowOutage = true
		w.rollout.Policy.Waves = []fleet.WaveSpec{{Nodes: 1, Bake: 120}, {Percent: 30, Bake: 120}, {Percent: 100, Bake: 120}}
		if seed%2 == 1 {
			w.patches()
		}
		w.plan()
		w.settle()
		all := events(w)
		var path []string
		for range 300 {
			e := all[random.IntN(len(all))]
			if strings.HasPrefix(e.name, "goes on") || random.IntN(4) == 0 { // most of the time hosts do as they are told
				if e.do(w) {
					path = append(path, e.name)
				}
				w.settle()
			}
			if w.broken != nil {
				t.Fatalf("seed %d: %v after %s", seed, w.broken, strings.Join(path, ", "))
			}
		}
		if err := w.heal(); err != nil {
			t.Fatalf("seed %d: %v after %s", seed, err, strings.Join(path, ", "))
		}
	}
}

// heal makes all well, and lets time go by until the rollout ended.
func (w *world) heal() error {
	w.silent, w.freezes = false, nil
	for i := range w.nodes {
		w.nodes[i].Observed.State, w.nodes[i].Observed.Serving = fleet.NodeUp, true
	}
	if w.rollout.State == fleet.NodeRolloutPaused {
		if _, err := w.do(rollout.ActResume, 0); err != nil {
			return err
		}
	}
	for range 200 {
		for _, n := range w.nodes {
			w.host(n.ID, false)
		}
		w.settle()
		if w.broken != nil || w.rollout.State.IsTerminal() {
			return w.broken
		}
		w.now = w.now.Add(10 * time.Second)
		if w.rollout.IsBusy() {
			continue
		}
	}
	return fmt.Errorf("all is well, and the rollout is %s (%s: %s)", w.rollout.Stage(), w.rollout.Cause, w.rollout.Detail)
}
