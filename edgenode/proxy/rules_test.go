package proxy_test

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

func compileRules(t testing.TB, bundle ...fleet.BundleRule) *rules.Set {
	t.Helper()
	s, err := rules.Compile(bundle)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestTenantRules_BlockPageAndHeaders(t *testing.T) {
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	page := func(id fleet.RuleID, p fleet.BlockPage, conditions ...fleet.RuleCondition) fleet.BundleRule {
		return fleet.BundleRule{ID: id, Spec: fleet.RuleSpec{Kind: fleet.RuleBlockPage, Page: &p, Conditions: conditions}}
	}
	set := compileRules(t,
		page("html", fleet.BlockPage{ContentType: "text/html", Body: "<p>{{host}} {{client_address}} {{request_id}}</p>"}),
		page("json", fleet.BlockPage{ContentType: "application/json", Status: 451, Body: `{"id":"{{request_id}}"}`},
			fleet.RuleCondition{Type: "equal", Point: "path[0]", Value: "api"}),
		fleet.BundleRule{ID: "stop", Spec: fleet.RuleSpec{Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", "stop"}}}},
		fleet.BundleRule{
			ID: "frame", Spec: fleet.RuleSpec{Kind: fleet.RuleResponseHeader, Header: "X-Frame-Options", Value: "DENY"},
		},
	)
	e := newEdge(t, func(o *proxy.Options, h *state.Host) {
		o.Inspector, h.Mode, h.Rules = inspector, fleet.ModeMonitoring, set
	}, originServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Frame-Options", "SAMEORIGIN")
	}))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		a := do(t, c, http.MethodGet, "https://"+hostName+"/?stop=1", http.NoBody)
		if want := "<p>" + hostName + " 127.0.0.1 " + a.Header.Get("X-Request-Id") + "</p>"; a.StatusCode != 403 ||
			a.body != want || a.Header.Get("Content-Type") != "text/html; charset=utf-8" {
			t.Errorf("got %d %v %q, want %q", a.StatusCode, a.Header, a.body, want)
		}
		a = do(t, c, http.MethodGet, "https://"+hostName+"/api/x?stop=1", http.NoBody)
		if want := `{"id":"` + a.Header.Get("X-Request-Id") + `"}`; a.StatusCode != 451 || a.body != want ||
			a.Header.Get("Cache-Control") != "no-store" {
			t.Errorf("got %d %q, want 451 with the JSON page", a.StatusCode, a.body)
		}
		a = do(t, c, http.MethodGet, "https://"+hostName+"/", http.NoBody)
		if got := a.Header["X-Frame-Options"]; a.StatusCode != 200 || len(got) != 1 || got[0] != "DENY" {
			t.Errorf("got %d with X-Frame-Options %v, want 200 with DENY", a.StatusCode, got)
		}
	})
	for _, ev := range e.events.list() {
		if ev.ResponseStatus != 403 && ev.ResponseStatus != 451 || ev.Type != fleet.AttackVPatch ||
			ev.Status != fleet.Blocked {
			t.Errorf("unexpected event %+v", ev)
		}
	}
}

func TestTenantRules_LocationOverridesModeOff(t *testing.T) {
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	set := compileRules(t, fleet.BundleRule{
		ID: "admin", Spec: fleet.RuleSpec{
			Kind: fleet.RuleMode, Mode: fleet.ModeBlock,
			Conditions: []fleet.RuleCondition{{Type: "equal", Point: "path[0]", Value: "admin"}},
		},
	})
	e := newEdge(t, func(o *proxy.Options, h *state.Host) {
		o.Inspector, h.Mode, h.Rules = inspector, fleet.ModeOff, set
	}, originServer(t, echo))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		for path, want := range map[string]int{"/shop/": 200, "/admin/": 403} {
			if a := do(t, c, http.MethodGet, "https://"+hostName+path+"?id=1%27%20OR%20%271%27=%271", http.NoBody,
				"User-Agent", "Mozilla/5.0"); a.StatusCode != want {
				t.Errorf("%s: %d, want %d", path, a.StatusCode, want)
			}
		}
	})
}

