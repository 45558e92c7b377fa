package state_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

// bad is a tenant's bundle that must not be run, and what is said of it.
type bad struct {
	name   string
	kind   fleet.ManifestKind
	bundle any
	reason string
}

// newerRelease is in the reason of a bundle for which the node is too old.
const newerRelease = "settings that the node, of release dev, does not know"

// poison is what a control plane that is broken, or of another version, might send.
func poison(c *control) []bad {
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
	return []bad{
		{"a rule that does not compile", fleet.ManifestRuleset, ruleset("("), "missing closing"},
		{"a rule without a pattern", fleet.ManifestRuleset, ruleset(""), "pattern"},
		{"a regular expression that grows when it is compiled", fleet.ManifestRuleset, ruleset("((((x{1,1000}){1,1000}){1,1000}){1,1000})"), "repeat"},
		{"too many rules", fleet.ManifestRuleset, manyRules, "the limit is"},
		{"a million rules", fleet.ManifestRuleset, []byte(`{"tenant":"acme","rules":[` + strings.Repeat("null,", 999_999) + `null]}`), "more than 500000 values"},
		{"a rule that is there twice", fleet.ManifestRuleset, twice, "twice"},
		{"null", fleet.ManifestRuleset, []byte("null"), "names tenant"},
		{"an empty object", fleet.ManifestConfig, []byte("{}"), "names tenant"},
		{"nothing", fleet.ManifestConfig, []byte(""), "EOF"},
		{"null hosts of nobody", fleet.ManifestConfig, []byte(`{"tenant":null,"hosts":null}`), "names tenant"},
		{"too many hosts", fleet.ManifestConfig, manyHosts, "the limit is 5000"},
		{"a setting of a newer release", fleet.ManifestConfig, []byte(`{"tenant":"acme","hosts":[{"new":1}],"format":99}`), newerRelease},
		{"rules with a newer meaning", fleet.ManifestRuleset, fleet.RulesetBundle{Tenant: "acme", Format: 99}, newerRelease},
		{"an unknown field", fleet.ManifestConfig, []byte(`{"tenant":"acme","x":1}`), "unknown field"},
		{"a bundle of another tenant", fleet.ManifestConfig, hosts("b", "b.example.com"), `names tenant "b"`},
		{"a host twice", fleet.ManifestConfig, hosts("acme", "x.example.com", "x.example.com"), "twice"},
		{"an origin that is a metadata service", fleet.ManifestConfig, metadata, "metadata"},
		{"a key that does not match its chain", fleet.ManifestCerts, certs(wrongKey), "does not open"},
		{"a key moved from another tenant", fleet.ManifestCerts, certs(c.certificate("other", "api.example.com", 2, 5)), "does not open"},
		{"a certificate for another name", fleet.ManifestCerts, certs(otherName), "does not open"},
	}
}

func TestOneTenantsBadBundleIsRefusedAndTheOthersGetTheirs(t *testing.T) {
	c := newControl(t)
	for _, tt := range poison(c) {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			e := c.open(dir)
			c.all(e)
			before := served(e)
			others := map[fleet.ManifestKind]any{
				fleet.ManifestConfig: hosts("beta", "beta.example.com"), fleet.ManifestRuleset: fleet.RulesetBundle{Tenant: "beta"},
				fleet.ManifestCerts: fleet.CertsBundle{Tenant: "beta", Certificates: []fleet.BundleCert{c.certificate("beta", "beta.example.com", 1, 5)}},
			}
			reports := c.apply(e, c.envelope(5), c.head(tt.kind, 2, map[fleet.TenantID]any{"acme": tt.bundle, "beta": others[tt.kind]}))
			if len(reports) != 1 || reports[0].Reason != "" {
				t.Fatalf("the head is not applied: %+v", reports)
			}
			look := func(e edge) {
				t.Helper()
				refused := e.Rejected()
				if len(refused) != 1 || refused[0].Tenant != "acme" || refused[0].Kind != tt.kind || !strings.Contains(refused[0].Reason, tt.reason) {
					t.Errorf("refused %+v, want a reason with %q", refused, tt.reason)
				} else if (refused[0].RequiredFormat == 99) != (tt.reason == newerRelease) {
					t.Errorf("it needs format %d", refused[0].RequiredFormat)
				}
				after := served(e)
				if fmt.Sprint(after["api.example.com"]) != fmt.Sprint(before["api.example.com"]) {
					t.Errorf("the tenant has %v, had %v", after["api.example.com"], before["api.example.com"])
				}
				if _, ok := e.table.Lookup("api.example.com"); !ok {
					t.Error("the tenant has no certificate any more")
				}
				if _, ok := e.table.Lookup("beta.example.com"); tt.kind == fleet.ManifestCerts && !ok || tt.kind == fleet.ManifestConfig && after["beta.example.com"] == nil {
					t.Error("another tenant waits")
				}
			}
			look(e)
			look(c.open(dir)) // with the bundle that was kept, from disk
			c.apply(e, c.envelope(5), c.head(tt.kind, 3, map[fleet.TenantID]any{"beta": others[tt.kind]}))
			if refused := e.Rejected(); len(refused) != 0 {
				t.Errorf("still refused: %+v", refused)
			}
		})
	}
}

func TestRulesThatPanicGiveWayToThoseBefore(t *testing.T) {
	c, dir := newControl(t), t.TempDir()
	e := c.open(dir)
	c.all(e)
	rules := func(e edge) any { return e.Snapshot().Hosts["api.example.com"].Rules }
	good := rules(e)
	c.apply(e, nil, c.head(fleet.ManifestRuleset, 2, oneTenant(ruleset("panics"))))
	worse := e.Snapshot().Hosts["api.example.com"].Rules
	if rules(e) == good {
		t.Fatal("the new rules are not served")
	}
	e.RollBackRules(t.Context(), "beta", worse)
	e.RollBackRules(t.Context(), "acme", nil)
	if rules(e) == good {
		t.Error("rules went back for another tenant's")
	}
	e.RollBackRules(t.Context(), "acme", worse)
	e.RollBackRules(t.Context(), "acme", worse) // of a request that was under way
	if refused := e.Rejected(); rules(e) != good || len(refused) != 1 || !strings.Contains(refused[0].Reason, "panicked") {
		t.Errorf("refused %+v", refused)
	}
	c.apply(e, nil, c.head(fleet.ManifestRuleset, 3, map[fleet.TenantID]any{"acme": ruleset("panics"), "beta": fleet.RulesetBundle{Tenant: "beta"}}))
	if rules(e) != good || len(e.Rejected()) != 1 {
		t.Error("another tenant's change brought the rules back")
	}
	for range 2 { // a restart tries them again, and they give way again
		e = c.open(dir)
		again := e.Snapshot().Hosts["api.example.com"].Rules
		e.RollBackRules(t.Context(), "acme", again)
		if kept := rules(e); kept == any(again) || len(e.Rejected()) != 1 {
			t.Errorf("after a restart: refused %+v", e.Rejected())
		}
	}
	good = rules(e)
	c.apply(e, nil, c.head(fleet.ManifestRuleset, 4, oneTenant(ruleset("mended"))))
	if rules(e) == good || len(e.Rejected()) != 0 {
		t.Error("the next rules are not served")
	}
	first := rules(e)
	e.RollBackRules(t.Context(), "acme", e.Snapshot().Hosts["api.example.com"].Rules)
	if rules(e) == first {
		t.Error("the tenant's next rules do not give way")
	}
}
