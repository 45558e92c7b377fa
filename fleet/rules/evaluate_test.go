package rules_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

func TestValidate_FieldsPerKind(t *testing.T) {
	page := &fleet.BlockPage{ContentType: "text/html", Body: "no"}
	sqli := []fleet.AttackType{fleet.AttackSQLi}
	for name, test := range map[string]struct {
		spec  fleet.RuleSpec
		field string
	}{
		"unknown kind":        {fleet.RuleSpec{Kind: "rewrite"}, "kind"},
		"valid mode":          {fleet.RuleSpec{Kind: "mode", Mode: "safe_blocking"}, ""},
		"invalid mode":        {fleet.RuleSpec{Kind: "mode", Mode: "inherit"}, "mode"},
		"missing mode":        {fleet.RuleSpec{Kind: "mode"}, "mode"},
		"mode with a pattern": {fleet.RuleSpec{Kind: "mode", Mode: "off", Pattern: "x"}, "pattern"},
		"mode with a point": {
			fleet.RuleSpec{Kind: "mode", Mode: "off", Point: fleet.Point{{"get", "q"}}}, "point",
		},
		"detector with a mode": {
			fleet.RuleSpec{Kind: "regex", Pattern: "x", AttackType: "sqli", Mode: "off"}, "mode",
		},
		"detector without a type": {fleet.RuleSpec{Kind: "regex", Pattern: "x"}, "attack_type"},
		"patch for a type":        {fleet.RuleSpec{Kind: "vpatch", AttackTypes: sqli}, ""},
		"patch for a parameter":   {fleet.RuleSpec{Kind: "vpatch", Point: fleet.Point{{"get", "q"}}}, ""},
		"unrestricted patch":      {fleet.RuleSpec{Kind: "vpatch"}, "point"},
		"patch with type and pattern": {
			fleet.RuleSpec{Kind: "vpatch", AttackTypes: sqli, Pattern: "x"}, "pattern",
		},
		"experimental patch": {
			fleet.RuleSpec{Kind: "vpatch", AttackTypes: sqli, Experimental: true}, "experimental",
		},
		"patch for an unknown type": {
			fleet.RuleSpec{Kind: "vpatch", AttackTypes: []fleet.AttackType{"sql"}}, "attack_types",
		},
		"duplicate type": {
			fleet.RuleSpec{Kind: "disable_attack_type", AttackTypes: []fleet.AttackType{"sqli", "sqli"}}, "attack_types",
		},
		"disabled type": {
			fleet.RuleSpec{Kind: "disable_attack_type", AttackTypes: sqli, Point: fleet.Point{{"post"}}}, "",
		},
		"valid disabled rule": {
			fleet.RuleSpec{Kind: "disable_rule", Rules: []string{"942100", "rule-1"}}, "",
		},
		"no disabled rule":            {fleet.RuleSpec{Kind: "disable_rule"}, "rules"},
		"disabled rule without an id": {fleet.RuleSpec{Kind: "disable_rule", Rules: []string{"a b"}}, "rules"},
		"sensitive data at a point": {
			fleet.RuleSpec{Kind: "sensitive_data", Point: fleet.Point{{"get", "q"}}}, "",
		},
		"sensitive data by a pattern":             {fleet.RuleSpec{Kind: "sensitive_data", Pattern: `\d{16}`}, ""},
		"sensitive data without point or pattern": {fleet.RuleSpec{Kind: "sensitive_data"}, "point"},
		"valid header": {
			fleet.RuleSpec{Kind: "set_response_header", Header: "X-Frame-Options", Value: "DENY"}, "",
		},
		"reserved header": {
			fleet.RuleSpec{Kind: "set_response_header", Header: "Content-length", Value: "0"}, "header",
		},
		"header with a line break": {
			fleet.RuleSpec{Kind: "set_response_header", Header: "X-A", Value: "b\r\nSet-Cookie: a=b"}, "value",
		},
		"header with a bad name": {
			fleet.RuleSpec{Kind: "set_response_header", Header: "X A", Value: "b"}, "header",
		},
		"valid page": {fleet.RuleSpec{Kind: "block_page", Page: page}, ""},
		"valid JSON page": {
			fleet.RuleSpec{
				Kind: "block_page", Page: &fleet.BlockPage{ContentType: "application/json", Body: `{"id":"{{request_id}}"}`},
			}, "",
		},
		"invalid JSON page": {
			fleet.RuleSpec{
				Kind: "block_page", Page: &fleet.BlockPage{ContentType: "application/json", Body: `{"id":{{request_id}}`},
			}, "page.body",
		},
		"page with unsupported content type": {
			fleet.RuleSpec{Kind: "block_page", Page: &fleet.BlockPage{ContentType: "text/plain", Body: "no"}},
			"page.content_type",
		},
		"page with status 200": {
			fleet.RuleSpec{
				Kind: "block_page", Page: &fleet.BlockPage{ContentType: "text/html", Status: 200, Body: "no"},
			}, "page.status",
		},
		"page over the limit": {
			fleet.RuleSpec{
				Kind: "block_page",
				Page: &fleet.BlockPage{ContentType: "text/html", Body: strings.Repeat("a", fleet.MaxBlockPageBytes+1)},
			}, "page.body",
		},
	} {
		t.Run(name, func(t *testing.T) {
			err := rules.Validate(test.spec)
			if test.field == "" {
				if err != nil {
					t.Fatal(err)
				}
				return
			}
			if err == nil || fleet.AsError(err).Field != test.field {
				t.Errorf("got %v, want an error for field %s", err, test.field)
			}
		})
	}
}

