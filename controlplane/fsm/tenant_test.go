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
		{name: "update unknown tenant", when: with(tenant("gamma"), func(b *command.TenantPut) { b.Create = false }), wantErr: fleet.ErrNotFound},
		{name: "tenant with invalid ID", when: tenant("A c m e"), wantErr: fleet.ErrInvalid},
		{name: "tenant in unknown group", when: with(tenant("gamma"), func(b *command.TenantPut) { b.Spec.Group = "nowhere" }), wantErr: fleet.ErrNotFound, errContains: "nowhere"},
		{name: "tenant with unknown form", when: with(tenant("gamma"), func(b *command.TenantPut) { b.Spec.Form = "x" }), wantErr: fleet.ErrInvalid},
		{name: "tenant name too long", when: with(tenant("gamma"), func(b *command.TenantPut) { b.Spec.Name = strings.Repeat("x", 129) }), wantErr: fleet.ErrInvalid},
		{name: "too many allowed origin ranges", when: with(tenant("gamma"), func(b *command.TenantPut) { b.Spec.AllowedOrigins = make([]netip.Prefix, 65) }), wantErr: fleet.ErrInvalid},
		{name: "update tenant with stale revision", when: with(tenant("acme"), func(b *command.TenantPut) { b.Put = command.Put{IfRevision: 999} }), wantErr: fleet.ErrConflict, errContains: "reload it"},
		{name: "delete tenant with hosts", when: command.TenantDelete{ID: "acme"}, wantErr: fleet.ErrConflict, errContains: "still has 1 hosts"},
		{name: "delete tenant deletes tokens and rules", given: noHosts, when: command.TenantDelete{ID: "acme"}, object: "tenant/acme", tenant: "acme", then: func(t *testing.T, v *state.View) {
			_, token := v.Token("ta")
			_, rule := v.Rule("ra")
			_, other := v.Token("tb")
			if token || rule || !other {
				t.Error(token, rule, other)
			}
		}},
		{name: "delete tenant with stale revision", given: noHosts, when: command.TenantDelete{ID: "acme", IfRevision: 1}, wantErr: fleet.ErrConflict},
		{name: "delete unknown tenant", when: command.TenantDelete{ID: "gamma"}, wantErr: fleet.ErrNotFound},

		{name: "create token", when: operatorToken("op2"), object: "token/op2"},
		{name: "create tenant token", when: tenantToken("t9", "acme"), object: "token/t9", tenant: "acme"},
		{name: "duplicate token ID", when: tenantToken("tb", "acme"), wantErr: fleet.ErrConflict, errOmits: "beta"},
		{name: "token for unknown tenant", when: tenantToken("t9", "gamma"), wantErr: fleet.ErrNotFound},
		{name: "operator token with tenant", when: with(operatorToken("op2"), func(b *command.TokenPut) { b.Token.Tenant = "acme" }), wantErr: fleet.ErrInvalid},
		{name: "token with unknown role", when: with(operatorToken("op2"), func(b *command.TokenPut) { b.Token.Role = "root" }), wantErr: fleet.ErrInvalid, errContains: "operator or tenant"},
		{name: "token without hash", when: with(operatorToken("op2"), func(b *command.TokenPut) { b.Token.Hash = nil }), wantErr: fleet.ErrInvalid},
		{name: "token comment too long", when: with(operatorToken("op2"), func(b *command.TokenPut) { b.Token.Comment = strings.Repeat("x", 1025) }), wantErr: fleet.ErrTooLarge},
		{name: "delete token", when: command.TokenDelete{ID: "ta"}, object: "token/ta", tenant: "acme"},
		{name: "tenant deletes its token", when: command.TokenDelete{ID: "ta", Tenant: "acme"}, object: "token/ta", tenant: "acme"},
		{name: "tenant deletes another tenant's token", when: command.TokenDelete{ID: "tb", Tenant: "acme"}, wantErr: fleet.ErrNotFound, errContains: "does not exist", errOmits: "beta"},
		{name: "tenant deletes operator token", when: command.TokenDelete{ID: "op1", Tenant: "acme"}, wantErr: fleet.ErrNotFound},
		{name: "delete last operator token", when: command.TokenDelete{ID: "op1"}, wantErr: fleet.ErrConflict, errContains: "create another first"},
		{name: "delete one of two operator tokens", given: []command.Body{operatorToken("op2")}, when: command.TokenDelete{ID: "op1"}, object: "token/op1"},
		{name: "delete unknown token", when: command.TokenDelete{ID: "t9"}, wantErr: fleet.ErrNotFound},

		{name: "create rule", when: rule("r9", "acme"), object: "rule/r9", tenant: "acme"},
		{name: "update rule", when: with(rule("ra", "acme"), func(b *command.RulePut) { b.Create = false }), object: "rule/ra", tenant: "acme"},
		{name: "rule for unknown tenant", when: rule("r9", "gamma"), wantErr: fleet.ErrNotFound},
		{name: "rule ID of another tenant", when: rule("rb", "acme"), wantErr: fleet.ErrConflict, errContains: "rule ID rb is in use", errOmits: "beta"},
		{name: "update another tenant's rule", when: with(rule("rb", "acme"), func(b *command.RulePut) { b.Create = false }), wantErr: fleet.ErrNotFound, errOmits: "beta"},
		{name: "delete another tenant's rule", when: command.RuleDelete{ID: "rb", Tenant: "acme"}, wantErr: fleet.ErrNotFound, errOmits: "beta"},
		{name: "rule without pattern", when: with(rule("r9", "acme"), func(b *command.RulePut) { b.Spec.Pattern = "" }), wantErr: fleet.ErrInvalid},
		{name: "rule pattern too long", when: with(rule("r9", "acme"), func(b *command.RulePut) { b.Spec.Pattern = strings.Repeat("x", fleet.MaxPatternLength+1) }), wantErr: fleet.ErrInvalid},
		{name: "too many rule conditions", when: with(rule("r9", "acme"), func(b *command.RulePut) {
			b.Spec.Conditions = make([]fleet.RuleCondition, fleet.MaxConditionsPerRule+1)
		}), wantErr: fleet.ErrTooLarge},
		{name: "rule too large", when: with(rule("r9", "acme"), func(b *command.RulePut) {
			b.Spec.Point = fleet.Point{{strings.Repeat("x", fleet.MaxRuleBytes)}}
		}), wantErr: fleet.ErrTooLarge},
		{name: "unknown rule kind", when: with(rule("r9", "acme"), func(b *command.RulePut) { b.Spec.Kind = "lua" }), wantErr: fleet.ErrInvalid},
		{name: "unknown attack type", when: with(rule("r9", "acme"), func(b *command.RulePut) { b.Spec.AttackType = "x" }), wantErr: fleet.ErrInvalid},
		{name: "delete rule", when: command.RuleDelete{ID: "ra", Tenant: "acme"}, object: "rule/ra", tenant: "acme"},
		{name: "delete rule with stale revision", when: command.RuleDelete{ID: "ra", Tenant: "acme", IfRevision: 1}, wantErr: fleet.ErrConflict},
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
	w.mustApply(t, rule("rb2", "beta"), host("b2.example.org", "beta", "lz"), with(rule("ra", "acme"), func(b *command.RulePut) { b.Create = false }),
		with(host("a.example.com", "acme", ""), func(b *command.HostPut) { b.Create = false }))
}