func TestInspection_FailPolicy(t *testing.T) {
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]struct {
		change func(*proxy.Options, *state.Host)
		body   string
		want   int
	}{
		"large body, fail closed": {
			func(_ *proxy.Options, h *state.Host) { h.FailPolicy.OverLimit = fleet.FailClose },
			strings.Repeat("a", 300<<10), 413,
		},
		"large body, fail open": {func(*proxy.Options, *state.Host) {}, strings.Repeat("a", 300<<10), 200},
		"large body, monitoring": {func(_ *proxy.Options, h *state.Host) {
			h.Mode, h.FailPolicy.OverLimit = fleet.ModeMonitoring, fleet.FailClose
		}, strings.Repeat("a", 300<<10), 200},
		"rules not loaded": {func(_ *proxy.Options, h *state.Host) {
			h.RulesMissing, h.FailPolicy.ConfigNotLoaded = true, fleet.FailClose
		}, "a", 503},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t, func(o *proxy.Options, h *state.Host) {
				o.Inspector = inspector
				test.change(o, h)
			}, originServer(t, func(http.ResponseWriter, *http.Request) {}))
			send := func() response {
				return do(t, e.client(false), http.MethodPost, "https://"+hostName+"/", strings.NewReader(test.body),
					"Content-Type", "text/plain", "User-Agent", "Mozilla/5.0")
			}
			if a := send(); a.StatusCode != test.want {
				t.Errorf("status = %d, want %d: %s", a.StatusCode, test.want, a.body)
			}
		})
	}
}