func TestAdmit_EnforcesBudget(t *testing.T) {
	for name, pattern := range map[string]string{
		"nested repetition":      `((a{1,100}b){1,100}c){1,10}`,
		"repeated large class":   `[a-z0-9]{999}[a-z]{999}[a-z]{999}[a-z]{999}[a-z]{9}`,
		"pattern in a condition": "",
	} {
		s := spec(pattern, nil)
		if pattern == "" {
			s = spec("x", nil, like("uri", `((a{1,100}b){1,100}c){1,10}`))
		}
		if err := rules.Validate(s); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	// Each rule is within the budget, but their sum is not. The error names the first rule over it.
	bundle := make([]fleet.BundleRule, 100)
	for i := range bundle {
		bundle[i] = fleet.BundleRule{
			ID: fleet.RuleID(fmt.Sprintf("r%d", i)), Spec: spec(`[a-z]{900}[0-9]{900}[a-f]{900}x`, nil),
		}
	}
	_, err := rules.Admit(bundle)
	if !errors.Is(err, fleet.ErrTooLarge) || !strings.Contains(err.Error(), `rule "r9`) ||
		!strings.Contains(err.Error(), "instructions") {
		t.Errorf("Admit: got %v, want ErrTooLarge naming the rule", err)
	}
	if _, err := rules.Compile(bundle); err != nil {
		t.Errorf("Compile: got %v, want the larger node budget to apply", err)
	}
}

func TestResult_Disabled(t *testing.T) {
	s := compile(t,
		fleet.BundleRule{
			ID: "type", Spec: fleet.RuleSpec{
				Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{"sqli"},
				Point: fleet.Point{{"post"}, {"json_doc"}},
			},
		},
		fleet.BundleRule{
			ID: "id", Spec: fleet.RuleSpec{
				Kind: fleet.RuleDisableRule, Rules: []string{"942100"},
				Conditions: []fleet.RuleCondition{is("path[0]", "blog")},
			},
		},
		fleet.BundleRule{
			ID: "all", Spec: fleet.RuleSpec{
				Kind: fleet.RuleDisableAttackType, AttackTypes: []fleet.AttackType{"xss"}, Point: fleet.Point{{"get_all"}},
			},
		},
	)
	json, query, path := fleet.Point{{"post"}, {"json_doc"}, {"hash", "a"}}, fleet.Point{{"get", "q"}}, fleet.Point{{"path"}}
	for name, test := range map[string]struct {
		uri    string
		kind   fleet.AttackType
		id     string
		points []fleet.Point
		want   bool
	}{
		"type at its point":                         {"/", "sqli", "1", []fleet.Point{json}, true},
		"other type at the point":                   {"/", "rce", "1", []fleet.Point{json}, false},
		"type at another point":                     {"/", "sqli", "1", []fleet.Point{query}, false},
		"covered and uncovered points":              {"/", "sqli", "1", []fleet.Point{json, query}, false},
		"type at no known point":                    {"/", "sqli", "1", nil, false},
		"ID with a matching condition":              {"/blog/x", "rce", "942100", nil, true},
		"ID with a matching condition at any point": {"/blog/x", "rce", "942100", []fleet.Point{path}, true},
		"ID without a matching condition":           {"/shop/x", "rce", "942100", nil, false},
		"any parameter":                             {"/", "xss", "1", []fleet.Point{query}, true},
		"duplicate parameter":                       {"/", "xss", "1", []fleet.Point{{{"get", "q"}, {"array", "0"}}}, true},
		"parameter and the path":                    {"/", "xss", "1", []fleet.Point{query, path}, false},
	} {
		if got := s.Evaluate(parse(test.uri, ""), noon).Disabled(test.kind, test.id, test.points); got != test.want {
			t.Errorf("%s: Disabled = %t, want %t", name, got, test.want)
		}
	}
	tenantSet := compile(t, fleet.BundleRule{ID: "d1", Spec: spec("x1", nil)}, fleet.BundleRule{
		ID: "d2", Spec: fleet.RuleSpec{
			Kind: fleet.RuleDisableRule, Rules: []string{"d1"}, Point: fleet.Point{{"get", "text"}},
		},
	})
	for uri, want := range map[string]int{"/?text=x1": 0, "/?q=x1": 1} {
		if got := tenantSet.Evaluate(parse(uri, ""), noon).Matches; len(got) != want {
			t.Errorf("%s: unexpected matches %v", uri, got)
		}
	}
}

func TestEvaluate_VirtualPatch(t *testing.T) {
	patch := func(s fleet.RuleSpec) fleet.BundleRule {
		s.Kind = fleet.RuleVPatch
		return fleet.BundleRule{ID: "p", Spec: s}
	}
	for name, test := range map[string]struct {
		rule fleet.BundleRule
		uri  string
		want bool
	}{
		"parameter present": {patch(fleet.RuleSpec{Point: fleet.Point{{"get", "debug"}}}), "/?debug=", true},
		"parameter absent":  {patch(fleet.RuleSpec{Point: fleet.Point{{"get", "debug"}}}), "/?q=debug", false},
		"pattern at a point": {
			patch(fleet.RuleSpec{Point: fleet.Point{{"get", "id"}}, Pattern: `\D`}), "/?id=1a", true,
		},
		"pattern that does not match": {
			patch(fleet.RuleSpec{Point: fleet.Point{{"get", "id"}}, Pattern: `\D`}), "/?id=17", false,
		},
		"pattern anywhere": {patch(fleet.RuleSpec{Pattern: `jndi:`}), "/a/jndi:x", true},
		"location": {
			patch(fleet.RuleSpec{Conditions: []fleet.RuleCondition{is("uri", "/admin/**")}}), "/admin/x", true,
		},
		"another location": {
			patch(fleet.RuleSpec{Conditions: []fleet.RuleCondition{is("uri", "/admin/**")}}), "/shop", false,
		},
	} {
		got := compile(t, test.rule).Evaluate(parse(test.uri, ""), noon).Matches
		if len(got) > 0 != test.want {
			t.Errorf("%s: unexpected matches %v", name, got)
			continue
		}
		if test.want && (!got[0].Patch || got[0].Type != fleet.AttackVPatch || got[0].Experimental) {
			t.Errorf("%s: got %+v, want a virtual patch match", name, got[0])
		}
	}
	typed := compile(t,
		patch(fleet.RuleSpec{
			AttackTypes: []fleet.AttackType{"sqli"}, Point: fleet.Point{{"get", "q"}},
		})).Evaluate(parse("/", ""), noon)
	for _, test := range []struct {
		kind  fleet.AttackType
		point fleet.Point
		want  bool
	}{
		{"sqli", fleet.Point{{"get", "q"}}, true},
		{"sqli", fleet.Point{{"get", "q"}, {"percent"}}, true},
		{"xss", fleet.Point{{"get", "q"}}, false},
		{"sqli", fleet.Point{{"get", "p"}}, false},
	} {
		if _, _, ok := typed.Patched(test.kind, []fleet.Point{test.point}); ok != test.want {
			t.Errorf("%s at %v: Patched = %t, want %t", test.kind, test.point, ok, test.want)
		}
	}
}

func TestLimits_DecoyValuesDoNotEvade(t *testing.T) {
	set, err := rules.Compile([]fleet.BundleRule{
		{
			ID: "r", Spec: fleet.RuleSpec{
				Kind: fleet.RuleRateLimit, Point: fleet.Point{{"get", "u"}}, RateLimit: &fleet.RateLimit{Requests: 1},
			},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	limits := func(word string, n int) []rules.Limit {
		var query strings.Builder
		for i := range n {
			fmt.Fprintf(&query, "u=%s%d&", word, i)
		}
		return set.Limits(request.Parse(request.Input{URI: "/?" + query.String() + "u=victim"}, request.Limits{}),
			time.Time{})
	}
	for n := range 10 {
		first, second := limits("a", n), limits("b", n)
		if len(first) > 5 || !slices.ContainsFunc(first, func(l rules.Limit) bool { return slices.Contains(second, l) }) {
			t.Errorf("with %d decoy values: got counters %v and %v, want at most 5 with one shared", n, first, second)
		}
	}
}

func TestMask_ConditionsAndExpiry(t *testing.T) {
	end := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	q := fleet.Point{{"get", "q"}}
	set, err := rules.Compile([]fleet.BundleRule{
		{
			ID: "m1", Spec: fleet.RuleSpec{
				Kind: fleet.RuleSensitiveData, Point: q, ExpiresAt: end,
				Conditions: []fleet.RuleCondition{{Type: "equal", Point: "path[0]", Value: "a"}},
			},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	var none *rules.Set
	for _, test := range []struct {
		set  *rules.Set
		uri  string
		now  time.Time
		want string
	}{
		{set, "/a/x?q=abcdef", end.Add(-time.Second), "*"},
		{set, "/b/x?q=abcdef", end.Add(-time.Second), "abcdef"},
		{set, "/a/x?q=abcdef", end, "abcdef"},
		{none, "/a/x?q=abcdef", end, "abcdef"},
	} {
		if got := test.set.Mask(test.now).Apply(parse(test.uri, "")).Value(q, "abcdef"); got != test.want {
			t.Errorf("%s at %s: %q, want %q", test.uri, test.now, got, test.want)
		}
	}
	if got := none.Mask(end).Apply(parse("/?password=abcdef", "")).Path("/abcdef"); got != "/*" {
		t.Errorf("without rules: got %q, want the default pack to apply", got)
	}
	if err := rules.Validate(fleet.RuleSpec{Kind: fleet.RuleSensitiveData, Pattern: "a*"}); !errors.Is(err,
		fleet.ErrInvalid) {
		t.Errorf("pattern that matches the empty string: got %v, want ErrInvalid", err)
	}
}
