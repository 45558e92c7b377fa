package waf_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

func TestInspect_VirtualPatchBlocksInMonitoring(t *testing.T) {
	typed := fleet.RuleSpec{
		Kind: fleet.RuleVPatch, AttackTypes: []fleet.AttackType{fleet.AttackSQLi}, Point: fleet.Point{{"get", "q"}},
		Comment: "shop CVE",
	}
	for name, test := range map[string]struct {
		rule fleet.RuleSpec
		sent testRequest
		mode fleet.Mode
		want bool
	}{
		"attack at the patched point": {typed, sqli, fleet.ModeMonitoring, true},
		"safe_blocking":               {typed, sqli, fleet.ModeSafeBlocking, true},
		"mode off":                    {typed, sqli, fleet.ModeOff, false},
		"attack elsewhere": {
			typed, testRequest{uri: "/?p=" + url.QueryEscape("' OR 1=1--")}, fleet.ModeMonitoring, false,
		},
		"another attack": {
			typed, testRequest{uri: "/?q=" + url.QueryEscape("<script>alert(1)</script>")}, fleet.ModeMonitoring, false,
		},
		"no attack": {typed, testRequest{uri: "/?q=shoes"}, fleet.ModeMonitoring, false},
		"any request with the parameter": {
			fleet.RuleSpec{Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", "debug"}}},
			testRequest{uri: "/?debug=1"},
			fleet.ModeMonitoring, true,
		},
		"any request without the parameter": {
			fleet.RuleSpec{Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", "debug"}}},
			testRequest{uri: "/?q=1"},
			fleet.ModeMonitoring, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			in := test.sent.input(test.mode)
			in.Rules = tenantRules(t, test.rule)
			d := newEngine(t).Inspect(t.Context(), in)
			if d.Block != test.want || d.EngineError != nil || test.want != (d.Reason == rules.BlockedPatch) {
				t.Fatalf("unexpected decision %+v", d)
			}
			i := slices.Index(types(d), fleet.AttackVPatch)
			if test.want && (i < 0 || d.Events[i].Status != fleet.Blocked || d.Events[i].Rules[0].ID != "r1") ||
				!test.want && i >= 0 {
				t.Errorf("unexpected events %+v", d.Events)
			}
		})
	}
}

func TestInspect_DisableRules(t *testing.T) {
	disableSQLi := fleet.RuleSpec{Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{fleet.AttackSQLi}}
	at := func(s fleet.RuleSpec, p ...[]string) fleet.RuleSpec {
		s.Point = p
		return s
	}
	query := url.QueryEscape("' OR 1=1--")
	d := newEngine(t).Inspect(t.Context(), sqli.input(fleet.ModeBlock))
	if len(d.Events) != 1 {
		t.Fatalf("unexpected decision %+v", d)
	}
	var ids []string
	for _, r := range d.Events[0].Rules {
		ids = append(ids, r.ID)
	}
	for name, test := range map[string]struct {
		rule fleet.RuleSpec
		sent testRequest
		want bool
	}{
		"type everywhere":       {disableSQLi, sqli, false},
		"type at the point":     {at(disableSQLi, []string{"get", "q"}), sqli, false},
		"type at another point": {at(disableSQLi, []string{"get", "p"}), sqli, true},
		"type in the body": {
			at(disableSQLi, []string{"post"}),
			testRequest{method: "POST", uri: "/", contentType: "application/json", body: `{"q":"' OR 1=1--"}`},
			false,
		},
		"one of two parameters": {
			at(disableSQLi, []string{"get", "q"}), testRequest{uri: "/?q=" + query + "&p=" + query}, true,
		},
		"same name in the body": {
			at(disableSQLi, []string{"get", "q"}),
			testRequest{method: "POST", uri: "/?q=" + query, contentType: form, body: "q=" + query},
			true,
		},
		"another attack type remains": {
			disableSQLi, testRequest{uri: "/?q=" + query + "&x=" + url.QueryEscape("<script>alert(1)</script>")}, true,
		},
		"all matching rule IDs": {fleet.RuleSpec{Kind: fleet.RuleDisableRule, Rules: ids}, sqli, false},
		"unrelated rule ID":     {fleet.RuleSpec{Kind: fleet.RuleDisableRule, Rules: []string{"911100"}}, sqli, true},
		"condition does not match": {
			fleet.RuleSpec{
				Kind: fleet.RuleDisableRule, Rules: ids,
				Conditions: []fleet.RuleCondition{{Type: "equal", Point: "path[0]", Value: "blog"}},
			}, sqli, true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			in := test.sent.input(fleet.ModeBlock)
			in.Rules = tenantRules(t, test.rule)
			d := newEngine(t).Inspect(t.Context(), in)
			if d.Block != test.want || d.EngineError != nil {
				t.Fatalf("block %t, want %t: %+v", d.Block, test.want, d)
			}
			if !test.want && len(d.Events) > 0 {
				t.Errorf("got events %+v, want none", d.Events)
			}
		})
	}
}

