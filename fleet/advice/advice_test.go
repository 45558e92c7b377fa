package advice_test

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/advice"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

const host fleet.HostName = "shop.example.com"

var now = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

// corpus reads the events and endpoints in testdata/shop.txt.
func corpus(t *testing.T) advice.Facts {
	t.Helper()
	b, err := os.ReadFile("testdata/shop.txt")
	if err != nil {
		t.Fatal(err)
	}
	f := advice.Facts{Endpoints: map[fleet.HostName][]fleet.EndpointUsage{}, Masks: mask.Default(), Now: now}
	clients := map[string]string{}
	for line := range strings.Lines(string(b)) {
		words := strings.Fields(line)
		if len(words) == 0 || words[0] == "#" {
			continue
		}
		if words[0] == "use" {
			f.Endpoints[host] = append(f.Endpoints[host], endpoint(t, words[1:]))
			continue
		}
		if clients[words[0]] == "" {
			clients[words[0]] = fmt.Sprintf("203.0.113.%d", len(clients)+1)
		}
		seq := uint64(len(f.Events) + 1)
		e := fleet.Event{
			ID: fleet.NewEventID("n1", "b", seq), Time: now.Add(-time.Duration(seq) * time.Hour), Host: host,
			ClientIP: clients[words[0]], Method: words[1], Path: words[2], Point: words[3],
			Type: fleet.AttackType(words[5]), Status: fleet.Monitored, ResponseStatus: number(t, words[6]),
			Payloads: []string{strings.Join(words[7:], " ")},
		}
		for id := range strings.SplitSeq(words[4], ",") {
			e.Rules = append(e.Rules, fleet.MatchedRule{ID: id})
		}
		f.Events = append(f.Events, e)
	}
	return f
}

func number(t *testing.T, s string) int {
	t.Helper()
	n, err := strconv.Atoi(s)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func endpoint(t *testing.T, words []string) fleet.EndpointUsage {
	t.Helper()
	e := fleet.EndpointUsage{Method: words[0], Path: words[1], Requests: uint64(number(t, words[2]))}
	for _, w := range words[3:] {
		name, kinds, _ := strings.Cut(w, ":")
		parts, counts := strings.Split(name, "."), strings.Split(kinds, "/")
		p := fleet.ParameterUsage{
			Numbers: uint64(number(t, counts[0])), Words: uint64(number(t, counts[1])), Texts: uint64(number(t, counts[2])),
		}
		switch parts[0] {
		case "get":
			p.Point = fleet.Point{parts}
		default:
			p.Point = fleet.Point{{"post"}, parts[1:3]}
			if parts[1] == "json_doc" {
				p.Point = fleet.Point{{"post"}, {"json_doc"}, parts[2:4]}
			}
		}
		e.Parameters = append(e.Parameters, p)
	}
	return e
}

// summarize formats a suggestion for comparison.
func summarize(s advice.Suggestion) string {
	var location strings.Builder
	for _, c := range s.Spec.Conditions {
		location.WriteString(c.Value)
	}
	return fmt.Sprintf("%s %s %v%v%s%v touches %d, %d attacks", s.Purpose, location.String(), s.Spec.Point,
		s.Spec.Rules, s.Spec.Pattern, s.Spec.AttackTypes, s.BlastRadius.Events, s.BlastRadius.Attacks)
}

func suggest(t *testing.T, f advice.Facts) []advice.Suggestion {
	t.Helper()
	all, err := advice.Suggest(f)
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestSuggest_SeparatesUsersFromAttackers(t *testing.T) {
	f := corpus(t)
	all := suggest(t, f)
	var got []string
	for _, s := range all {
		got = append(got, summarize(s))
		if err := rules.Validate(s.Spec); err != nil {
			t.Errorf("%s: invalid rule: %v", summarize(s), err)
		}
		if err := fleet.ValidateID("rule", s.ID); err != nil || len(s.Evidence) < 2 || s.BlastRadius.Total != len(f.Events) {
			t.Errorf("got %+v (ID error %v), want a valid ID, evidence and the event total", s, err)
		}
	}
	want := []string{
		"false_positive shop.example.com/forum/*/reply [[post] [form_urlencoded text]][942100 942190][] touches 7, 0 attacks",
		"false_positive shop.example.com/search [[get q]][942200][] touches 4, 0 attacks",
		"virtual_patch shop.example.com/search [[get q]][][ptrav] touches 4, 4 attacks",
		"virtual_patch shop.example.com/items/* [[get id]][][^0-9.+-][] touches 3, 3 attacks",
		"rate_limit shop.example.com/loginPOST [][][] touches 0, 0 attacks",
		"mask  [[any birthDate]][][] touches 0, 0 attacks",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestSuggest_RateLimitThresholds(t *testing.T) {
	f := advice.Facts{Masks: mask.Default(), Now: now, Endpoints: map[fleet.HostName][]fleet.EndpointUsage{host: {
		{Method: "POST", Path: "/login", Requests: 1000, RateExceeded: 11},
		{Method: "POST", Path: "/v1/token", Requests: 1000, RateExceeded: 10},
		{Method: "GET", Path: "/login", Requests: 1000},
		{Method: "POST", Path: "/reset", Requests: 99},
		{Method: "POST", Path: "/login/news", Requests: 1000},
	}}}
	all := suggest(t, f)
	if len(all) != 1 || all[0].Spec.Conditions[1].Value != "/v1/token" || all[0].BlastRadius.Requests != 10 {
		t.Errorf("got %+v, want one rate limit for /v1/token", all)
	}
}

func TestSuggest_SkipsAcceptedRules(t *testing.T) {
	f := corpus(t)
	before := suggest(t, f)
	f.Rules = append(f.Rules, before[0].ID)
	f.Now = f.Now.Add(24 * time.Hour)
	after := suggest(t, f)
	if len(after) != len(before)-1 || after[0].ID != before[1].ID {
		t.Errorf("got %d suggestions, then %d; want only the accepted one removed", len(before), len(after))
	}
}

func TestSuggest_FalsePositiveNeedsAllSignals(t *testing.T) {
	for name, change := range map[string]func(i int, e *fleet.Event){
		"single client":               func(_ int, e *fleet.Event) { e.ClientIP = "203.0.113.1" },
		"attack payloads":             func(_ int, e *fleet.Event) { e.Payloads = []string{e.Payloads[0] + "' OR 1=1--"} },
		"identical payloads":          func(_ int, e *fleet.Event) { e.Payloads = []string{"select one from the table"} },
		"origin rejects the requests": func(_ int, e *fleet.Event) { e.ResponseStatus = 400 },
		"unknown endpoint":            func(_ int, e *fleet.Event) { e.Path = "/unknown" },
	} {
		t.Run(name, func(t *testing.T) {
			f := corpus(t)
			f.Events = f.Events[:7]
			if all := suggest(t, f); all[0].Purpose != advice.FalsePositive {
				t.Fatalf("baseline: got %s, want a false positive", summarize(all[0]))
			}
			for i := range f.Events {
				change(i, &f.Events[i])
			}
			for _, s := range suggest(t, f) {
				if s.Purpose == advice.FalsePositive {
					t.Errorf("got %s, want no false positive", summarize(s))
				}
			}
		})
	}
}
