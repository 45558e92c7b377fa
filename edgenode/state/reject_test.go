package state_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

// badBundle is a tenant bundle that must be rejected with reason.
type badBundle struct {
	name   string
	kind   fleet.ManifestKind
	bundle any
	reason string
}

// newerRelease is part of the reason for a bundle that is too new for the node.
const newerRelease = "settings that node release dev does not support"

// badBundles returns bundles that a faulty or newer control plane might send.
func badBundles(c *control) []badBundle {
	manyHosts, manyRules := hosts("acme"), ruleset("x")
	for range fleet.MaxHostsPerTenant + 1 {
		manyHosts.Hosts = append(manyHosts.Hosts, fleet.HostConfig{})
	}
	for i := range fleet.MaxRulesPerTenant {
		manyRules.Rules = append(manyRules.Rules, fleet.BundleRule{ID: fleet.RuleID(fmt.Sprint("m", i))})
	}
	wrongKey := c.certificate("acme", "api.example.com", 2, 5)
	wrongKey.Key = c.certificate("acme", "api.example.com", 2, 5).Key
	otherName := c.certificate("acme", "b.example.com", 2, 5)
	otherName.Host = "api.example.com"
	certs := func(b fleet.BundleCert) any {
		return fleet.CertsBundle{Tenant: "acme", Certificates: []fleet.BundleCert{b}}
	}
	metadata := hosts("acme", "x.example.com")
	metadata.Hosts[0].Origins[0].URL = "http://169.254.169.254"
	twice := ruleset("x")
	twice.Rules = append(twice.Rules, twice.Rules[0])
	return []badBundle{
		{"invalid regex", fleet.ManifestRuleset, ruleset("("), "missing closing"},
		{"empty pattern", fleet.ManifestRuleset, ruleset(""), "pattern"},
		{"regex expansion", fleet.ManifestRuleset, ruleset("((((x{1,1000}){1,1000}){1,1000}){1,1000})"), "repeat"},
		{"too many rules", fleet.ManifestRuleset, manyRules, "the limit is"},
		{
			"million rules", fleet.ManifestRuleset,
			[]byte(`{"tenant":"acme","rules":[` + strings.Repeat("null,", 999_999) + `null]}`), "more than 500000 values",
		},
		{"duplicate rule", fleet.ManifestRuleset, twice, "twice"},
		{"null", fleet.ManifestRuleset, []byte("null"), "names tenant"},
		{"empty object", fleet.ManifestConfig, []byte("{}"), "names tenant"},
		{"nothing", fleet.ManifestConfig, []byte(""), "EOF"},
		{"null fields", fleet.ManifestConfig, []byte(`{"tenant":null,"hosts":null}`), "names tenant"},
		{"too many hosts", fleet.ManifestConfig, manyHosts, "the limit is 5000"},
		{
			"newer config format", fleet.ManifestConfig, []byte(`{"tenant":"acme","hosts":[{"new":1}],"format":99}`),
			newerRelease,
		},
		{"newer rules format", fleet.ManifestRuleset, fleet.RulesetBundle{Tenant: "acme", Format: 99}, newerRelease},
		{"unknown field", fleet.ManifestConfig, []byte(`{"tenant":"acme","x":1}`), "unknown field"},
		{"wrong tenant", fleet.ManifestConfig, hosts("b", "b.example.com"), `names tenant "b"`},
		{"duplicate host", fleet.ManifestConfig, hosts("acme", "x.example.com", "x.example.com"), "twice"},
		{"metadata service origin", fleet.ManifestConfig, metadata, "metadata"},
		{"mismatched key", fleet.ManifestCerts, certs(wrongKey), "cannot decrypt"},
		{
			"key from another tenant", fleet.ManifestCerts, certs(c.certificate("other", "api.example.com", 2, 5)),
			"cannot decrypt",
		},
		{"certificate for another name", fleet.ManifestCerts, certs(otherName), "cannot decrypt"},
	}
}

