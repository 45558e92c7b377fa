package rules_test

import (
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

func TestWithKillSwitches(t *testing.T) {
	bundle := []fleet.BundleRule{
		{ID: "detect", Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "attack", AttackType: fleet.AttackSQLi}},
		{ID: "patch", Spec: fleet.RuleSpec{Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", "p"}}}},
		{
			ID: "mode", Spec: fleet.RuleSpec{
				Kind: fleet.RuleMode, Mode: fleet.ModeBlock,
				Conditions: []fleet.RuleCondition{{Type: fleet.MatchEqual, Point: "path[0]", Value: "a"}},
			},
		},
		{ID: "limit", Spec: fleet.RuleSpec{Kind: fleet.RuleRateLimit, RateLimit: &fleet.RateLimit{Requests: 1}}},
		{
			ID: "found", Spec: fleet.RuleSpec{
				Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{fleet.AttackXSS},
			},
		},
		{ID: "header", Spec: fleet.RuleSpec{Kind: fleet.RuleResponseHeader, Header: "X-A", Value: "b"}},
	}
	set, err := rules.Compile(bundle)
	if err != nil {
		t.Fatal(err)
	}
	req := request.Parse(request.Input{
		Method: http.MethodGet, Scheme: "https", Host: "www.acme.example", URI: "/a/?p=attack",
	}, request.Limits{})
	now := time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC)
	for _, tt := range []struct {
		name     string
		switches []fleet.BundleSwitch
		matches  int
		mode     fleet.Mode
		layer    rules.Layer
		headers  int
		engine   bool
	}{
		{"nothing", nil, 2, fleet.ModeBlock, rules.LayerLocation, 1, true},
		{
			"detectors",
			[]fleet.BundleSwitch{{Type: fleet.KillRuleKind, Value: "regex"}},
			1, fleet.ModeBlock,
			rules.LayerLocation, 1, true,
		},
		{
			"virtual patches",
			[]fleet.BundleSwitch{{Type: fleet.KillRuleKind, Value: "vpatch"}},
			1, fleet.ModeBlock,
			rules.LayerLocation, 1, true,
		},
		{
			"headers",
			[]fleet.BundleSwitch{{Type: fleet.KillRuleKind, Value: "set_response_header"}},
			2,
			fleet.ModeBlock, rules.LayerLocation, 0, true,
		},
		{
			"mode rules",
			[]fleet.BundleSwitch{{Type: fleet.KillRuleKind, Value: "mode"}},
			2, fleet.ModeSafeBlocking,
			rules.LayerHost, 1, true,
		},
		{
			"disable rules and an attack type",
			[]fleet.BundleSwitch{
				{Type: fleet.KillAttackType, Value: "sqli"}, {Type: fleet.KillRuleKind, Value: "disable_attack_type"},
			},
			1, fleet.ModeBlock, rules.LayerLocation, 1, true,
		},
		{
			"an attack type",
			[]fleet.BundleSwitch{{Type: fleet.KillAttackType, Value: "sqli"}},
			1, fleet.ModeBlock,
			rules.LayerLocation, 1, true,
		},
		{
			"another attack type",
			[]fleet.BundleSwitch{{Type: fleet.KillAttackType, Value: "xss"}},
			2, fleet.ModeBlock,
			rules.LayerLocation, 1, true,
		},
		{
			"strict modes", []fleet.BundleSwitch{
				{Type: fleet.KillMode, Value: "safe_blocking"}, {Type: fleet.KillMode, Value: "monitoring"},
			}, 2, fleet.ModeMonitoring, rules.LayerKillSwitch, 1, true,
		},
		{
			"the managed rules",
			[]fleet.BundleSwitch{{Type: fleet.KillEngine}},
			2, fleet.ModeBlock,
			rules.LayerLocation, 1, false,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			killed, err := set.WithKillSwitches(tt.switches)
			if err != nil {
				t.Fatal(err)
			}
			mode := killed.Mode(fleet.ModeSafeBlocking, "", req, now)
			if n := len(killed.Evaluate(req, now).Matches); n != tt.matches || mode.Mode != tt.mode ||
				mode.Layer != tt.layer || len(killed.Headers(req, now)) != tt.headers || killed.EngineOff() == tt.engine {
				t.Errorf("got %d matches, mode %+v, headers %v, engine off: %v", n, mode, killed.Headers(req, now),
					killed.EngineOff())
			}
			if killed.Base() != set || len(set.Evaluate(req, now).Matches) != 2 {
				t.Error("the base set was modified")
			}
		})
	}
	if l := set.Limits(req, now); len(l) != 1 || l[0].Key != "a client without an address" {
		t.Errorf("got limits %+v, want one for the missing address", l)
	}
	if killed, err := set.WithKillSwitches([]fleet.BundleSwitch{{Type: fleet.KillRuleKind, Value: "rate_limit"}}); err != nil ||
		len(killed.Limits(req, now)) != 0 || len(set.Limits(req, now)) != 1 {
		t.Errorf("rate limit switch was not applied to the copy only (error %v)", err)
	}
	if killed, err := (*rules.Set)(nil).WithKillSwitches([]fleet.BundleSwitch{{Type: fleet.KillManagedRule, Value: "942100"}}); err != nil ||
		killed.Base() != nil {
		t.Errorf("nil set: want a nil base and no error, got error %v", err)
	}
	if killed, err := set.WithKillSwitches([]fleet.BundleSwitch{{Type: fleet.KillLists}}); err != nil ||
		!killed.ListsOff() || set.ListsOff() {
		t.Errorf("IP list switch was not applied to the copy only (error %v)", err)
	}
	for _, bad := range []fleet.BundleSwitch{
		{Type: "everything"},
		{Type: fleet.KillAttackType, Value: "rate_limit"},
		{Type: fleet.KillRuleKind, Value: "sensitive_data"},
		{Type: fleet.KillMode, Value: "block"},
		{Type: fleet.KillManagedRule, Value: "x"},
		{Type: fleet.KillEngine, Value: "x"},
	} {
		if _, err := set.WithKillSwitches([]fleet.BundleSwitch{bad}); err == nil {
			t.Errorf("%+v was accepted, want an error", bad)
		}
	}
}

