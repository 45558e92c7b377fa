package proxy_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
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
		page("json", fleet.BlockPage{ContentType: "application/json", Status: 451, Body: `{"id":"{{request_id}}"}`}, fleet.RuleCondition{Type: "equal", Point: "path[0]", Value: "api"}),
		fleet.BundleRule{ID: "stop", Spec: fleet.RuleSpec{Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", "stop"}}}},
		fleet.BundleRule{ID: "frame", Spec: fleet.RuleSpec{Kind: fleet.RuleResponseHeader, Header: "X-Frame-Options", Value: "DENY"}},
	)
	e := newEdge(t, func(o *proxy.Options, h *state.Host) {
		o.Inspector, h.Mode, h.Rules = inspector, fleet.ModeMonitoring, set
	}, originServer(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Frame-Options", "SAMEORIGIN")
	}))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		a := do(t, c, http.MethodGet, "https://"+hostName+"/?stop=1", http.NoBody)
		if want := "<p>" + hostName + " 127.0.0.1 " + a.Header.Get("X-Request-Id") + "</p>"; a.StatusCode != 403 || a.body != want || a.Header.Get("Content-Type") != "text/html; charset=utf-8" {
			t.Errorf("got %d %v %q, want %q", a.StatusCode, a.Header, a.body, want)
		}
		a = do(t, c, http.MethodGet, "https://"+hostName+"/api/x?stop=1", http.NoBody)
		if want := `{"id":"` + a.Header.Get("X-Request-Id") + `"}`; a.StatusCode != 451 || a.body != want || a.Header.Get("Cache-Control") != "no-store" {
			t.Errorf("got %d %q, want 451 with the JSON page", a.StatusCode, a.body)
		}
		a = do(t, c, http.MethodGet, "https://"+hostName+"/", http.NoBody)
		if got := a.Header["X-Frame-Options"]; a.StatusCode != 200 || len(got) != 1 || got[0] != "DENY" {
			t.Errorf("got %d with X-Frame-Options %v, want 200 with DENY", a.StatusCode, got)
		}
	})
	for _, ev := range e.events.list() {
		if ev.ResponseStatus != 403 && ev.ResponseStatus != 451 || ev.Type != fleet.AttackVPatch || ev.Status != fleet.Blocked {
			t.Errorf("unexpected event %+v", ev)
		}
	}
}

func TestTenantRules_LocationOverridesModeOff(t *testing.T) {
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	set := compileRules(t, fleet.BundleRule{ID: "admin", Spec: fleet.RuleSpec{Kind: fleet.RuleMode, Mode: fleet.ModeBlock, Conditions: []fleet.RuleCondition{{Type: "equal", Point: "path[0]", Value: "admin"}}}})
	e := newEdge(t, func(o *proxy.Options, h *state.Host) { o.Inspector, h.Mode, h.Rules = inspector, fleet.ModeOff, set }, originServer(t, echo))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		for path, want := range map[string]int{"/shop/": 200, "/admin/": 403} {
			if a := do(t, c, http.MethodGet, "https://"+hostName+path+"?id=1%27%20OR%20%271%27=%271", http.NoBody, "User-Agent", "Mozilla/5.0"); a.StatusCode != want {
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
		"large body, fail closed": {func(_ *proxy.Options, h *state.Host) { h.FailPolicy.OverLimit = fleet.FailClose }, strings.Repeat("a", 300<<10), 413},
		"large body, fail open":   {func(*proxy.Options, *state.Host) {}, strings.Repeat("a", 300<<10), 200},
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
				return do(t, e.client(false), http.MethodPost, "https://"+hostName+"/", strings.NewReader(test.body), "Content-Type", "text/plain", "User-Agent", "Mozilla/5.0")
			}
			if a := send(); a.StatusCode != test.want {
				t.Errorf("status = %d, want %d: %s", a.StatusCode, test.want, a.body)
			}
		})
	}
}
