package rules_test

import (
	"slices"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// Dot segments that reach the origin neither extend an exclusion nor select a more generous rate limit.
func TestRules_DotSegments(t *testing.T) {
	under := func(prefix string) []fleet.RuleCondition {
		return []fleet.RuleCondition{{Type: fleet.MatchEqual, Point: "uri", Value: prefix + "/**"}}
	}
	set, err := rules.Compile([]fleet.BundleRule{
		{ID: "exclusion", Spec: fleet.RuleSpec{Kind: fleet.RuleDisableRule, Rules: []string{"942100"}, Conditions: under("/public")}},
		{ID: "generous", Spec: fleet.RuleSpec{Kind: fleet.RuleRateLimit, RateLimit: &fleet.RateLimit{Requests: 1000, PerSeconds: 1}, Conditions: under("/public")}},
		{ID: "strict", Spec: fleet.RuleSpec{Kind: fleet.RuleRateLimit, RateLimit: &fleet.RateLimit{Requests: 1, PerSeconds: 1}, Conditions: under("/login")}},
	})
	if err != nil {
		t.Fatal(err)
	}
	for path, public := range map[string]bool{
		"/public/x": true, "/public/a/../x": true,
		"/public/../login/x": false, "/login/../public/x": false, "/public/..%2flogin/x": false,
	} {
		req := request.Parse(request.Input{Method: "GET", URI: path, PreservePath: true}, request.Limits{})
		if got := set.Evaluate(req, noon).Disabled(fleet.AttackSQLi, "942100", nil); got != public {
			t.Errorf("%s: excluded = %t, want %t", path, got, public)
		}
		if got := slices.ContainsFunc(set.Limits(req, noon), func(l rules.Limit) bool { return l.Rule == "strict" }); got == public {
			t.Errorf("%s: counted by the strict limit = %t, want %t", path, got, !public)
		}
	}
}
