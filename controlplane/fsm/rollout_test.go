package fsm_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// visited has a host of acme that visitors come to, and a canary in its group.
func visited(bake int) []command.Body {
	return []command.Body{
		command.CanaryPolicyPut{Put: create, Group: fleet.DefaultGroup, BakeSeconds: bake},
		command.HostObserve{Name: "a.example.com", Tenant: "acme", Observed: fleet.HostObserved{Phase: fleet.PhaseActive}},
	}
}

func step(from, to fleet.TenantRolloutState, revision uint64) command.RolloutsAdvance {
	return command.RolloutsAdvance{Steps: []fleet.RolloutStep{{Tenant: "acme", From: from, To: to, Node: "n1", Revision: revision}}}
}

// origin is acme's host with another origin.
func origin(url string) command.HostPut {
	b := host("a.example.com", "acme", "la")
	b.Put, b.Spec.Origins = command.Put{}, []fleet.Origin{{URL: url}}
	return b
}

// says compares what the nodes and the canary run of acme, as rules and origins, with want.
func says(t *testing.T, v *state.View, want string) {
	t.Helper()
	text := func(c *fleet.TenantContent) string {
		if c == nil {
			return "-"
		}
		var parts []string
		for _, r := range c.Rules {
			parts = append(parts, string(r.ID))
		}
		for _, h := range c.Hosts {
			parts = append(parts, h.Spec.Origins[0].URL)
		}
		return strings.Join(parts, ",")
	}
	got := "everything everywhere"
	if r, ok := v.TenantRollout("acme"); ok {
		got = fmt.Sprintf("%s: nodes %s canary %s", r.State, text(&r.Stable), text(r.Candidate))
	}
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestWhatNodesRunIsKeptUntilAChangeWasTried(t *testing.T) {
	w := city(t).must(t, visited(3)...)
	index := func() uint64 { return w.state.Read().Index() }
	do := func(b command.Body, want string) {
		t.Helper()
		w.must(t, b)
		says(t, w.state.Read(), want)
	}
	do(host("new.example.com", "acme", "ln"), "everything everywhere") // no visitor comes there yet
	do(rule("r2", "acme"), "waiting: nodes ra canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "canary: nodes ra canary r2,ra")
	trial := index()
	do(rule("r3", "acme"), "canary: nodes ra canary r2,ra")
	do(origin("https://203.0.113.77"), "canary: nodes ra,https://203.0.113.10 canary r2,ra,https://203.0.113.10")
	do(step(fleet.RolloutCanary, fleet.RolloutLive, trial-1), "canary: nodes ra,https://203.0.113.10 canary r2,ra,https://203.0.113.10") // of another trial
	do(step(fleet.RolloutCanary, fleet.RolloutLive, trial), "waiting: nodes r2,ra,https://203.0.113.10 canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "canary: nodes r2,ra,https://203.0.113.10 canary r2,r3,ra,https://203.0.113.77")
	trial = index()
	do(step(fleet.RolloutCanary, fleet.RolloutStopped, trial), "stopped: nodes r2,ra,https://203.0.113.10 canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "stopped: nodes r2,ra,https://203.0.113.10 canary -")
	do(origin("https://203.0.113.78"), "waiting: nodes r2,ra,https://203.0.113.10 canary -") // the tenant mends it
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "canary: nodes r2,ra,https://203.0.113.10 canary r2,r3,ra,https://203.0.113.78")
	do(step(fleet.RolloutCanary, fleet.RolloutLive, index()), "everything everywhere")
	if c, _ := w.state.Read().CanaryPolicy(fleet.DefaultGroup); c.Node != "n1" || c.BakeSeconds != 3 {
		t.Errorf("%+v", c)
	}
}

func TestAQuarantineKeepsNodesAtWhatTheyRun(t *testing.T) {
	w := city(t).must(t, visited(3)...)
	do := func(b command.Body, want string) {
		t.Helper()
		w.must(t, b)
		says(t, w.state.Read(), want)
	}
	hold, release := command.TenantQuarantine{Tenant: "acme"}, command.TenantQuarantine{Tenant: "acme", Lift: true}
	do(hold, "waiting: nodes ra canary -")
	do(release, "everything everywhere")
	do(rule("r2", "acme"), "waiting: nodes ra canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "canary: nodes ra canary r2,ra")
	do(hold, "waiting: nodes ra canary -") // taken back from the canary
	do(origin("https://203.0.113.77"), "waiting: nodes ra,https://203.0.113.10 canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "waiting: nodes ra,https://203.0.113.10 canary -")
	r, _ := w.state.Read().TenantRollout("acme")
	if q := r.Quarantine; q == nil || q.Reason != "test" || q.By != "tok" || !q.At.Equal(noon) {
		t.Errorf("quarantine %+v", q)
	}
	do(release, "waiting: nodes ra,https://203.0.113.10 canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "canary: nodes ra,https://203.0.113.10 canary r2,ra,https://203.0.113.77")
}

func TestCommandsOfRollouts(t *testing.T) {
	untouched := func(t *testing.T, v *state.View) { says(t, v, "everything everywhere") }
	own := func(node fleet.NodeID, generation uint64) command.CanaryManifestsAdvance {
		return command.CanaryManifestsAdvance{Manifests: []command.CanaryManifestAdvance{{Group: fleet.DefaultGroup, Kind: fleet.ManifestConfig, Node: node, Version: fleet.Version{Incarnation: 1, Generation: generation}, Root: fleet.DigestOf(nil)}}}
	}
	run(t, []testCase{
		{name: "without a canary a change is for all", given: visited(0), when: rule("r2", "acme"), of: "acme", then: untouched},
		{name: "so it is in a group that has no policy yet", given: visited(3)[1:], when: rule("r2", "acme"), of: "acme", then: untouched},
		{name: "a tenant without visitors harms nobody", given: visited(3)[:1], when: rule("r2", "acme"), of: "acme", then: untouched},
		{name: "a host that is put as it was is no change", given: visited(3), when: origin("https://203.0.113.10"), of: "acme", then: untouched},
		{name: "a step of nobody is passed over", when: step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), entries: -1, then: untouched},
		{name: "a change that is stopped is in the audit log", given: append(visited(3), rule("r2", "acme")), when: step(fleet.RolloutWaiting, fleet.RolloutStopped, 0), object: "rollout/acme", of: "acme"},
		{name: "a step leads somewhere", given: append(visited(3), rule("r2", "acme")), when: step(fleet.RolloutWaiting, "moon", 0), refused: fleet.ErrInvalid},
		{name: "a bake is no day", when: command.CanaryPolicyPut{Put: create, Group: fleet.DefaultGroup, BakeSeconds: 86400}, refused: fleet.ErrInvalid, says: "0"},
		{name: "a policy is a group's", when: command.CanaryPolicyPut{Put: create, Group: "third"}, refused: fleet.ErrNotFound},
		{name: "a quarantine is a tenant's", when: command.TenantQuarantine{Tenant: "gamma"}, refused: fleet.ErrNotFound},
		{name: "a quarantine is not doubled", given: []command.Body{command.TenantQuarantine{Tenant: "acme"}}, when: command.TenantQuarantine{Tenant: "acme"}, refused: fleet.ErrConflict, says: "test"},
		{name: "who is not in quarantine is not released", when: command.TenantQuarantine{Tenant: "acme", Lift: true}, refused: fleet.ErrConflict},
		{name: "a canary's head follows its group's", when: own("n1", 2), object: "head/default/config", then: func(t *testing.T, v *state.View) {
			h, _ := v.Manifest(fleet.DefaultGroup, fleet.ManifestConfig)
			if version, _ := h.For("n1"); h.Version.Generation != 1 || version.Generation != 2 {
				t.Errorf("%+v", h)
			}
		}},
		{name: "the group's next head is after both", given: []command.Body{own("n1", 2)}, when: advance(fleet.ManifestConfig, 2), refused: fleet.ErrStale, says: "the next is 3"},
		{name: "and ends the canary's", given: []command.Body{own("n1", 2)}, when: advance(fleet.ManifestConfig, 3), object: "head/default/config", then: func(t *testing.T, v *state.View) {
			if h, _ := v.Manifest(fleet.DefaultGroup, fleet.ManifestConfig); h.Canary != nil {
				t.Errorf("%+v", h.Canary)
			}
		}},
		{name: "a canary's head does not jump", when: own("n1", 3), refused: fleet.ErrStale},
		{name: "a canary is a node", when: own("n9", 2), refused: fleet.ErrNotFound},
		{name: "a tenant's rollout ends with it", given: []command.Body{tenant("gamma"), command.TenantQuarantine{Tenant: "gamma"}}, when: command.TenantDelete{ID: "gamma"}, of: "gamma", then: func(t *testing.T, v *state.View) {
			if n := len(v.TenantRollouts()); n != 0 {
				t.Errorf("%d rollouts", n)
			}
		}},
	})
}

func TestAChangeThatMeetsADefectOpensOneIncident(t *testing.T) {
	w := city(t).must(t, visited(3)...)
	for i, id := range []fleet.RuleID{"r2", "r3", "r4"} {
		stop := fleet.RolloutStep{Tenant: "acme", From: fleet.RolloutWaiting, To: fleet.RolloutStopped, Node: "n1", Defect: i > 0}
		w.must(t, rule(id, "acme"), command.RolloutsAdvance{Steps: []fleet.RolloutStep{stop}})
		if got := w.state.Read().Incidents(); len(got) != min(i, 1) {
			t.Errorf("after %s: %+v", id, got)
		}
	}
}
