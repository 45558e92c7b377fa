package fsm_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestTenantsTokensAndRules(t *testing.T) {
	noHosts := []command.Body{command.HostDelete{Name: "a.example.com", Tenant: "acme"}}
	runCases(t, []testCase{
		{name: "create tenant", when: tenant("gamma"), object: "tenant/gamma", tenant: "gamma"},
		{name: "duplicate tenant", when: tenant("acme"), wantErr: fleet.ErrConflict},
		{
			name: "update unknown tenant", when: with(tenant("gamma"), func(b *command.TenantPut) { b.Create = false }),
			wantErr: fleet.ErrNotFound,
		},
		{name: "tenant with invalid ID", when: tenant("A c m e"), wantErr: fleet.ErrInvalid},
		{
			name:    "tenant in unknown group",
			when:    with(tenant("gamma"), func(b *command.TenantPut) { b.Spec.Group = "nowhere" }),
			wantErr: fleet.ErrNotFound, errContains: "nowhere",
		},
		{
			name: "tenant with unknown form",
			when: with(tenant("gamma"), func(b *command.TenantPut) { b.Spec.Form = "x" }), wantErr: fleet.ErrInvalid,
		},
		{
			name:    "tenant name too long",
			when:    with(tenant("gamma"), func(b *command.TenantPut) { b.Spec.Name = strings.Repeat("x", 129) }),
			wantErr: fleet.ErrInvalid,
		},
		{
			name: "too many allowed origin ranges",
			when: with(tenant("gamma"), func(b *command.TenantPut) {
				b.Spec.AllowedOrigins = make([]netip.Prefix, 65)
			}), wantErr: fleet.ErrInvalid,
		},
		{
			name:    "update tenant with stale revision",
			when:    with(tenant("acme"), func(b *command.TenantPut) { b.Put = command.Put{IfRevision: 999} }),
			wantErr: fleet.ErrConflict, errContains: "reload it",
		},
		{
			name: "delete tenant with hosts", when: command.TenantDelete{ID: "acme"}, wantErr: fleet.ErrConflict,
			errContains: "still has 1 hosts",
		},
		{
			name: "delete tenant deletes tokens and rules", given: noHosts, when: command.TenantDelete{ID: "acme"},
			object: "tenant/acme", tenant: "acme", then: func(t *testing.T, v *state.View) {
				_, token := v.Token("ta")
				_, rule := v.Rule("ra")
				_, other := v.Token("tb")
				if token || rule || !other {
					t.Error(token, rule, other)
				}
			},
		},
		{
			name: "delete tenant with stale revision", given: noHosts,
			when: command.TenantDelete{ID: "acme", IfRevision: 1}, wantErr: fleet.ErrConflict,
		},
		{name: "delete unknown tenant", when: command.TenantDelete{ID: "gamma"}, wantErr: fleet.ErrNotFound},

		{name: "create token", when: operatorToken("op2"), object: "token/op2"},
		{name: "create tenant token", when: tenantToken("t9", "acme"), object: "token/t9", tenant: "acme"},
		{name: "duplicate token ID", when: tenantToken("tb", "acme"), wantErr: fleet.ErrConflict, errOmits: "beta"},
		{name: "token for unknown tenant", when: tenantToken("t9", "gamma"), wantErr: fleet.ErrNotFound},
		{
			name:    "operator token with tenant",
			when:    with(operatorToken("op2"), func(b *command.TokenIssue) { b.Token.Tenant = "acme" }),
			wantErr: fleet.ErrInvalid,
		},
		{
			name:    "token with unknown role",
			when:    with(operatorToken("op2"), func(b *command.TokenIssue) { b.Token.Role = "root" }),
			wantErr: fleet.ErrInvalid, errContains: "operator or tenant",
		},
		{
			name: "token without hash",
			when: with(operatorToken("op2"), func(b *command.TokenIssue) { b.Token.Hash = nil }), wantErr: fleet.ErrInvalid,
		},
		{
			name: "token comment too long",
			when: with(operatorToken("op2"), func(b *command.TokenIssue) {
				b.Token.Comment = strings.Repeat("x", 1025)
			}), wantErr: fleet.ErrTooLarge,
		},
		{name: "delete token", when: command.TokenDelete{ID: "ta"}, object: "token/ta", tenant: "acme"},
		{
			name: "tenant deletes its token", when: command.TokenDelete{ID: "ta", Tenant: "acme"},
			object: "token/ta", tenant: "acme",
		},
		{
			name: "tenant deletes another tenant's token", when: command.TokenDelete{ID: "tb", Tenant: "acme"},
			wantErr: fleet.ErrNotFound, errContains: "does not exist", errOmits: "beta",
		},
		{
			name: "tenant deletes operator token", when: command.TokenDelete{ID: "op1", Tenant: "acme"},
			wantErr: fleet.ErrNotFound,
		},
		{
			name: "delete last operator token", when: command.TokenDelete{ID: "op1"}, wantErr: fleet.ErrConflict,
			errContains: "create another first",
		},
		{
			name: "delete one of two operator tokens", given: []command.Body{operatorToken("op2")},
			when: command.TokenDelete{ID: "op1"}, object: "token/op1",
		},
		{name: "delete unknown token", when: command.TokenDelete{ID: "t9"}, wantErr: fleet.ErrNotFound},

		{name: "create rule", when: rule("r9", "acme"), object: "rule/r9", tenant: "acme"},
		{
			name: "update rule", when: with(rule("ra", "acme"), func(b *command.RulePut) { b.Create = false }),
			object: "rule/ra", tenant: "acme",
		},
		{name: "rule for unknown tenant", when: rule("r9", "gamma"), wantErr: fleet.ErrNotFound},
		{
			name: "rule ID of another tenant", when: rule("rb", "acme"), wantErr: fleet.ErrConflict,
			errContains: "rule ID rb is in use", errOmits: "beta",
		},
		{
			name: "update another tenant's rule",
			when: with(rule("rb", "acme"), func(b *command.RulePut) { b.Create = false }), wantErr: fleet.ErrNotFound,
			errOmits: "beta",
		},
		{
			name: "delete another tenant's rule", when: command.RuleDelete{ID: "rb", Tenant: "acme"},
			wantErr: fleet.ErrNotFound, errOmits: "beta",
		},
		{
			name: "rule without pattern",
			when: with(rule("r9", "acme"), func(b *command.RulePut) { b.Spec.Pattern = "" }), wantErr: fleet.ErrInvalid,
		},
		{
			name: "rule pattern too long",
			when: with(rule("r9", "acme"), func(b *command.RulePut) {
				b.Spec.Pattern = strings.Repeat("x", fleet.MaxPatternLength+1)
			}), wantErr: fleet.ErrInvalid,
		},
		{name: "too many rule conditions", when: with(rule("r9", "acme"), func(b *command.RulePut) {
			b.Spec.Conditions = make([]fleet.RuleCondition, fleet.MaxConditionsPerRule+1)
		}), wantErr: fleet.ErrTooLarge},
		{name: "rule too large", when: with(rule("r9", "acme"), func(b *command.RulePut) {
			b.Spec.Point = fleet.Point{{strings.Repeat("x", fleet.MaxRuleBytes)}}
		}), wantErr: fleet.ErrTooLarge},
		{
			name: "unknown rule kind", when: with(rule("r9", "acme"), func(b *command.RulePut) { b.Spec.Kind = "lua" }),
			wantErr: fleet.ErrInvalid,
		},
		{
			name: "unknown attack type",
			when: with(rule("r9", "acme"), func(b *command.RulePut) { b.Spec.AttackType = "x" }), wantErr: fleet.ErrInvalid,
		},
		{name: "delete rule", when: command.RuleDelete{ID: "ra", Tenant: "acme"}, object: "rule/ra", tenant: "acme"},
		{
			name: "delete rule with stale revision", when: command.RuleDelete{ID: "ra", Tenant: "acme", IfRevision: 1},
			wantErr: fleet.ErrConflict,
		},
	})
}

