package cli

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

func FuzzRulesYAMLRoundTrip(f *testing.F) {
	for _, text := range []string{
		"plain", "null", "no", "1e3", "0x10", "~", "- a", "? a", "a: b", "a #b", " a ", "  a\n b\n\n", "a\r\nb", "a\tb",
		"\n", `\d+"'`, "*", "{{host}}", "ü\u2028", ".inf", "<<", "---", "2026-11-05",
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		text = strings.ToValidUTF8(text, "") // rules arrive as JSON, so they are valid UTF-8
		var want, got rulesFile
		for _, kind := range fleet.RuleKinds {
			want.Rules = append(want.Rules, apiv1.RuleEntry{ID: "0123", RuleSpec: fleet.RuleSpec{
				Kind: kind, Conditions: []fleet.RuleCondition{{Type: fleet.MatchEqual, Point: "path[0]", Value: text}},
				Point:   fleet.Point{{"get", text}, {"array", "0"}},
				Pattern: text, AttackType: fleet.AttackXSS, Experimental: true, AttackTypes: fleet.AttackTypes,
				Rules: []string{"942100"}, Mode: fleet.ModeOff,
				Header: "X-A", Value: text, Page: &fleet.BlockPage{ContentType: "text/html", Status: 451, Body: text},
				RateLimit: &fleet.RateLimit{Requests: 1, PerSeconds: 2, Status: 429},
				Comment:   text, ExpiresAt: time.Date(2027, 1, 2, 3, 4, 5, 6, time.UTC),
			}})
		}
		var out bytes.Buffer
		if err := (&app{Options: Options{Out: &out}}).writeRules(want); err != nil {
			t.Fatal(err)
		}
		if err := decodeYAML("rules.yaml", out.Bytes(), &got, func() error { return nil }); err != nil ||
			!reflect.DeepEqual(want, got) {
			t.Errorf("%q does not round-trip: %v", text, err)
		}
	})
}
