package waf_test

import (
	"bytes"
	"compress/gzip"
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

// An attack after many values is either found or reported as over the limit.
func TestInspect_AttackAfterManyValues(t *testing.T) {
	const attack = `' OR 1=1--`
	encoded := base64.StdEncoding.EncodeToString([]byte(`{"q":"' OR 1=1--"}`))
	list := func(value string, n int) string { return "[" + strings.Repeat(value+",", n) + `"` + attack + `"]` }
	distinct := func(format string, n int) string {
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
		"numbers in json":                 {"application/json", list("1", 1100), nil, rules.BlockedAttack},
		"numbers in json labeled as text": {"text/plain", list("1", 1100), nil, rules.BlockedAttack},
		"attack in a field name": {
			"application/json", `{"a":[` + strings.Repeat("1,", 1100) + `1],"` + attack + `":1}`, nil, rules.BlockedAttack,
		},
		"headers before a base64 attack": {
			"application/json", `{"q":"` + encoded + `"}`, headers(600), rules.BlockedAttack,
		},
		"words in base64 before an attack": {
			"application/json", "[" + strings.Repeat(`"aGVsbG93b3JsZA==",`, 600) + `"` + encoded + `"]`, nil,
			rules.BlockedAttack,
		},
		"texts before an attack": {"application/json", distinct(`"value (%d)",`, 1600), nil, rules.BlockedAttack},
		"prose before an attack": {"application/json", distinct(`"value %d",`, 3000), nil, rules.BlockedAttack},
		"more prose than is inspected": {
			"application/json", strings.Replace(distinct(`"value %d",`, 1600), attack, "", 1), nil, rules.BlockedFailure,
		},
		"headers before a header": {"application/json", "{}", func() http.Header {
			h := headers(600)
			h.Set("X-Query", attack)
			return h
		}(), rules.BlockedAttack},
		"more numbers than the parser's limit": {"application/json", list("1", 5000), nil, rules.BlockedFailure},
		"long benign list":                     {"application/json", "[" + strings.Repeat("1.5,", 2000) + "1]", nil, ""},
	} {
		t.Run(name, func(t *testing.T) {
			in := testRequest{method: "POST", uri: "/", contentType: test.contentType, body: test.body}.input(fleet.ModeBlock)
			raw := in.Request.Input()
			maps.Copy(raw.Header, test.headers)
			in.Request = request.Parse(raw, request.Limits{})
			in.FailPolicy = fleet.FailPolicy{OverLimit: fleet.FailClose}
			d := newEngine(t).Inspect(t.Context(), in)
			if d.Reason != test.want || d.EngineError != nil ||
				test.want == rules.BlockedFailure && d.Cause != fleet.FailOverLimit {
				t.Errorf("got reason %q with cause %q, want %q: %v, %v", d.Reason, d.Cause, test.want,
					types(d), d.EngineError)
			}
		})
	}
}

// Each body holds a textbook attack in a place that Coraza does not parse.
func TestInspect_FindsAttacksInEveryPartOfABody(t *testing.T) {
	const attack = "1 UNION SELECT password FROM users--"
	padding := strings.Repeat(" ", inspectionLimit)
	message := bytesField(1, attack)
	var compressed bytes.Buffer
	z := gzip.NewWriter(&compressed)
	_, _ = z.Write([]byte(message))
	_ = z.Close()
	for name, tc := range map[string]struct {
		contentType, body string
		block             bool
	}{
		"XML attribute":          {"text/xml", `<r a="` + attack + `"/>`, true},
		"first NDJSON record":    {"application/x-ndjson", `{"q":"` + attack + `"}` + "\n{}\n", true},
		"later NDJSON record":    {"application/x-ndjson", "{}\n" + `{"q":"` + attack + `"}` + "\n", true},
		"JSON followed by text":  {"text/plain", `{"q":"` + attack + `"}x`, true},
		"padded JSON with a BOM": {"application/json", "\ufeff" + `{"q":"` + attack + `"}` + padding, true},
		"padded XML in Latin-1": {
			"text/xml", `<?xml version="1.0" encoding="ISO-8859-1"?><r>` + attack + `</r>` + padding, true,
		},
		"protobuf with CR as a space": {"application/grpc", bytesField(1, strings.ReplaceAll(attack, " ", "\r")), true},
		"Connect":                     {"application/proto", message, true},
		"gRPC-Web text": {
			"application/grpc-web-text", base64.StdEncoding.EncodeToString([]byte("\x00\x00\x00\x00\x26" + message)), true,
		},
		"compressed gRPC-Web":         {"application/grpc-web+proto", "\x01\x00\x00\x00\x40" + compressed.String(), true},
		"benign NDJSON":               {"application/x-ndjson", strings.Repeat(`{"q":"blue widget"}`+"\n", 3), false},
		"benign XML, cut in a letter": {"text/xml", `<r a="1">` + strings.Repeat("ä", inspectionLimit/2), false},
		"benign JSON, cut":            {"application/json", `{"q":"` + strings.Repeat("ä", inspectionLimit/2), false},
	} {
		in := testRequest{method: "POST", uri: "/", contentType: tc.contentType, body: tc.body}.input(fleet.ModeBlock)
		raw := in.Request.Input()
		raw.Body, raw.Truncated = raw.Body[:min(len(raw.Body), inspectionLimit)], len(raw.Body) > inspectionLimit
		in.Request = request.Parse(raw, request.Limits{})
		if d := newEngine(t).Inspect(t.Context(), in); d.Block != tc.block {
			t.Errorf("%s: blocked = %t with %v, want %t", name, d.Block, types(d), tc.block)
		}
	}
}
