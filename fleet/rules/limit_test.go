package rules_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

func TestLimits_DecoyValuesDoNotEvade(t *testing.T) {
	set, err := rules.Compile([]fleet.BundleRule{{ID: "r", Spec: fleet.RuleSpec{Kind: fleet.RuleRateLimit, Point: fleet.Point{{"get", "u"}}, RateLimit: &fleet.RateLimit{Requests: 1}}}})
	if err != nil {
		t.Fatal(err)
	}
	limits := func(word string, n int) []rules.Limit {
		var query strings.Builder
		for i := range n {
			fmt.Fprintf(&query, "u=%s%d&", word, i)
		}
		return set.Limits(request.Parse(request.Input{URI: "/?" + query.String() + "u=victim"}, request.Limits{}), time.Time{})
	}
	for n := range 10 {
		first, second := limits("a", n), limits("b", n)
		if len(first) > 5 || !slices.ContainsFunc(first, func(l rules.Limit) bool { return slices.Contains(second, l) }) {
			t.Errorf("with %d decoy values: got counters %v and %v, want at most 5 with one shared", n, first, second)
		}
	}
}
