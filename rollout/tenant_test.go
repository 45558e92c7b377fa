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

// waiting is a tenant's change that waits since some seconds; canary one that node n1 runs.
func waiting(t fleet.TenantID, seconds int) fleet.TenantRollout {
	return fleet.TenantRollout{Tenant: t, State: fleet.RolloutWaiting, Since: noon.Add(-time.Duration(seconds) * time.Second)}
}

func canary(t fleet.TenantID, seconds int) fleet.TenantRollout {
	r := waiting(t, seconds)
	r.State, r.Node, r.Candidate = fleet.RolloutCanary, "n1", &fleet.TenantContent{Revision: 7}
	return r
}

func alone(r fleet.TenantRollout) fleet.TenantRollout {
	r.Isolated = true
	return r
}

// of is a node that understands bundles up to a format.
func of(format int, id fleet.NodeID) fleet.Node {
	return node(id, func(n *fleet.Node) { n.Observed.Format = format })
}

const tooOld = "it has settings that the nodes do not know: upgrade them to release 1.4.0 or a newer one"

func because(r fleet.TenantRollout, reason string) fleet.TenantRollout {
	r.Reason = reason
	return r
}

// clean is the evidence of a canary that runs a change since some seconds and has just spoken.
func clean(seconds int) rollout.Evidence {
	return rollout.Evidence{From: noon.Add(-time.Duration(seconds) * time.Second), Last: noon}
}

func with(e rollout.Evidence, change func(*rollout.Evidence)) rollout.Evidence {
	change(&e)
	return e
}

// lockedOut is the evidence of one that locks clients out.
func lockedOut(seconds, clients int) rollout.Evidence {
	e := clean(seconds)
	e.Closed, e.LockedOut = "www.example.com", clients
	return e
}