func TestApply_IsolatesBadBundle(t *testing.T) {
	c := newControl(t)
	for _, tt := range badBundles(c) {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			e := c.open(dir)
			c.applyAll(e)
			before := served(e)
			others := map[fleet.ManifestKind]any{
				fleet.ManifestConfig:  hosts("beta", "beta.example.com"),
				fleet.ManifestRuleset: fleet.RulesetBundle{Tenant: "beta"},
				fleet.ManifestCerts: fleet.CertsBundle{
					Tenant: "beta", Certificates: []fleet.BundleCert{c.certificate("beta", "beta.example.com", 1, 5)},
				},
			}
			reports := c.apply(e, c.envelope(5),
				c.manifest(tt.kind, 2, map[fleet.TenantID]any{"acme": tt.bundle, "beta": others[tt.kind]}))
			if len(reports) != 1 || reports[0].Reason != "" {
				t.Fatalf("manifest was not applied: %+v", reports)
			}
			check := func(e edge) {
				t.Helper()
				rejected := e.Rejected()
				if len(rejected) != 1 || rejected[0].Tenant != "acme" || rejected[0].Kind != tt.kind ||
					!strings.Contains(rejected[0].Reason, tt.reason) {
					t.Errorf("rejected %+v, want a reason with %q", rejected, tt.reason)
				} else if (rejected[0].RequiredFormat == 99) != (tt.reason == newerRelease) {
					t.Errorf("RequiredFormat = %d", rejected[0].RequiredFormat)
				}
				after := served(e)
				if fmt.Sprint(after["api.example.com"]) != fmt.Sprint(before["api.example.com"]) {
					t.Errorf("tenant's host = %v, want %v", after["api.example.com"], before["api.example.com"])
				}
				if _, ok := e.table.Lookup("api.example.com"); !ok {
					t.Error("tenant lost its certificate")
				}
				if _, ok := e.table.Lookup("beta.example.com"); tt.kind == fleet.ManifestCerts && !ok ||
					tt.kind == fleet.ManifestConfig && after["beta.example.com"] == nil {
					t.Error("the other tenant's change was not applied")
				}
			}
			check(e)
			check(c.open(dir)) // loads the substitute bundle from disk
			c.apply(e, c.envelope(5), c.manifest(tt.kind, 3, map[fleet.TenantID]any{"beta": others[tt.kind]}))
			if rejected := e.Rejected(); len(rejected) != 0 {
				t.Errorf("still rejected: %+v", rejected)
			}
		})
	}
}

func TestRollBackRules(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e := c.open(dir)
	c.applyAll(e)
	rules := func(e edge) any { return e.Snapshot().Hosts["api.example.com"].Rules }
	good := rules(e)
	c.apply(e, nil, c.manifest(fleet.ManifestRuleset, 2, oneTenant(ruleset("panics"))))
	panicking := e.Snapshot().Hosts["api.example.com"].Rules
	if rules(e) == good {
		t.Fatal("the new rules are not served")
	}
	e.RollBackRules(t.Context(), "beta", panicking)
	e.RollBackRules(t.Context(), "acme", nil)
	if rules(e) == good {
		t.Error("rules were rolled back for another tenant's panic")
	}
	e.RollBackRules(t.Context(), "acme", panicking)
	e.RollBackRules(t.Context(), "acme", panicking) // from a request that was in flight
	if rejected := e.Rejected(); rules(e) != good || len(rejected) != 1 || !strings.Contains(rejected[0].Reason, "panicked") {
		t.Errorf("rejected %+v", rejected)
	}
	c.apply(e, nil, c.manifest(fleet.ManifestRuleset, 3,
		map[fleet.TenantID]any{"acme": ruleset("panics"), "beta": fleet.RulesetBundle{Tenant: "beta"}}))
	if rules(e) != good || len(e.Rejected()) != 1 {
		t.Error("another tenant's change restored the rejected rules")
	}
	for range 2 { // a restart retries the rules, and they are rolled back again
		e = c.open(dir)
		again := e.Snapshot().Hosts["api.example.com"].Rules
		e.RollBackRules(t.Context(), "acme", again)
		if kept := rules(e); kept == any(again) || len(e.Rejected()) != 1 {
			t.Errorf("after a restart: rejected %+v", e.Rejected())
		}
	}
	good = rules(e)
	c.apply(e, nil, c.manifest(fleet.ManifestRuleset, 4, oneTenant(ruleset("mended"))))
	if rules(e) == good || len(e.Rejected()) != 0 {
		t.Error("the next rules are not served")
	}
	first := rules(e)
	e.RollBackRules(t.Context(), "acme", e.Snapshot().Hosts["api.example.com"].Rules)
	if rules(e) == first {
		t.Error("the next rules were not rolled back")
	}
}
