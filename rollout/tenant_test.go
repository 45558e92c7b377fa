package rollout_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

var noon = time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC)

const bake = 3 * time.Second

func node(id fleet.NodeID, change func(*fleet.Node)) fleet.Node {
	n := fleet.Node{ID: id, Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true}}
	if change != nil {
		change(&n)
	}
	return n
}

// waiting returns a tenant change that has waited for the given number of seconds.
func waiting(t fleet.TenantID, seconds int) fleet.TenantRollout {
	return fleet.TenantRollout{Tenant: t, State: fleet.RolloutWaiting, Since: noon.Add(-time.Duration(seconds) * time.Second)}
}

func canary(t fleet.TenantID, seconds int) fleet.TenantRollout {
	r := waiting(t, seconds)
	r.State, r.Node, r.Canary = fleet.RolloutCanary, "n1", &fleet.TenantContent{Revision: 7}
	return r
}

func isolated(r fleet.TenantRollout) fleet.TenantRollout {
	r.Isolated = true
	return r
}

// nodeWithFormat returns a node that supports bundles up to the given format.
func nodeWithFormat(format int, id fleet.NodeID) fleet.Node {
	return node(id, func(n *fleet.Node) { n.Observed.Format = format })
}

const tooOld = "it uses settings that the nodes do not support: upgrade them to release 1.4.0 or later"

func withReason(r fleet.TenantRollout, reason string) fleet.TenantRollout {
	r.Reason = reason
	return r
}

// clean returns the evidence of a canary that has run a change for the given number of seconds and has just reported.
func clean(seconds int) rollout.Evidence {
	return rollout.Evidence{From: noon.Add(-time.Duration(seconds) * time.Second), Last: noon}
}

func with(e rollout.Evidence, change func(*rollout.Evidence)) rollout.Evidence {
	change(&e)
	return e
}

// lockedOut returns the evidence of a change that locks out the given number of clients.
func lockedOut(seconds, clients int) rollout.Evidence {
	e := clean(seconds)
	e.BlockedHost, e.LockedOut = "www.example.com", clients
	return e
}