// said is a step in a line: tenant state [node] [alone] [: reason].
func said(steps []fleet.RolloutStep) string {
	var lines []string
	for _, s := range steps {
		line := fmt.Sprintf("%s %s→%s %s", s.Tenant, s.From, s.To, s.Node)
		if s.Isolated {
			line += " alone"
		}
		if s.Reason != "" {
			line += ": " + s.Reason
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "; ")
}

func TestATenantsChange(t *testing.T) {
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
		{"goes to the canary, many at one time", rollout.Group{Nodes: two, Changes: []fleet.TenantRollout{waiting("b", 0), waiting("a", 0)}}, "a waiting→canary n1; b waiting→canary n1"},
		{"goes to the node that was the canary last", rollout.Group{Nodes: two, Canary: "n2", Changes: []fleet.TenantRollout{waiting("a", 0)}}, "a waiting→canary n2"},
		{"goes beside one that is on the canary already", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1), waiting("b", 0)}, Seen: seen{"a": clean(1)}}, "b waiting→canary n1"},
		{"goes to the only node there is", rollout.Group{Nodes: two[:1], Changes: []fleet.TenantRollout{waiting("a", 0)}}, "a waiting→canary n2"},
		{"goes to a node that understands the newest bundles", rollout.Group{Nodes: []fleet.Node{node("n1", nil), of(2, "n3"), of(2, "n2"), of(1, "n0")}, Canary: "n1", Changes: []fleet.TenantRollout{waiting("a", 0)}, Needs: map[fleet.TenantID]int{"a": 2}}, "a waiting→canary n2"},
		{"waits while every node is too old for it", rollout.Group{Nodes: []fleet.Node{of(1, "n1")}, Changes: []fleet.TenantRollout{waiting("a", 0), waiting("b", 0)}, Needs: map[fleet.TenantID]int{"a": 2}, Release: "1.4.0"}, "a waiting→waiting : " + tooOld + "; b waiting→canary n1"},
		{"is told that only once", rollout.Group{Nodes: []fleet.Node{of(1, "n1")}, Changes: []fleet.TenantRollout{because(waiting("a", 0), tooOld)}, Needs: map[fleet.TenantID]int{"a": 2}, Release: "1.4.0"}, ""},
		{"goes on when a node is upgraded", rollout.Group{Nodes: []fleet.Node{of(1, "n1"), of(2, "n2")}, Changes: []fleet.TenantRollout{because(waiting("a", 0), tooOld)}, Needs: map[fleet.TenantID]int{"a": 2}}, "a waiting→canary n2"},
		{"waits while no node is fit", rollout.Group{Nodes: []fleet.Node{
			node("n1", func(n *fleet.Node) { n.Observed.State = fleet.NodeDown }), node("n2", func(n *fleet.Node) { n.Observed.Serving = false }),
			node("n3", func(n *fleet.Node) { n.Spec.Cordoned = true }), node("n4", func(n *fleet.Node) { n.Lock = &fleet.NodeLock{} }),
			node("n5", func(n *fleet.Node) { n.Observed.Manifests = []fleet.ManifestReport{{Reason: "disk full"}} }),
		}, Changes: []fleet.TenantRollout{waiting("a", 100)}}, ""},
		{"is live after a clean bake", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)}, Seen: seen{"a": clean(3)}}, "a canary→live n1"},
		{"is not live before", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)}, Seen: seen{"a": clean(2)}}, ""},
		{"is not live when nothing was heard since", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 20)}, Seen: seen{"a": with(clean(20), func(e *rollout.Evidence) { e.Last = e.From })}}, ""},
		{"is not live when the canary has not said that it runs it", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 20)}}, ""},
		{"waits anew when the canary does not take it", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 30)}}, "a canary→waiting n1: node n1 did not take it within 30s"},
		{"waits anew when the canary is away", rollout.Group{Nodes: two[:1], Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1)}, Seen: seen{"a": clean(3)}}, "a canary→waiting n1: node n1, which ran it first, is away or cannot be the canary any more"},
		{"is stopped when the canary refuses it", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1), canary("b", 4)}, Seen: seen{"a": {Refused: "rule r1: bad"}, "b": clean(3)}}, "a canary→stopped n1: node n1 does not load it: rule r1: bad; b canary→live n1"},
		{"is stopped by one panic", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)}, Seen: seen{"a": with(clean(3), func(e *rollout.Evidence) { e.Panics = 1 })}}, "a canary→stopped n1: 1 requests panicked on node n1 while it ran the change"},
		{"is stopped when requests fail that did not before", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)}, Seen: seen{"a": with(clean(1), func(e *rollout.Evidence) {
			e.Before, e.During = rollout.Traffic{Requests: 1000, Errors: 10}, rollout.Traffic{Requests: 50, Errors: 10}
		})}}, "a canary→stopped n1: 10 of 50 requests failed on node n1 since the change, before it 1 %"},
		{"is not to blame for errors that were there before", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)}, Seen: seen{"a": with(clean(3), func(e *rollout.Evidence) {
			e.Before, e.During = rollout.Traffic{Requests: 1000, Errors: 300}, rollout.Traffic{Requests: 50, Errors: 20}
		})}}, "a canary→live n1"},
		{"is not stopped by a failed request or two", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)}, Seen: seen{"a": with(clean(3), func(e *rollout.Evidence) { e.During = rollout.Traffic{Requests: 4, Errors: 4} })}}, "a canary→live n1"},
		{"is stopped when nobody gets through any more", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 11)}, Seen: seen{"a": lockedOut(10, 5)}}, "a canary→stopped n1: nobody gets through to www.example.com any more: node n1 blocked requests of 5 clients in which nothing was found before. If that is meant, first have them found (fleetctl detector add . --type custom --experimental), and block them when every node has that"},
		{"is given time until one of many gets through", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 10)}, Seen: seen{"a": lockedOut(9, 500)}}, ""},
		{"that locks a few out waits for more", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 30)}, Seen: seen{"a": lockedOut(29, 2)}}, ""},
		{"that locks a few out does not wait for ever", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 31)}, Seen: seen{"a": lockedOut(30, 4)}}, "a canary→live n1"},
		{"may be tested from one address", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 4)}, Seen: seen{"a": lockedOut(3, 1)}}, "a canary→live n1"},
		{"is tried alone when the canary's worker ended", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1), canary("b", 1)}, Seen: seen{"a": {Restarted: true}, "b": {Restarted: true}}}, "a canary→waiting n1 alone: the worker of node n1 ended while it ran the change: it is tried again, alone; b canary→waiting n1 alone: the worker of node n1 ended while it ran the change: it is tried again, alone"},
		{"is stopped when the worker ends again", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{alone(canary("a", 1)), alone(waiting("b", 1))}, Seen: seen{"a": {Restarted: true}}}, "a canary→stopped n1: the worker of node n1 ended twice while it ran the change, the second time without other changes; b waiting→canary n1 alone"},
		{"that must be alone is", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{alone(waiting("a", 1)), alone(waiting("b", 1)), waiting("c", 1)}}, "a waiting→canary n1 alone"},
		{"that must be alone waits until it can be", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{canary("a", 1), alone(waiting("b", 1))}, Seen: seen{"a": clean(1)}}, ""},
		{"is not put off for long by those that must be alone", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{alone(waiting("a", 9)), waiting("b", 7), waiting("c", 0)}}, "b waiting→canary n1; c waiting→canary n1"},
		{"waits while another is alone", rollout.Group{Nodes: two, Canary: "n1", Changes: []fleet.TenantRollout{alone(canary("a", 1)), waiting("b", 9)}, Seen: seen{"a": clean(1)}}, ""},
		{"stays where it is in quarantine, and when it was stopped", rollout.Group{Nodes: two, Changes: []fleet.TenantRollout{quarantined, stopped}}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tt.group.Bake = bake
			steps, wait := tt.group.Advance(noon)
			if got := said(steps); got != tt.want {
				t.Errorf("got  %s\nwant %s", got, tt.want)
			}
			if wait < 0 || wait > 30*time.Second {
				t.Errorf("asks again after %s", wait)
			}
		})
	}
}