func TestTenant_Limits(t *testing.T) {
	w := populated(t)
	tx := w.state.Write()
	for i := range fleet.MaxRulesPerTenant - 1 {
		tx.PutRule(fleet.Rule{ID: fleet.RuleID(fmt.Sprint("r-", i)), Tenant: "acme"})
	}
	for i := range fleet.MaxHostsPerTenant - 1 {
		tx.PutHost(fleet.Host{Name: fleet.HostName(fmt.Sprintf("h%d.example.org", i)), Tenant: "acme"})
	}
	tx.Commit()
	wantTooLarge := func(b command.Body, errContains string) {
		t.Helper()
		r := w.apply(t, b)
		if r.Err == nil || r.Err.Kind != "too_large" || !strings.Contains(r.Err.Message, errContains) {
			t.Errorf("%s: %v", b.Type(), r.Err)
		}
	}
	wantTooLarge(rule("one-more", "acme"), "the limit is 2000")
	wantTooLarge(host("one-more.example.org", "acme", "lz"), "the limit is 5000")
	w.mustApply(t, rule("rb2", "beta"), host("b2.example.org", "beta", "lz"),
		with(rule("ra", "acme"), func(b *command.RulePut) { b.Create = false }),
		with(host("a.example.com", "acme", ""), func(b *command.HostPut) { b.Create = false }))
}