// randomRules returns a few rules that affect the verdict, over the vocabulary of the random requests.
func randomRules(r *rand.Rand) []fleet.BundleRule {
	word := func() string { return []string{"alpha", "beta", "gamma"}[r.IntN(3)] }
	var bundle []fleet.BundleRule
	for i := range 1 + r.IntN(8) {
		s := fleet.RuleSpec{}
		switch r.IntN(9) {
		case 0:
			s = fleet.RuleSpec{Kind: fleet.RuleMode, Mode: fleet.Modes[r.IntN(len(fleet.Modes))]}
		case 1:
			s = fleet.RuleSpec{Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", word()}}}
		case 2:
			s = fleet.RuleSpec{Kind: fleet.RuleDisableRule, Rules: []string{fmt.Sprintf("r%d", r.IntN(8))}}
		case 3:
			s = fleet.RuleSpec{
				Kind: fleet.RuleVPatch, AttackTypes: []fleet.AttackType{fleet.AttackCustom},
				Point: fleet.Point{{"get", word()}},
			}
		case 4, 5: // one request an hour
			s = fleet.RuleSpec{
				Kind: fleet.RuleRateLimit, Point: []fleet.Point{nil, {{"get", word()}}}[r.IntN(2)],
				RateLimit: &fleet.RateLimit{Requests: 1, PerSeconds: 3600, Status: 403 + 26*r.IntN(2)},
			}
		case 6:
			s = fleet.RuleSpec{Kind: fleet.RuleResponseHeader, Header: "X-Set-By-Rule", Value: word()}
		default:
			s = fleet.RuleSpec{
				Kind: fleet.RuleRegex, Pattern: word(), AttackType: fleet.AttackCustom, Experimental: r.IntN(3) == 0,
			}
		}
		if r.IntN(2) == 0 {
			s.Conditions = append(s.Conditions,
				fleet.RuleCondition{Type: fleet.MatchEqual, Point: []string{"path[0]", "instance"}[r.IntN(2)], Value: word()})
		}
		if r.IntN(10) == 0 {
			s.ExpiresAt = time.Now().Add(-time.Hour)
		}
		bundle = append(bundle, fleet.BundleRule{ID: fleet.RuleID(fmt.Sprintf("r%d", i)), Spec: s})
	}
	return bundle
}

// This test sends random requests through an edge with random rules. It builds each explanation as the API does, from
// the tenant's rules merged with the engine's result.
func TestExplain_MatchesEdgeBehavior(t *testing.T) {
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.Inspector = inspector },
		originServer(t, func(http.ResponseWriter, *http.Request) {}))
	c := e.client(false)
	random := rand.New(rand.NewPCG(3, 1))
	word := func() string { return []string{"alpha", "beta", "gamma", "delta"}[random.IntN(4)] }
	seen, reasons := map[rules.Outcome]int{}, map[rules.Reason]int{}
	modes := append([]fleet.Mode{fleet.ModeInherit}, fleet.Modes...)
	for round := range 160 {
		off := [][]fleet.BundleSwitch{
			nil, nil, nil,
			{{Type: fleet.KillEngine}},
			{{Type: fleet.KillMode, Value: "monitoring"}},
			{{Type: fleet.KillRuleKind, Value: "vpatch"}},
		}
		set, err := compileRules(t, randomRules(random)...).WithKillSwitches(off[random.IntN(len(off))])
		if err != nil {
			t.Fatal(err)
		}
		before := e.snapshot.Load()
		host := *before.Hosts[hostName]
		host.Rules, host.Mode = set, modes[random.IntN(len(modes))]
		host.Instance, host.FailPolicy.OverLimit = word(),
			[]fleet.FailAction{fleet.FailOpen, fleet.FailClose, fleet.FailClose}[random.IntN(3)]
		next := *before
		next.Hosts = map[fleet.HostName]*state.Host{hostName: &host}
		// A new group key resets the rate limit counters in each round.
		next.GroupKey = groupKey(t, "default", uint64(round+1))
		source := append([]rules.Source{"", ""}, fleet.IPLists...)[random.IntN(5)]
		next.Lists = nil
		if source != "" {
			next.Lists = map[fleet.TenantID]*iplist.Table{
				host.Tenant: listsOf(t, fleet.BundleEntry{Target: "127.0.0.0/8", List: source}),
			}
		}
		counted := map[string]bool{}
		e.snapshot.Store(&next)
		for range 4 {
			uri := "/" + word() + []string{"/x?", "/x?", "/x?", "/..%2fx?"}[random.IntN(4)] + word() + "=" + word()
			events := len(e.events.list())
			deep := strings.Repeat("[", 60) + strings.Repeat("]", 60)
			body := []string{`{"a":"` + word() + `"}`, `{"id":"1' OR '1'='1"}`, deep}[random.IntN(3)]
			a := do(t, c, http.MethodPost, "https://"+hostName+uri, strings.NewReader(body), "User-Agent",
				"Mozilla/5.0", "Content-Type", "application/json")
			q := sample.Request{Method: http.MethodPost, Scheme: "https", Proto: "HTTP/1.1", Host: hostName, Instance: host.Instance, URI: uri, Body: []byte(body), Header: http.Header{
				"User-Agent": {"Mozilla/5.0"}, "Content-Type": {"application/json"},
				"Content-Length": {strconv.Itoa(len(body))},
			}}
			input := rules.ExplainInput{
				Host: host.Mode, Source: source, Policy: host.FailPolicy,
				Request: q.ParseFrom(netip.MustParseAddr("127.0.0.1"), 128<<10), Now: time.Now(),
			}
			limited := 0
			for _, l := range set.Explain(input).Limits {
				key := string(l.Rule) + " " + l.Key
				if input.Limited = counted[key]; input.Limited {
					limited = l.Status
					break // later limits are not counted
				}
				counted[key] = true
			}
			x := set.Explain(input)
			if !input.Limited {
				inspector.Explain(t.Context(), waf.Input{
					Mode: host.Mode, Rules: set, Source: source, FailPolicy: host.FailPolicy, Request: input.Request,
				}).MergeInto(&x)
			}
			fired := 0
			for _, m := range x.Matches {
				if m.DisabledBy == "" {
					fired++
				}
			}
			stopped := x.Reason == rules.BlockedRate || x.Reason == rules.BlockedSource // events for these are not compared
			want := http.StatusOK
			switch {
			case x.Reason == rules.BlockedRate:
				want = limited
			case x.Reason == rules.BlockedFailure:
				want = http.StatusRequestEntityTooLarge
			case x.Reason == rules.BlockedPath:
				want = http.StatusBadRequest
			case x.Outcome == rules.OutcomeBlocked:
				want = http.StatusForbidden
			}
			header := ""
			for _, h := range x.Headers {
				header = h.Value
			}
			if a.StatusCode != want || a.Header.Get("X-Set-By-Rule") != header ||
				!stopped && (len(e.events.list()) > events) != (fired > 0 || x.Malicious) {
				t.Fatalf("%s in %s: the edge returned %d and %v with %d events, but the explanation is %+v", uri,
					host.Mode, a.StatusCode, a.Header, len(e.events.list())-events, x)
			}
			seen[x.Outcome]++
			reasons[x.Reason]++
		}
	}
	for _, o := range []rules.Outcome{rules.OutcomePassed, rules.OutcomeReported, rules.OutcomeBlocked} {
		if seen[o] < 10 {
			t.Errorf("only %d requests had outcome %s, want at least 10", seen[o], o)
		}
	}
	for _, r := range []rules.Reason{
		rules.BlockedSource, rules.BlockedRate, rules.BlockedPath, rules.BlockedAttack, rules.BlockedFailure,
	} {
		if reasons[r] < 5 {
			t.Errorf("only %d requests had reason %s, want at least 5", reasons[r], r)
		}
	}
}