func TestWithoutABakeAChangeGoesToAllAtOnce(t *testing.T) {
	g := rollout.Group{Changes: []fleet.TenantRollout{waiting("a", 0), canary("b", 0)}}
	steps, _ := g.Advance(noon)
	if got := said(steps); got != "a waiting→live ; b canary→live n1" {
		t.Error(got)
	}
}

// Whatever the canary shows, a bad change never gets to all nodes, and every good one does in the end.
func TestEveryGoodChangeGetsThereAndNoBadOne(t *testing.T) {
	for seed := range 50 {
		bad, crashes := map[fleet.TenantID]bool{}, map[fleet.TenantID]bool{}
		g := rollout.Group{Bake: bake, Nodes: []fleet.Node{node("n1", nil), node("n2", nil)}}
		for i := range 20 {
			c := waiting(fleet.TenantID(fmt.Sprintf("t%02d", i)), 0)
			bad[c.Tenant], crashes[c.Tenant] = i%7 == 0, (i*i+seed)%8 == 0
			g.Changes = append(g.Changes, c)
		}
		now, left := noon, len(g.Changes)
		for ; now.Before(noon.Add(10*time.Minute)) && left > 0; now = now.Add(time.Second) {
			g.Seen = map[fleet.TenantID]rollout.Evidence{}
			crash := slices.ContainsFunc(g.Changes, func(c fleet.TenantRollout) bool { return c.State == fleet.RolloutCanary && crashes[c.Tenant] })
			for _, c := range g.Changes {
				if c.State == fleet.RolloutCanary {
					g.Seen[c.Tenant] = rollout.Evidence{From: c.Since, Last: now, Restarted: crash}
					if bad[c.Tenant] {
						g.Seen[c.Tenant] = rollout.Evidence{Refused: "bad"}
					}
				}
			}
			steps, _ := g.Advance(now)
			for _, s := range steps {
				i := slices.IndexFunc(g.Changes, func(c fleet.TenantRollout) bool { return c.Tenant == s.Tenant })
				g.Changes[i].State, g.Changes[i].Node, g.Changes[i].Isolated, g.Changes[i].Since = s.To, s.Node, s.Isolated, now
				ends := s.To == fleet.RolloutStopped || s.To == fleet.RolloutLive
				if ends && (s.To == fleet.RolloutStopped) != (bad[s.Tenant] || crashes[s.Tenant]) {
					t.Fatalf("seed %d: %s", seed, said([]fleet.RolloutStep{s}))
				}
				if ends {
					g.Changes, left = slices.Delete(g.Changes, i, i+1), left-1
				}
				if s.To == fleet.RolloutCanary {
					g.Canary = s.Node
				}
			}
		}
		if left > 0 {
			t.Errorf("seed %d: %d changes are still under way after ten minutes", seed, left)
		}
	}
}

func TestATenantsChangeMeetsTheGroupsGateIfItHasTheTraffic(t *testing.T) {
	judged := func(e rollout.Evidence) fleet.RolloutStep {
		steps, _ := rollout.Group{
			Bake: bake, Policy: fleet.DefaultRolloutPolicy(), Nodes: []fleet.Node{node("n1", nil)},
			Changes: []fleet.TenantRollout{canary("a", 4)}, Seen: map[fleet.TenantID]rollout.Evidence{"a": e},
		}.Advance(noon)
		return steps[0]
	}
	for requests, want := range map[uint64]fleet.TenantRolloutState{500: fleet.RolloutLive, 1000: fleet.RolloutStopped} {
		e := clean(3)
		e.Before, e.During = rollout.Traffic{Requests: requests}, rollout.Traffic{Requests: requests, Errors: requests / 50}
		if s := judged(e); s.To != want || s.Defect {
			t.Errorf("2 %% of %d requests fail: %+v", requests, s)
		}
	}
	if s := judged(rollout.Evidence{Panics: 1}); !s.Defect {
		t.Errorf("a panic: %+v", s)
	}
}