func TestWithKillSwitches_EveryKindExceptMasks(t *testing.T) {
	var bundle []fleet.BundleRule
	for i, spec := range []fleet.RuleSpec{
		{Kind: fleet.RuleRegex, Pattern: "attack", AttackType: fleet.AttackSQLi},
		{Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", "p"}}},
		{Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{fleet.AttackXSS}},
		{Kind: fleet.RuleDisableRule, Rules: []string{"930100"}},
		{Kind: fleet.RuleMode, Mode: fleet.ModeBlock},
		{Kind: fleet.RuleSensitiveData, Point: fleet.Point{{"get", "p"}}},
		{Kind: fleet.RuleResponseHeader, Header: "X-A", Value: "b"},
		{Kind: fleet.RuleBlockPage, Page: &fleet.BlockPage{ContentType: "text/html", Body: "no"}},
		{Kind: fleet.RuleRateLimit, RateLimit: &fleet.RateLimit{Requests: 1}},
	} {
		bundle = append(bundle, fleet.BundleRule{ID: fleet.RuleID(fmt.Sprint("r", i)), Spec: spec})
	}
	set, err := rules.Compile(bundle)
	if err != nil {
		t.Fatal(err)
	}
	req := request.Parse(request.Input{Method: http.MethodGet, URI: "/"}, request.Limits{})
	for _, kind := range fleet.RuleKinds {
		killed, err := set.WithKillSwitches([]fleet.BundleSwitch{{Type: fleet.KillRuleKind, Value: string(kind)}})
		if (err != nil) != (kind == fleet.RuleSensitiveData) {
			t.Fatalf("%s: %v", kind, err)
		}
		remaining := killed.Explain(rules.ExplainInput{Host: fleet.ModeBlock, Request: req}).Rules
		if err == nil && (len(remaining) != len(fleet.RuleKinds)-1 ||
			slices.ContainsFunc(remaining, func(r rules.ExplainedRule) bool { return r.Kind == kind })) {
			t.Errorf("without %s: unexpected remaining rules %+v", kind, remaining)
		}
	}
	killed, err := set.WithKillSwitches([]fleet.BundleSwitch{{Type: fleet.KillManagedRule, Value: "942100"}})
	if found := killed.Evaluate(req, time.Time{}); err != nil || !found.Disabled(fleet.AttackSQLi, "942100", nil) ||
		found.Disabled(fleet.AttackSQLi, "942101", nil) {
		t.Errorf("the switch did not disable exactly one managed rule (error %v)", err)
	}
}
