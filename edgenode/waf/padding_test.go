package waf_test

import (
	"encoding/base64"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// What many values hide from the managed rules is either found all the same, or over the limit.
func TestManyValuesHideNoAttackBehindThem(t *testing.T) {
	const attack = `' OR 1=1--`
	encoded := base64.StdEncoding.EncodeToString([]byte(`{"q":"' OR 1=1--"}`))
	list := func(value string, n int) string { return "[" + strings.Repeat(value+",", n) + `"` + attack + `"]` }
	various := func(format string, n int) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, format, i)
		}
		return "[" + b.String() + `"` + attack + `"]`
	}
	headers := func(n int) http.Header {
		h := http.Header{}
		for i := range n {
			h.Set(fmt.Sprintf("X-%d", i), ";")
		}
		return h
	}
	for name, test := range map[string]struct {
		contentType, body string
		headers           http.Header
		want              rules.Reason
	}{
		"numbers in json":                  {"application/json", list("1", 1100), nil, rules.BlockedAttack},
		"numbers in json that is text":     {"text/plain", list("1", 1100), nil, rules.BlockedAttack},
		"the name of a field":              {"application/json", `{"a":[` + strings.Repeat("1,", 1100) + `1],"` + attack + `":1}`, nil, rules.BlockedAttack},
		"headers before what is in base64": {"application/json", `{"q":"` + encoded + `"}`, headers(600), rules.BlockedAttack},
		"words in base64 before an attack": {"application/json", "[" + strings.Repeat(`"aGVsbG93b3JsZA==",`, 600) + `"` + encoded + `"]`, nil, rules.BlockedAttack},
		"texts before an attack":           {"application/json", various(`"value (%d)",`, 1600), nil, rules.BlockedAttack},
		"prose before an attack":           {"application/json", various(`"value %d",`, 3000), nil, rules.BlockedAttack},
		"more prose than is inspected":     {"application/json", strings.Replace(various(`"value %d",`, 1600), attack, "", 1), nil, rules.BlockedFailure},
		"headers before a header": {"application/json", "{}", func() http.Header {
			h := headers(600)
			h.Set("X-Query", attack)
			return h
		}(), rules.BlockedAttack},
		"more numbers than the parser has":  {"application/json", list("1", 5000), nil, rules.BlockedFailure},
		"a long list without anything else": {"application/json", "[" + strings.Repeat("1.5,", 2000) + "1]", nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			in := sent{method: "POST", uri: "/", contentType: test.contentType, body: test.body}.input(fleet.ModeBlock)
			raw := in.Request.Input()
			maps.Copy(raw.Header, test.headers)
			in.Request = request.Parse(raw, request.Limits{})
			in.FailPolicy = fleet.FailPolicy{OverLimit: fleet.FailClose}
			d := newEngine(t).Judge(t.Context(), in)
			if d.Reason != test.want || d.EngineError != nil || test.want == rules.BlockedFailure && d.Cause != fleet.FailOverLimit {
				t.Errorf("blocked as %q for %q, want %q: %v, %v", d.Reason, d.Cause, test.want, types(d), d.EngineError)
			}
		})
	}
}
