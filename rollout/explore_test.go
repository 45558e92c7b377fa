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

// tick is the simulated time per step. It equals the lease duration.
const tick = 2 * time.Minute

// shortPolicy returns a policy in which every duration is one or two ticks.
func shortPolicy() fleet.RolloutPolicy {
	return fleet.RolloutPolicy{
		Waves: []fleet.WaveSpec{{Nodes: 1, Bake: 120}, {Percent: 100, Bake: 120}}, HoldTimeout: 240, MinRequests: 1000,
	}
}

// event is a possible transition of a simulation. do reports whether it was applicable.
type event struct {
	name string
	do   func(*simulation) bool
	// normal marks events that also occur without faults.
	normal bool
}

// events returns all possible events: node progress and faults, time, traffic and operator actions.
func events(w *simulation) []event {
	all := []event{
		{"time", func(w *simulation) bool { w.now = w.now.Add(tick); return true }, true},
		{
			"bad traffic", func(w *simulation) bool {
				bad := w.updated.Errors < 5000
				w.updated.Errors = 5000
				return bad
			}, false,
		},
		{"silence", func(w *simulation) bool { w.unreachable = !w.unreachable; return true }, false},
		{"freeze", func(w *simulation) bool {
			if len(w.freezes) > 0 {
				w.freezes = nil
				return true
			}
			w.freezes = []fleet.Freeze{
				{ID: "f1", Owner: fleet.Vendor, Reason: "incident", Expires: w.now.Add(1000 * time.Hour)},
			}
			return true
		}, false},
	}
	for _, n := range w.nodes {
		all = append(all,
			event{"progress " + string(n.ID), func(w *simulation) bool { return w.stepNode(n.ID, false) }, true},
			event{"fails " + string(n.ID), func(w *simulation) bool { return w.stepNode(n.ID, true) }, false},
			event{"down or up " + string(n.ID), func(w *simulation) bool {
				o := &w.node(n.ID).Observed
				if o.State == fleet.NodeUp {
					o.State = fleet.NodeDown
				} else {
					o.State = fleet.NodeUp
				}
				return true
			}, false},
			event{"serves or not " + string(n.ID), func(w *simulation) bool {
				o := &w.node(n.ID).Observed
				o.Serving = !o.Serving
				return true
			}, false})
	}
	for _, action := range rollout.Actions {
		all = append(all, event{string(action), func(w *simulation) bool {
			if w.rollout.Epoch > 1 { // limit operator actions to keep the state space finite
				return false
			}
			_, err := w.do(action, 1)
			return err == nil
		}, false})
	}
	return all
}

// disturbances is the maximum number of faults and operator actions on an explored path. One takes seconds, and each
// additional one takes minutes.
var disturbances = flag.Int("disturbances", 1, "maximum number of faults and operator actions per explored path")

// TestRollout_ExhaustiveInvariants checks the invariants in every state that a small fleet can reach within the
// disturbance limit.
func TestRollout_ExhaustiveInvariants(t *testing.T) {
	t.Run("two nodes", func(t *testing.T) { explore(t, 2) })
	t.Run("three nodes competing for a slot", func(t *testing.T) {
		if testing.Short() {
			t.Skip("explores a large state space")
		}
		explore(t, 3)
	})
}

func explore(t *testing.T, nodes int) {
	t.Helper()
	first := newSimulation(shortPolicy(), nodes)
	first.plan()
	first.settle()
	type visit struct {
		*simulation
		from *visit
		by   string
		// budget is the number of disturbances still allowed.
		budget int
	}
	queue, seen := []*visit{{simulation: first, budget: *disturbances}}, map[string]int{first.key(tick): *disturbances}
	states := map[fleet.NodeRolloutState]int{}
	for len(queue) > 0 {
		v := queue[0]
		queue = queue[1:]
		states[v.rollout.State]++
		for _, e := range events(v.simulation) {
			budget := v.budget
			if !e.normal {
				budget--
			}
			if budget < 0 {
				continue
			}
			w := v.clone()
			if !e.do(w) {
				continue
			}
			w.settle()
			next := &visit{simulation: w, from: v, by: e.name, budget: budget}
			if w.violation != nil {
				var path []string
				for p := next; p.from != nil; p = p.from {
					path = append([]string{p.by + ": " + p.rollout.Stage()}, path...)
				}
				t.Fatalf("%v after\n%s", w.violation, strings.Join(path, "\n"))
			}
			k := w.key(tick)
			if best, ok := seen[k]; !ok || best < budget {
				seen[k] = budget
				queue = append(queue, next)
			}
		}
	}
	t.Logf("%d states: %v", len(seen), states)
	for _, s := range []fleet.NodeRolloutState{
		fleet.NodeRolloutSucceeded, fleet.NodeRolloutRolledBack, fleet.NodeRolloutStuck, fleet.NodeRolloutCanceled,
		fleet.NodeRolloutFrozen, fleet.NodeRolloutPaused,
	} {
		if states[s] == 0 {
			t.Errorf("state %s was never reached", s)
		}
	}
}

type seededRand struct{ *rand.Rand } //nolint:forbidigo // seeded for reproducible histories

// TestRollout_RandomHistories checks the invariants on larger fleets under random events, and that the rollout finishes
// once the faults are cleared.
func TestRollout_RandomHistories(t *testing.T) {
	for seed := range uint64(300) {
		random := seededRand{rand.New(rand.NewPCG(seed, 1))} //nolint:forbidigo // seeded
		w := newSimulation(shortPolicy(), 1+random.IntN(6), 1+random.IntN(6), 1+random.IntN(6))
		w.rollout.Policy.AllowOutage = true
		w.rollout.Policy.Waves = []fleet.WaveSpec{{Nodes: 1, Bake: 120}, {Percent: 30, Bake: 120}, {Percent: 100, Bake: 120}}
		if seed%2 == 1 {
			w.usePatchPlan()
		}
		w.plan()
		w.settle()
		all := events(w)
		var path []string
		for range 300 {
			e := all[random.IntN(len(all))]
			if strings.HasPrefix(e.name, "progress") || random.IntN(4) == 0 { // favor normal node progress
				if e.do(w) {
					path = append(path, e.name)
				}
				w.settle()
			}
			if w.violation != nil {
				t.Fatalf("seed %d: %v after %s", seed, w.violation, strings.Join(path, ", "))
			}
		}
		if err := w.heal(); err != nil {
			t.Fatalf("seed %d: %v after %s", seed, err, strings.Join(path, ", "))
		}
	}
}

// heal clears all faults and advances time until the rollout finishes.
func (w *simulation) heal() error {
	w.unreachable, w.freezes = false, nil
	for i := range w.nodes {
		w.nodes[i].Observed.State, w.nodes[i].Observed.Serving = fleet.NodeUp, true
	}
	if w.rollout.State == fleet.NodeRolloutPaused {
		if _, err := w.do(rollout.ActionResume, 0); err != nil {
			return err
		}
	}
	for range 200 {
		for _, n := range w.nodes {
			w.stepNode(n.ID, false)
		}
		w.settle()
		if w.violation != nil || w.rollout.State.IsTerminal() {
			return w.violation
		}
		w.now = w.now.Add(10 * time.Second)
		if w.rollout.IsBusy() {
			continue
		}
	}
	return fmt.Errorf("rollout did not finish after healing: %s (%s: %s)", w.rollout.Stage(), w.rollout.Cause,
		w.rollout.Detail)
}