func TestInspect_LocationMode(t *testing.T) {
	set := tenantRules(t, fleet.RuleSpec{
		Kind: fleet.RuleMode, Mode: fleet.ModeOff,
		Conditions: []fleet.RuleCondition{{Type: "equal", Point: "path[0]", Value: "legacy"}},
	},
		fleet.RuleSpec{Kind: fleet.RuleMode, Mode: fleet.ModeBlock})
	for _, test := range []struct {
		uri   string
		host  fleet.Mode
		want  rules.Setting
		block bool
	}{
		{"/?q=", fleet.ModeMonitoring, rules.Setting{Mode: "monitoring", Layer: "host"}, false},
		{"/?q=", fleet.ModeInherit, rules.Setting{Mode: "block", Layer: "tenant", Rule: "r2"}, true},
		{"/legacy/?q=", fleet.ModeBlock, rules.Setting{Mode: "off", Layer: "location", Rule: "r1"}, false},
	} {
		in := testRequest{uri: test.uri + url.QueryEscape("' OR 1=1--")}.input(test.host)
		in.Rules = set
		d := newEngine(t).Inspect(t.Context(), in)
		if d.Mode != test.want || d.Block != test.block {
			t.Errorf("%s: unexpected decision %+v", test.uri, d)
		}
		if len(d.Events) > 0 && d.Events[0].Mode != test.want.Mode {
			t.Errorf("event has unexpected mode %s", d.Events[0].Mode)
		}
	}
}

func TestInspect_FailPolicy(t *testing.T) {
	closed := fleet.FailPolicy{OverLimit: fleet.FailClose, ConfigNotLoaded: fleet.FailClose, EngineError: fleet.FailClose}
	large := testRequest{method: "POST", uri: "/", contentType: form, body: "a=b"}.input(fleet.ModeBlock)
	raw := large.Request.Input()
	raw.Truncated = true
	large.Request = request.Parse(raw, request.Limits{})
	missing := testRequest{uri: "/"}.input(fleet.ModeBlock)
	missing.RulesMissing = true
	broken := testRequest{uri: "/?q=x1"}.input(fleet.ModeBlock)
	broken.Rules = tenantRules(t, fleet.RuleSpec{
		Kind: fleet.RuleRegex, Pattern: "x1", AttackType: fleet.AttackCustom, Experimental: true,
	})
	broken.Request = nil // provokes a panic in the rules and the engine
	for cause, in := range map[fleet.FailCause]waf.Input{
		fleet.FailOverLimit: large, fleet.FailConfigNotLoaded: missing, fleet.FailEngineError: broken,
	} {
		in.Tenant = "policy"
		for _, test := range []struct {
			mode   fleet.Mode
			policy fleet.FailPolicy
			want   bool
		}{
			{fleet.ModeBlock, closed, true},
			{fleet.ModeBlock, fleet.FailPolicy{}, false},
			{fleet.ModeMonitoring, closed, false},
		} {
			in.Mode, in.FailPolicy = test.mode, test.policy
			d := newEngine(t).Inspect(t.Context(), in)
			if d.Block != test.want || d.Malicious ||
				test.want && (d.Reason != rules.BlockedFailure || d.Cause != cause) || !slices.Contains(d.Failed, cause) {
				t.Errorf("%s in %s: unexpected decision %+v", cause, test.mode, d)
			}
		}
		metrics := httptest.NewRecorder()
		telemetry.Handler().ServeHTTP(metrics, httptest.NewRequest(http.MethodGet, "/metrics", http.NoBody))
		for outcome, n := range map[string]string{"passed": "2", "rejected": "1"} {
			if want := `edgefleet_waf_fail_policy_total{cause="` + string(cause) + `",outcome="` + outcome +
				`",tenant="policy"} ` + n; !strings.Contains(metrics.Body.String(), want) {
				t.Errorf("metrics lack %s", want)
			}
		}
	}
	metrics := httptest.NewRecorder()
	telemetry.Handler().ServeHTTP(metrics, httptest.NewRequest(http.MethodGet, "/metrics", http.NoBody))
	if want := `edgefleet_waf_rule_panics_total{rule="r1",tenant="policy"} 3`; !strings.Contains(metrics.Body.String(),
		want) {
		t.Errorf("metrics lack %s", want)
	}
	if diff := telemetry.Undeclared(); len(diff) > 0 {
		t.Error(diff)
	}
}

func TestInspect_UncountedSkipsMetrics(t *testing.T) {
	in := testRequest{uri: "/"}.input(fleet.ModeBlock)
	in.Tenant = "again"
	for range 2 {
		newEngine(t).Inspect(t.Context(), in)
		in.Uncounted = true
	}
	metrics := httptest.NewRecorder()
	telemetry.Handler().ServeHTTP(metrics, httptest.NewRequest(http.MethodGet, "/metrics", http.NoBody))
	if want := `edgefleet_waf_verdicts_total{tenant="again",verdict="clean"} 1`; !strings.Contains(metrics.Body.String(),
		want) {
		t.Errorf("metrics lack %s", want)
	}
}