// formatSteps formats each step as "tenant from→to node [isolated] [: reason]".
func formatSteps(steps []fleet.RolloutStep) string {
	var lines []string
	for _, s := range steps {
		line := fmt.Sprintf("%s %s→%s %s", s.Tenant, s.From, s.To, s.Node)
		if s.Isolated {
			line += " isolated"
		}
		if s.Reason != "" {
			line += ": " + s.Reason
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "; ")
}

func TestGroupAdvance(t *testing.T) {
	two := []fleet.Node{node("n2", nil), node("n1", nil)}
	quarantined := waiting("a", 1)
	quarantined.Quarantine = &fleet.Quarantine{}
	stopped := waiting("a", 1)
	stopped.State = fleet.RolloutStopped
	type seen = map[fleet.TenantID]rollout.Evidence
	for _, tt := range []struct {
		name  string
		group rollout.Group
		want  string
	}{
		{
			"starts changes concurrently",
			rollout.Group{Nodes: two, Changes: []fleet.TenantRollout{waiting("b", 0), waiting("a", 0)}},
			"a waiting→canary n1; b waiting→canary n1",
		},
		{
			"keeps the previous canary",
			rollout.Group{Nodes: two, Canary: "n2", Changes: []fleet.TenantRollout{waiting("a", 0)}},
			"a waiting→canary n2",
		},
		{
			"starts beside a running change",
			rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1), waiting("b", 0)},
				Evidence: seen{"a": clean(1)},
			},
			"b waiting→canary n1",
		},
		{
			"single node",
			rollout.Group{Nodes: two[:1], Changes: []fleet.TenantRollout{waiting("a", 0)}},
			"a waiting→canary n2",
		},
		{
			"prefers the newest bundle format",
			rollout.Group{
				Nodes: []fleet.Node{
					node("n1", nil), nodeWithFormat(2, "n3"), nodeWithFormat(2, "n2"), nodeWithFormat(1, "n0"),
				}, Canary: "n1", Changes: []fleet.TenantRollout{waiting("a", 0)},
				RequiredFormats: map[fleet.TenantID]int{"a": 2},
			},
			"a waiting→canary n2",
		},
		{
			"waits if all nodes are too old",
			rollout.Group{
				Nodes:           []fleet.Node{nodeWithFormat(1, "n1")},
				Changes:         []fleet.TenantRollout{waiting("a", 0), waiting("b", 0)},
				RequiredFormats: map[fleet.TenantID]int{"a": 2}, Release: "1.4.0",
			},
			"a waiting→waiting : " + tooOld + "; b waiting→canary n1",
		},
		{
			"reports too-old nodes once", rollout.Group{
				Nodes:           []fleet.Node{nodeWithFormat(1, "n1")},
				Changes:         []fleet.TenantRollout{withReason(waiting("a", 0), tooOld)},
				RequiredFormats: map[fleet.TenantID]int{"a": 2}, Release: "1.4.0",
			}, "",
		},
		{
			"starts after a node is upgraded",
			rollout.Group{
				Nodes:           []fleet.Node{nodeWithFormat(1, "n1"), nodeWithFormat(2, "n2")},
				Changes:         []fleet.TenantRollout{withReason(waiting("a", 0), tooOld)},
				RequiredFormats: map[fleet.TenantID]int{"a": 2},
			},
			"a waiting→canary n2",
		},
		{"waits without an eligible node", rollout.Group{Nodes: []fleet.Node{
			node("n1", func(n *fleet.Node) { n.Observed.State = fleet.NodeDown }),
			node("n2", func(n *fleet.Node) { n.Observed.Serving = false }),
			node("n3", func(n *fleet.Node) { n.Spec.Cordoned = true }),
			node("n4", func(n *fleet.Node) { n.Lock = &fleet.NodeLock{} }),
			node("n5", func(n *fleet.Node) { n.Observed.Manifests = []fleet.ManifestReport{{Reason: "disk full"}} }),
		}, Changes: []fleet.TenantRollout{waiting("a", 100)}}, ""},
		{
			"promotes after a clean bake", rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)}, Evidence: seen{"a": clean(3)},
			}, "a canary→live n1",
		},
		{
			"waits for the bake", rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)}, Evidence: seen{"a": clean(2)},
			}, "",
		},
		{
			"waits without recent reports", rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 20)},
				Evidence: seen{"a": with(clean(20), func(e *rollout.Evidence) { e.Last = e.From })},
			}, "",
		},
		{
			"waits until the canary loads it",
			rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 20)}},
			"",
		},
		{
			"requeues on load timeout",
			rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 30)}},
			"a canary→waiting n1: node n1 did not load it within 30s",
		},
		{
			"requeues if the canary is unavailable",
			rollout.Group{
				Nodes: two[:1], Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1)}, Evidence: seen{"a": clean(3)},
			},
			"a canary→waiting n1: canary node n1 is unavailable or no longer eligible",
		},
		{
			"stops on rejection", rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1), canary("b", 4)},
				Evidence: seen{"a": {Rejection: "rule r1: bad"}, "b": clean(3)},
			}, "a canary→stopped n1: node n1 rejected it: rule r1: bad; b canary→live n1",
		},
		{
			"stops on a panic", rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)},
				Evidence: seen{"a": with(clean(3), func(e *rollout.Evidence) { e.Panics = 1 })},
			}, "a canary→stopped n1: 1 requests panicked on node n1 while it ran the change",
		},
		{
			"stops on new errors",
			rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a",
				4)}, Evidence: seen{"a": with(clean(1), func(e *rollout.Evidence) {
				e.Before, e.During = rollout.Traffic{Requests: 1000, Errors: 10}, rollout.Traffic{Requests: 50, Errors: 10}
			})}},
			"a canary→stopped n1: 10 of 50 requests failed on node n1 since the change (baseline 1 %)",
		},
		{
			"ignores existing errors",
			rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a",
				4)}, Evidence: seen{"a": with(clean(3), func(e *rollout.Evidence) {
				e.Before, e.During = rollout.Traffic{Requests: 1000, Errors: 300}, rollout.Traffic{Requests: 50, Errors: 20}
			})}},
			"a canary→live n1",
		},
		{
			"ignores a few errors", rollout.Group{
				Nodes: two, Canary: "n1",
				Changes: []fleet.TenantRollout{canary("a", 4)},
				Evidence: seen{
					"a": with(clean(3), func(e *rollout.Evidence) { e.During = rollout.Traffic{Requests: 4, Errors: 4} }),
				},
			}, "a canary→live n1",
		},
		{
			"stops on lockout", rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 11)},
				Evidence: seen{"a": lockedOut(10, 5)},
			}, "a canary→stopped n1: no client can reach www.example.com anymore: node n1 blocked previously " +
				"clean requests from 5 clients. If this is intended, first detect them (fleetctl detector add . " +
				"--type custom --experimental), then block them once every node has that rule",
		},
		{
			"waits for the lockout duration",
			rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 10)},
				Evidence: seen{"a": lockedOut(9, 500)},
			},
			"",
		},
		{
			"waits if a few clients are locked out",
			rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 30)},
				Evidence: seen{"a": lockedOut(29, 2)},
			},
			"",
		},
		{
			"promotes a small lockout after the timeout",
			rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 31)},
				Evidence: seen{"a": lockedOut(30, 4)},
			},
			"a canary→live n1",
		},
		{
			"ignores one locked-out client",
			rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)},
				Evidence: seen{"a": lockedOut(3, 1)},
			},
			"a canary→live n1",
		},
		{
			"isolates after a restart", rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1), canary("b", 1)},
				Evidence: seen{"a": {Restarted: true}, "b": {Restarted: true}},
			}, "a canary→waiting n1 isolated: the worker on node n1 exited while running the change: retrying in " +
				"isolation; b canary→waiting n1 isolated: the worker on node n1 exited while running the change: " +
				"retrying in isolation",
		},
		{
			"stops after a restart in isolation",
			rollout.Group{
				Nodes: two, Canary: "n1",
				Changes:  []fleet.TenantRollout{isolated(canary("a", 1)), isolated(waiting("b", 1))},
				Evidence: seen{"a": {Restarted: true}},
			},
			"a canary→stopped n1: the worker on node n1 exited twice while running the change, the second time " +
				"in isolation; b waiting→canary n1 isolated",
		},
		{
			"starts one isolated change", rollout.Group{
				Nodes: two, Canary: "n1",
				Changes: []fleet.TenantRollout{isolated(waiting("a", 1)), isolated(waiting("b", 1)), waiting("c", 1)},
			}, "a waiting→canary n1 isolated",
		},
		{
			"isolated change waits for running changes",
			rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1), isolated(waiting("b", 1))},
				Evidence: seen{"a": clean(1)},
			},
			"",
		},
		{
			"isolated changes do not starve others",
			rollout.Group{
				Nodes: two, Canary: "n1",
				Changes: []fleet.TenantRollout{isolated(waiting("a", 9)), waiting("b", 7), waiting("c", 0)},
			},
			"b waiting→canary n1; c waiting→canary n1",
		},
		{
			"waits for a running isolated change",
			rollout.Group{
				Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{isolated(canary("a", 1)), waiting("b", 9)},
				Evidence: seen{"a": clean(1)},
			},
			"",
		},
		{
			"skips quarantined and stopped changes",
			rollout.Group{Nodes: two, Changes: []fleet.TenantRollout{quarantined, stopped}},
			"",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.group.Bake = bake
			steps, wait := tt.group.Advance(noon)
			if got := formatSteps(steps); got != tt.want {
				t.Errorf("got  %s\nwant %s", got, tt.want)
			}
			if wait < 0 || wait > 30*time.Second {
				t.Errorf("got wait %s, want 0 to 30s", wait)
			}
		})
	}
}

