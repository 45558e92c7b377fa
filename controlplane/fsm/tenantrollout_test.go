package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// withCanary returns commands that set a canary policy and activate a host of acme.
func withCanary(bake int) []command.Body {
	return []command.Body{
		command.CanaryPolicyPut{Put: create, Group: fleet.DefaultGroup, BakeSeconds: bake},
		command.HostObserve{Name: "a.example.com", Tenant: "acme", Observed: fleet.HostObserved{Phase: fleet.PhaseActive}},
	}
}

func step(from, to fleet.TenantRolloutState, revision uint64) command.RolloutsAdvance {
	return command.RolloutsAdvance{
		Steps: []fleet.RolloutStep{{Tenant: "acme", From: from, To: to, Node: "n1", Revision: revision}},
	}
}

// setOrigin returns a command that changes the origin of acme's host.
func setOrigin(url string) command.HostPut {
	b := host("a.example.com", "acme", "la")
	b.Put, b.Spec.Origins = command.Put{}, []fleet.Origin{{URL: url}}
	return b
}

// checkRollout compares the rules and origins of acme on the stable nodes and on the canary with want.
func checkRollout(t *testing.T, v *state.View, want string) {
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
	got := "promoted"
	if r, ok := v.TenantRollout("acme"); ok {
		got = fmt.Sprintf("%s: nodes %s canary %s", r.State, text(&r.Stable), text(r.Canary))
	}
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestTenantRollout_Lifecycle(t *testing.T) {
	w := populated(t).mustApply(t, withCanary(3)...)
	index := func() uint64 { return w.state.Read().Index() }
	do := func(b command.Body, want string) {
		t.Helper()
		w.mustApply(t, b)
		checkRollout(t, w.state.Read(), want)
	}
	do(host("new.example.com", "acme", "ln"), "promoted") // the host serves no traffic yet
	do(rule("r2", "acme"), "waiting: nodes ra canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "canary: nodes ra canary r2,ra")
	revision := index()
	do(rule("r3", "acme"), "canary: nodes ra canary r2,ra")
	do(setOrigin("https://203.0.113.77"), "canary: nodes ra,https://203.0.113.10 canary r2,ra,https://203.0.113.10")
	// stale revision
	do(step(fleet.RolloutCanary, fleet.RolloutLive, revision-1),
		"canary: nodes ra,https://203.0.113.10 canary r2,ra,https://203.0.113.10")
	do(step(fleet.RolloutCanary, fleet.RolloutLive, revision), "waiting: nodes r2,ra,https://203.0.113.10 canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0),
		"canary: nodes r2,ra,https://203.0.113.10 canary r2,r3,ra,https://203.0.113.77")
	revision = index()
	do(step(fleet.RolloutCanary, fleet.RolloutStopped, revision), "stopped: nodes r2,ra,https://203.0.113.10 canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "stopped: nodes r2,ra,https://203.0.113.10 canary -")
	do(setOrigin("https://203.0.113.78"), "waiting: nodes r2,ra,https://203.0.113.10 canary -") // a new change resumes the rollout
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0),
		"canary: nodes r2,ra,https://203.0.113.10 canary r2,r3,ra,https://203.0.113.78")
	do(step(fleet.RolloutCanary, fleet.RolloutLive, index()), "promoted")
	if c, _ := w.state.Read().CanaryPolicy(fleet.DefaultGroup); c.Node != "n1" || c.BakeSeconds != 3 {
		t.Errorf("%+v", c)
	}
}

func TestTenantRollout_Quarantine(t *testing.T) {
	w := populated(t).mustApply(t, withCanary(3)...)
	do := func(b command.Body, want string) {
		t.Helper()
		w.mustApply(t, b)
		checkRollout(t, w.state.Read(), want)
	}
	quarantine, lift := command.TenantQuarantine{Tenant: "acme"}, command.TenantQuarantine{Tenant: "acme", Lift: true}
	do(quarantine, "waiting: nodes ra canary -")
	do(lift, "promoted")
	do(rule("r2", "acme"), "waiting: nodes ra canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "canary: nodes ra canary r2,ra")
	do(quarantine, "waiting: nodes ra canary -") // rolled back on the canary
	do(setOrigin("https://203.0.113.77"), "waiting: nodes ra,https://203.0.113.10 canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0), "waiting: nodes ra,https://203.0.113.10 canary -")
	r, _ := w.state.Read().TenantRollout("acme")
	if q := r.Quarantine; q == nil || q.Reason != "test" || q.CreatedBy != "tok" || !q.At.Equal(noon) {
		t.Errorf("quarantine %+v", q)
	}
	do(lift, "waiting: nodes ra,https://203.0.113.10 canary -")
	do(step(fleet.RolloutWaiting, fleet.RolloutCanary, 0),
		"canary: nodes ra,https://203.0.113.10 canary r2,ra,https://203.0.113.77")
}

func TestTenantRollout_Commands(t *testing.T) {
	untouched := func(t *testing.T, v *state.View) { checkRollout(t, v, "promoted") }
	advanceCanary := func(node fleet.NodeID, generation uint64) command.CanaryManifestsAdvance {
		return command.CanaryManifestsAdvance{
			Manifests: []command.CanaryManifestAdvance{
				{
					Group: fleet.DefaultGroup, Kind: fleet.ManifestConfig, Node: node,
					Version: fleet.Version{Incarnation: 1, Generation: generation}, Root: fleet.DigestOf(nil),
				},
			},
		}
	}
	runCases(t, []testCase{
		{name: "zero bake skips canary", given: withCanary(0), when: rule("r2", "acme"), tenant: "acme", then: untouched},
		{name: "no policy skips canary", given: withCanary(3)[1:], when: rule("r2", "acme"), tenant: "acme", then: untouched},
		{
			name: "no traffic skips canary", given: withCanary(3)[:1], when: rule("r2", "acme"), tenant: "acme",
			then: untouched,
		},
		{
			name: "unchanged host is not staged", given: withCanary(3), when: setOrigin("https://203.0.113.10"),
			tenant: "acme", then: untouched,
		},
		{
			name: "step without rollout is skipped", when: step(fleet.RolloutWaiting, fleet.RolloutCanary, 0),
			entries: -1, then: untouched,
		},
		{
			name: "stop is audited", given: append(withCanary(3), rule("r2", "acme")),
			when: step(fleet.RolloutWaiting, fleet.RolloutStopped, 0), object: "rollout/acme", tenant: "acme",
		},
		{
			name: "invalid target state", given: append(withCanary(3), rule("r2", "acme")),
			when: step(fleet.RolloutWaiting, "moon", 0), wantErr: fleet.ErrInvalid,
		},
		{
			name:    "bake too long",
			when:    command.CanaryPolicyPut{Put: create, Group: fleet.DefaultGroup, BakeSeconds: 86400},
			wantErr: fleet.ErrInvalid, errContains: "0",
		},
		{
			name: "policy for unknown group", when: command.CanaryPolicyPut{Put: create, Group: "third"},
			wantErr: fleet.ErrNotFound,
		},
		{name: "quarantine unknown tenant", when: command.TenantQuarantine{Tenant: "gamma"}, wantErr: fleet.ErrNotFound},
		{
			name: "quarantine twice", given: []command.Body{command.TenantQuarantine{Tenant: "acme"}},
			when: command.TenantQuarantine{Tenant: "acme"}, wantErr: fleet.ErrConflict, errContains: "test",
		},
		{
			name: "lift without quarantine", when: command.TenantQuarantine{Tenant: "acme", Lift: true},
			wantErr: fleet.ErrConflict,
		},
		{
			name: "canary manifest uses next generation", when: advanceCanary("n1", 2),
			object: "manifest/default/config", then: func(t *testing.T, v *state.View) {
				h, _ := v.Manifest(fleet.DefaultGroup, fleet.ManifestConfig)
				if version, _ := h.For("n1"); h.Version.Generation != 1 || version.Generation != 2 {
					t.Errorf("%+v", h)
				}
			},
		},
		{
			name: "group manifest skips canary generation", given: []command.Body{advanceCanary("n1", 2)},
			when: advanceManifest(fleet.ManifestConfig, 2), wantErr: fleet.ErrStale, errContains: "the next is 3",
		},
		{
			name: "group manifest clears canary manifest", given: []command.Body{advanceCanary("n1", 2)},
			when: advanceManifest(fleet.ManifestConfig, 3), object: "manifest/default/config",
			then: func(t *testing.T, v *state.View) {
				if h, _ := v.Manifest(fleet.DefaultGroup, fleet.ManifestConfig); h.Canary != nil {
					t.Errorf("%+v", h.Canary)
				}
			},
		},
		{name: "canary manifest skips generation", when: advanceCanary("n1", 3), wantErr: fleet.ErrStale},
		{name: "canary is unknown node", when: advanceCanary("n9", 2), wantErr: fleet.ErrNotFound},
		{
			name:  "deleted with tenant",
			given: []command.Body{tenant("gamma"), command.TenantQuarantine{Tenant: "gamma"}},
			when:  command.TenantDelete{ID: "gamma"}, tenant: "gamma", then: func(t *testing.T, v *state.View) {
				if n := len(v.TenantRollouts()); n != 0 {
					t.Errorf("got %d rollouts, want 0", n)
				}
			},
		},
	})
}

func TestTenantRollout_FaultOpensOneIncident(t *testing.T) {
	w := populated(t).mustApply(t, withCanary(3)...)
	for i, id := range []fleet.RuleID{"r2", "r3", "r4"} {
		stop := fleet.RolloutStep{
			Tenant: "acme", From: fleet.RolloutWaiting, To: fleet.RolloutStopped, Node: "n1", EngineFault: i > 0,
		}
		w.mustApply(t, rule(id, "acme"), command.RolloutsAdvance{Steps: []fleet.RolloutStep{stop}})
		if got := w.state.Read().Incidents(); len(got) != min(i, 1) {
			t.Errorf("after %s: %+v", id, got)
		}
	}
}

// A member of another version may have worded the title differently.
func TestTenantRollout_FaultIncidentIgnoresTitle(t *testing.T) {
	stop := command.RolloutsAdvance{Steps: []fleet.RolloutStep{
		{Tenant: "acme", From: fleet.RolloutWaiting, To: fleet.RolloutStopped, Node: "n1", EngineFault: true},
	}}
	w := populated(t).mustApply(t, withCanary(3)...).mustApply(t, rule("r2", "acme"), stop)
	tx := w.state.Write()
	i := tx.Incidents()[0]
	i.Title = "reworded"
	tx.PutIncident(i)
	tx.Commit()
	w.mustApply(t, rule("r3", "acme"), stop)
	if got := len(w.state.Read().Incidents()); got != 1 {
		t.Errorf("got %d incidents, want 1", got)
	}
}

func TestKillSwitches(t *testing.T) {
	activate := func(kind fleet.KillSwitchType, value string, tenantID fleet.TenantID) command.KillSwitchPut {
		return command.KillSwitchPut{Kind: kind, Value: value, Tenant: tenantID, ExpiresAt: noon.Add(time.Hour)}
	}
	stale := fleet.SwitchChange{Number: 1, From: []fleet.BundleSwitch{{Type: fleet.KillEngine}}}
	runCases(t, []testCase{
		{name: "audited", when: activate(fleet.KillManagedRule, "942100", ""), object: "killswitch/managed-rule-942100"},
		{
			name: "tenant switch applies only to its group", when: activate(fleet.KillEngine, "", "acme"),
			tenant: "acme", then: func(t *testing.T, v *state.View) {
				if own, other := v.Switches(fleet.DefaultGroup), v.Switches("second"); len(own) != 1 || len(other) != 0 {
					t.Error(own, other)
				}
			},
		},
		{
			name: "rollout from stale switches", wantErr: fleet.ErrConflict,
			when: command.NodeRolloutStart{
				Rollout: fleet.NodeRollout{ID: "ro1", Group: fleet.DefaultGroup, To: stale.Release(), Switches: stale},
			},
		},
		{
			name: "tenant switch is audited for the tenant", when: activate(fleet.KillMode, "monitoring", "acme"),
			tenant: "acme",
		},
		{name: "unknown type", when: activate("everything", "", ""), wantErr: fleet.ErrInvalid, errContains: "use one of"},
		{
			name: "masks cannot be disabled", when: activate(fleet.KillRuleKind, "sensitive_data", ""),
			wantErr: fleet.ErrInvalid, errContains: "masking rules",
		},
		{name: "block mode", when: activate(fleet.KillMode, "block", ""), wantErr: fleet.ErrInvalid},
		{name: "unknown tenant", when: activate(fleet.KillEngine, "", "gamma"), wantErr: fleet.ErrNotFound},
		{
			name: "missing expiry", when: command.KillSwitchPut{Kind: fleet.KillEngine}, wantErr: fleet.ErrInvalid,
			errContains: "must expire",
		},
		{name: "delete inactive switch", when: command.KillSwitchDelete{ID: "engine"}, wantErr: fleet.ErrNotFound},
	})
}
