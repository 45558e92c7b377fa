package fsm_test

import (
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestRulesImport(t *testing.T) {
	entry := func(id fleet.RuleID, pattern string) command.RuleEntry {
		s := rule(id, "acme").Spec
		s.Pattern = pattern
		return command.RuleEntry{ID: id, Spec: s}
	}
	in := func(b command.RulesImport) command.RulesImport {
		b.Tenant = "acme"
		return b
	}
	wantRules := func(want map[fleet.RuleID]string) func(*testing.T, *state.View) {
		return func(t *testing.T, v *state.View) {
			t.Helper()
			got := map[fleet.RuleID]string{}
			for _, r := range v.RulesOf("acme") {
				got[r.ID] = r.Spec.Pattern
			}
			if len(got) != len(want) {
				t.Errorf("got %v, want %v", got, want)
			}
			for id, pattern := range want {
				if got[id] != pattern {
					t.Errorf("%s is %q, want %q", id, got[id], pattern)
				}
			}
		}
	}
	unchanged := wantRules(map[fleet.RuleID]string{"ra": "x"})
	runCases(t, []testCase{
		{name: "add, update and delete", given: []command.Body{rule("rz", "acme")}, when: in(command.RulesImport{Put: []command.RuleEntry{entry("ra", "new"), entry("rn", "y")}, Delete: []fleet.RuleID{"rz"}}), object: "rules/acme", tenant: "acme", then: wantRules(map[fleet.RuleID]string{"ra": "new", "rn": "y"})},
		{name: "invalid rule rejects all", when: in(command.RulesImport{Put: []command.RuleEntry{entry("rn", "y"), entry("ro", "")}}), wantErr: fleet.ErrInvalid, then: unchanged},
		{name: "missing rule rejects all", when: in(command.RulesImport{Put: []command.RuleEntry{entry("rn", "y")}, Delete: []fleet.RuleID{"rb"}}), wantErr: fleet.ErrNotFound, errOmits: "beta", then: unchanged},
		{name: "ID of another tenant", when: in(command.RulesImport{Put: []command.RuleEntry{entry("rb", "y")}}), wantErr: fleet.ErrConflict, errOmits: "beta", then: unchanged},
		{name: "duplicate rule", when: in(command.RulesImport{Put: []command.RuleEntry{entry("rn", "y"), entry("rn", "z")}}), wantErr: fleet.ErrInvalid, then: unchanged},
		{name: "rule both written and deleted", when: in(command.RulesImport{Put: []command.RuleEntry{entry("ra", "y")}, Delete: []fleet.RuleID{"ra"}}), wantErr: fleet.ErrInvalid, then: unchanged},
		{name: "stale base", when: in(command.RulesImport{Put: []command.RuleEntry{entry("rn", "y")}, Base: &command.RulesBase{Count: 1, Revision: 1}}), wantErr: fleet.ErrChanged, then: unchanged},
		{name: "unknown tenant", when: command.RulesImport{Tenant: "gamma"}, wantErr: fleet.ErrNotFound},
	})
}