func TestGroupAdvance_ZeroBakeSkipsCanary(t *testing.T) {
	g := rollout.Group{Changes: []fleet.TenantRollout{waiting("a", 0), canary("b", 0)}}
	steps, _ := g.Advance(noon)
	if got := formatSteps(steps); got != "a waiting→live ; b canary→live n1" {
		t.Error(got)
	}
}

// TestGroupAdvance_PromotesOnlyGoodChanges checks that every good change is eventually promoted and every bad one is
// stopped.
func TestGroupAdvance_PromotesOnlyGoodChanges(t *testing.T) {
	for seed := range 50 {
		bad, crashes := map[fleet.TenantID]bool{}, map[fleet.TenantID]bool{}
		g := rollout.Group{Bake: bake, Nodes: []fleet.Node{node("n1", nil), node("n2", nil)}}
		for i := range 20 {
			c := waiting(fleet.TenantID(fmt.Sprintf("t%02d", i)), 0)
			bad[c.Tenant], crashes[c.Tenant] = i%7 == 0, (i*i+seed)%8 == 0
			g.Changes = append(g.Changes, c)
		}
		now, pending := noon, len(g.Changes)
		for ; now.Before(noon.Add(10*time.Minute)) && pending > 0; now = now.Add(time.Second) {
			g.Evidence = map[fleet.TenantID]rollout.Evidence{}
			crash := slices.ContainsFunc(g.Changes, func(c fleet.TenantRollout) bool {
				return c.State == fleet.RolloutCanary && crashes[c.Tenant]
			})
			for _, c := range g.Changes {
				if c.State == fleet.RolloutCanary {
					g.Evidence[c.Tenant] = rollout.Evidence{From: c.Since, Last: now, Restarted: crash}
					if bad[c.Tenant] {
						g.Evidence[c.Tenant] = rollout.Evidence{Rejection: "bad"}
					}
				}
			}
			steps, _ := g.Advance(now)
			for _, s := range steps {
				i := slices.IndexFunc(g.Changes, func(c fleet.TenantRollout) bool { return c.Tenant == s.Tenant })
				g.Changes[i].State, g.Changes[i].Node, g.Changes[i].Isolated, g.Changes[i].Since = s.To,
					s.Node, s.Isolated, now
				ends := s.To == fleet.RolloutStopped || s.To == fleet.RolloutLive
				if ends && (s.To == fleet.RolloutStopped) != (bad[s.Tenant] || crashes[s.Tenant]) {
					t.Fatalf("seed %d: %s", seed, formatSteps([]fleet.RolloutStep{s}))
				}
				if ends {
					g.Changes, pending = slices.Delete(g.Changes, i, i+1), pending-1
				}
				if s.To == fleet.RolloutCanary {
					g.Canary = s.Node
				}
			}
		}
		if pending > 0 {
			t.Errorf("seed %d: %d changes are still pending after ten minutes", seed, pending)
		}
	}
}

func TestGroupAdvance_UsesGroupGateWithEnoughTraffic(t *testing.T) {
	evaluate := func(e rollout.Evidence) fleet.RolloutStep {
		steps, _ := rollout.Group{
			Bake: bake, Policy: fleet.DefaultRolloutPolicy(), Nodes: []fleet.Node{node("n1", nil)},
			Changes: []fleet.TenantRollout{canary("a", 4)}, Evidence: map[fleet.TenantID]rollout.Evidence{"a": e},
		}.Advance(noon)
		return steps[0]
	}
	for requests, want := range map[uint64]fleet.TenantRolloutState{500: fleet.RolloutLive, 1000: fleet.RolloutStopped} {
		e := clean(3)
		e.Before, e.During = rollout.Traffic{Requests: requests}, rollout.Traffic{Requests: requests, Errors: requests / 50}
		if s := evaluate(e); s.To != want || s.EngineFault {
			t.Errorf("2 %% errors in %d requests: got %+v", requests, s)
		}
	}
	if s := evaluate(rollout.Evidence{Panics: 1}); !s.EngineFault {
		t.Errorf("got %+v for a panic, want an engine fault", s)
	}
}