func addTenant(id fleet.TenantID, form fleet.Form, group fleet.GroupName) command.TenantPut {
	return command.TenantPut{Put: create, ID: id, Spec: fleet.TenantSpec{Form: form, Group: group}}
}

func moveTenant(id fleet.TenantID, form fleet.Form, group fleet.GroupName) command.TenantPut {
	return command.TenantPut{ID: id, Spec: fleet.TenantSpec{Form: form, Group: group}}
}

func setForm(form fleet.Form) command.GroupPut {
	return command.GroupPut{Name: "second", Spec: fleet.GroupSpec{Form: form}}
}

// A client-owned group serves only its owner, and a tenant has the form of its group. The group "second" is hybrid.
func TestGroupOwner(t *testing.T) {
	const hybrid, edge = fleet.Hybrid, fleet.SecurityEdge
	type commands = []command.Body
	bank := addTenant("bank", hybrid, "second")
	token := with(joinToken("j9", fleet.JoinNode), func(b *command.JoinTokenPut) { b.Token.Group = "second" })
	node := enroll("j9", "n9", "198.51.100.9")
	ownedByBank := func(t *testing.T, v *state.View) {
		if g, _ := v.Group("second"); g.Owner != "bank" {
			t.Errorf("owner = %q, want bank", g.Owner)
		}
	}
	rejected := func(name string, given commands, when command.Body, want string) testCase {
		return testCase{name: name, given: given, when: when, wantErr: fleet.ErrConflict, errContains: want}
	}
	old := snapshotFile(populated(t).mustApply(t, setForm(edge), addTenant("x", edge, "second")).state)
	runCases(t, []testCase{
		{name: "first tenant becomes the owner", when: bank, tenant: "bank", then: ownedByBank},
		{
			name: "owner is updated", given: commands{bank}, when: moveTenant("bank", hybrid, "second"), tenant: "bank",
			then: ownedByBank,
		},
		{
			name: "group update keeps the owner", given: commands{bank}, when: setForm(hybrid), tenant: "bank",
			then: ownedByBank,
		},
		{
			name: "tenant without hosts moves in", given: commands{tenant("bank")},
			when: moveTenant("bank", hybrid, "second"), tenant: "bank", then: ownedByBank,
		},
		{name: "unused group changes its form", when: setForm(edge)},
		{
			name: "restore keeps the owner", given: append(commands{bank}, stage("r1", oldFile(), 1)...),
			when: restoreOf(t, oldFile(), 1), then: ownedByBank,
		},
		rejected("a second tenant is created", commands{bank}, addTenant("x", hybrid, "second"), "belongs to tenant bank"),
		rejected("a second tenant moves in", commands{bank, tenant("x")}, moveTenant("x", hybrid, "second"),
			"belongs to tenant bank"),
		rejected("another tenant follows a deleted owner", commands{bank, command.TenantDelete{ID: "bank"}},
			addTenant("x", hybrid, "second"), "belongs to tenant bank"),
		rejected("another tenant follows an owner that moved", commands{bank, moveTenant("bank", edge, "default")},
			addTenant("x", hybrid, "second"), "belongs to tenant bank"),
		rejected("a vendor's tenant in a client's group", nil, addTenant("x", edge, "second"), "has the form hybrid"),
		rejected("an on-premise tenant in a hybrid group", nil, addTenant("x", fleet.OnPremise, "second"),
			"has the form hybrid"),
		rejected("a hybrid tenant in the vendor's group", nil, addTenant("x", hybrid, "default"),
			"has the form security_edge"),
		rejected("a tenant changes only its form", nil, moveTenant("acme", hybrid, "default"), "has the form security_edge"),
		rejected("a tenant with hosts moves", nil, moveTenant("acme", hybrid, "second"), "has hosts"),
		rejected("a group with tenants changes its form", commands{setForm(edge), addTenant("x", edge, "second")},
			setForm(hybrid), "cannot change"),
		rejected("a group with an owner changes its form", commands{bank, command.TenantDelete{ID: "bank"}},
			setForm(edge), "cannot change"),
		rejected("a group with a node changes its form", commands{token, node}, setForm(edge), "cannot change"),
		rejected("a group with a join token changes its form", commands{token}, setForm(edge), "cannot change"),
		rejected("a client's node moves to the vendor's group", commands{token, node},
			command.NodePut{
				ID: "n9", Spec: fleet.NodeSpec{Group: "default", Region: "eu", Addresses: node.Spec.Addresses},
			}, "cannot leave"),
		rejected("a restore brings back a tenant of a group that is a client's now",
			append(commands{bank}, stage("r1", old, 1)...), restoreOf(t, old, 1), "places tenant x"),
	})
}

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
		{
			name:  "add, update and delete",
			given: []command.Body{rule("rz", "acme")},
			when: in(command.RulesImport{
				Put: []command.RuleEntry{entry("ra", "new"), entry("rn", "y")}, Delete: []fleet.RuleID{"rz"},
			}), object: "rules/acme", tenant: "acme", then: wantRules(map[fleet.RuleID]string{"ra": "new", "rn": "y"}),
		},
		{
			name:    "invalid rule rejects all",
			when:    in(command.RulesImport{Put: []command.RuleEntry{entry("rn", "y"), entry("ro", "")}}),
			wantErr: fleet.ErrInvalid, then: unchanged,
		},
		{
			name:    "missing rule rejects all",
			when:    in(command.RulesImport{Put: []command.RuleEntry{entry("rn", "y")}, Delete: []fleet.RuleID{"rb"}}),
			wantErr: fleet.ErrNotFound, errOmits: "beta", then: unchanged,
		},
		{
			name: "ID of another tenant", when: in(command.RulesImport{Put: []command.RuleEntry{entry("rb", "y")}}),
			wantErr: fleet.ErrConflict, errOmits: "beta", then: unchanged,
		},
		{
			name:    "duplicate rule",
			when:    in(command.RulesImport{Put: []command.RuleEntry{entry("rn", "y"), entry("rn", "z")}}),
			wantErr: fleet.ErrInvalid, then: unchanged,
		},
		{
			name:    "rule both written and deleted",
			when:    in(command.RulesImport{Put: []command.RuleEntry{entry("ra", "y")}, Delete: []fleet.RuleID{"ra"}}),
			wantErr: fleet.ErrInvalid, then: unchanged,
		},
		{
			name: "stale base",
			when: in(command.RulesImport{
				Put: []command.RuleEntry{entry("rn", "y")}, Base: &command.RulesBase{Count: 1, Revision: 1},
			}), wantErr: fleet.ErrChanged, then: unchanged,
		},
		{name: "unknown tenant", when: command.RulesImport{Tenant: "gamma"}, wantErr: fleet.ErrNotFound},
	})
}
