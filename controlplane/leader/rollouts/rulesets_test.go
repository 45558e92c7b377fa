package rollouts_test

import (
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/rollout"
)

// rulesVersion is the version of the managed rules. It equals the binary version to check that the two are independent.
const rulesVersion = "1.0.0"

func (c *cluster) must(b command.Body) {
	c.t.Helper()
	if _, err := c.Propose(c.t.Context(), command.Header{
		Time: now(), Actor: fleet.Actor{Party: fleet.Vendor}, Reason: "test",
	}, b); err != nil {
		c.t.Fatal(err)
	}
}

// startRules publishes managed rules and starts their rollout. Workers follow the group's manifest, and effect is
// applied every second to each worker that runs the rules.
func (c *cluster) startRules(effect func(*fakeNode)) {
	c.t.Helper()
	c.mu.Lock()
	c.worker = func(h *fakeNode) {
		v := c.state.Read()
		g, _ := v.Group(fleet.DefaultGroup)
		b, _ := v.ManagedBundle(g)
		h.report.Manifests = []fleet.ManifestReport{
			{
				Kind: fleet.ManifestManaged, Version: fleet.Version{Incarnation: 1, Generation: g.Revision + 1},
				Root: fleet.DigestOf(b.Encode()),
			},
		}
		h.metrics.Detected += 5
		if h.rules = b.For(h.report.Node) != nil; h.rules {
			effect(h)
			h.had = true
		}
	}
	c.mu.Unlock()
	time.Sleep(time.Hour) // earlier traffic must not dilute the effect of the rules
	published, _ := c.state.Read().NodeReleases()
	published.ID = release.PublishedID
	published.Rules = []fleet.PublishedRules{
		{
			RulesRelease: fleet.RulesRelease{
				Version: rulesVersion, Content: fleet.Content{Digest: fleet.DigestOf([]byte("rules")), Size: 5},
			},
		},
	}
	c.must(command.NodeReleasesPut{IfRevision: published.Revision, Published: published})
	v, policy := c.state.Read(), c.policy
	g, _ := v.Group(fleet.DefaultGroup)
	p := rollout.Request{Group: g, Nodes: v.Nodes(), Policy: policy, Ruleset: rulesVersion}.Plan()
	policy.Waves = p.Waves
	c.must(command.NodeRolloutStart{
		Rollout: fleet.NodeRollout{
			ID: "ro1", Group: g.Name, To: v.ListedRuleset(rulesVersion), Policy: policy, NodeUpdates: p.NodeUpdates,
		},
	})
}

// compileOnce is the effect of good rules: a one-time CPU cost.
func compileOnce(h *fakeNode) {
	if !h.had {
		h.metrics.CPU += 10
	}
}

// wantRules checks how many nodes run the managed rules and how many ever did.
func (c *cluster) wantRules(run, ran int) {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	runs, had := map[bool]int{}, map[bool]int{}
	for _, h := range c.fakeNodes {
		runs[h.rules]++
		had[h.had]++
		if h.assignment.Node != "" {
			c.t.Errorf("supervisor got unexpected assignment %+v", h.assignment)
		}
	}
	if runs[true] != run || had[true] != ran {
		c.t.Errorf("%d nodes run the rules and %d ever did, want %d and %d", runs[true], had[true], run, ran)
	}
}

func (c *cluster) applyAction(action rollout.Action) {
	c.t.Helper()
	v := c.state.Read()
	r, _ := v.NodeRollout("ro1")
	change, err := rollout.NewSnapshot(v, r, c.members[0].Listed).ApplyAction(action, 0, "test", now())
	if err != nil {
		c.t.Fatal(err)
	}
	c.must(command.NodeRolloutAdvance{ID: r.ID, Action: string(action), Change: change})
}

func TestRuleset_WavesAndRollback(t *testing.T) {
	run(t, 6, false, func(c *cluster, lead func(int) func()) {
		depose := lead(0)
		c.startRules(compileOnce)
		time.Sleep(5 * time.Minute)
		c.must(command.FreezePut{Freeze: fleet.Freeze{ID: "f1", Expires: now().Add(time.Hour)}})
		time.Sleep(time.Hour)
		c.wantRules(1, 1)
		depose()
		defer lead(1)()
		time.Sleep(7 * time.Minute)
		c.wantRules(3, 3)
		r := c.await(fleet.NodeRolloutSucceeded, time.Hour)
		c.wantRules(6, 6)
		if g, _ := c.state.Read().Group(fleet.DefaultGroup); g.Rules() != (fleet.GroupRuleset{Release: rulesVersion}) ||
			r.Verdicts[0].SelfBaseline {
			t.Errorf("group has %+v after %+v", g.Rules(), r.Verdicts)
		}
		c.applyAction(rollout.ActionRollback)
		c.await(fleet.NodeRolloutRolledBack, 10*time.Second)
		c.wantRules(0, 6)
	})
}

func TestRuleset_RollsBackBadRules(t *testing.T) {
	for wantDetail, effect := range map[string]func(*fakeNode){
		"detected is 0.95": func(h *fakeNode) { h.metrics.Detected += 90 },
		"detected is 0 ":   func(h *fakeNode) { h.metrics.Detected -= 5 },
		"cpu_per_request":  func(h *fakeNode) { h.metrics.CPU++ },
		"does not compile": func(h *fakeNode) { h.report.Manifests[0].Reason = "it does not compile" },
		// crashes before the acknowledgment
		"its worker exited": func(h *fakeNode) { h.report.Boot, h.report.Manifests = "b2", nil },
	} {
		t.Run(wantDetail, func(t *testing.T) {
			run(t, 3, false, func(c *cluster, lead func(int) func()) {
				defer lead(0)()
				c.startRules(effect)
				r := c.await(fleet.NodeRolloutRolledBack, 30*time.Second)
				time.Sleep(time.Minute)
				c.wantRules(0, 1)
				if n := len(c.state.Read().Incidents()); n != 1 || !strings.Contains(r.Detail, wantDetail) {
					t.Errorf("got %d incidents, detail %s", n, r.Detail)
				}
			})
		})
	}
}

func TestRuleset_WithdrawnOrAborted(t *testing.T) {
	for name, end := range map[string]func(*cluster){
		"withdrawn": func(c *cluster) { c.must(command.ReleaseWithdraw{Version: rulesVersion}) },
		"aborted": func(c *cluster) {
			c.applyAction(rollout.ActionAbort)
			time.Sleep(time.Hour)
			c.wantRules(1, 1)
			c.applyAction(rollout.ActionRollback)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 3, false, func(c *cluster, lead func(int) func()) {
				defer lead(0)()
				c.startRules(compileOnce)
				time.Sleep(time.Minute)
				end(c)
				c.await(fleet.NodeRolloutRolledBack, 10*time.Second)
				c.wantRules(0, 1)
			})
		})
	}
}

func TestRuleset_Superseded(t *testing.T) {
	run(t, 3, false, func(c *cluster, lead func(int) func()) {
		defer lead(0)()
		c.startRules(compileOnce)
		time.Sleep(time.Minute)
		c.must(command.NodeRolloutStart{
			Supersede: true, Rollout: fleet.NodeRollout{ID: "ro2", Group: fleet.DefaultGroup, To: newer},
		})
		time.Sleep(time.Minute)
		c.wantRules(0, 1)
	})
}
