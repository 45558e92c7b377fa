package proxy_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

// TestTheCanaryTellsWhomAChangeLocksOut sends requests to an edge that runs a tenant's change before the others.
func TestTheCanaryTellsWhomAChangeLocksOut(t *testing.T) {
	judge, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.Inspector, o.TrustedProxies = judge, loopback }, originServer(t, echo))
	c := e.client(false)
	const attack = "/?q=%27%20OR%20%271%27=%271"
	blocks := func(uri string) fleet.RuleSpec {
		return fleet.RuleSpec{Kind: fleet.RuleVPatch, Conditions: []fleet.RuleCondition{{Type: fleet.MatchRegex, Point: "uri", Value: "^" + uri}}}
	}
	finds := fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: ".", AttackType: fleet.AttackCustom, Experimental: true}
	decides := finds
	decides.Experimental = false
	for name, test := range map[string]struct {
		before, after         fleet.Mode
		rulesBefore, rulesNow []fleet.RuleSpec
		// each client asks for all of uris.
		clients int
		uris    []string
		want    int
	}{
		"a rule that blocks everything":            {"block", "block", nil, []fleet.RuleSpec{blocks("/")}, 7, []string{"/", "/shop"}, 7},
		"while the host only reports":              {"monitoring", "monitoring", nil, []fleet.RuleSpec{blocks("/")}, 7, []string{"/"}, 7},
		"a detector that finds everything":         {"block", "block", nil, []fleet.RuleSpec{decides}, 7, []string{"/"}, 7},
		"a rule for one path":                      {"block", "block", nil, []fleet.RuleSpec{blocks("/shop")}, 7, []string{"/shop", "/"}, 0},
		"a test from one address":                  {"block", "block", nil, []fleet.RuleSpec{blocks("/")}, 1, []string{"/", "/shop", "/x"}, 1},
		"mode block, and nothing but attacks":      {"monitoring", "block", nil, nil, 7, []string{attack}, 0},
		"attacks that were blocked before":         {"block", "block", nil, []fleet.RuleSpec{blocks("/x")}, 7, []string{attack}, 0},
		"a site that is closed after it was found": {"block", "block", []fleet.RuleSpec{finds}, []fleet.RuleSpec{decides}, 7, []string{"/"}, 0},
		"one that a virtual patch closes then":     {"monitoring", "monitoring", []fleet.RuleSpec{finds}, []fleet.RuleSpec{finds, blocks("/")}, 7, []string{"/"}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			host := func(mode fleet.Mode, specs []fleet.RuleSpec) *state.Host {
				h := *e.snapshot.Load().Hosts[hostName]
				var bundle []fleet.BundleRule
				for i, s := range specs {
					bundle = append(bundle, fleet.BundleRule{ID: fleet.RuleID(fmt.Sprint("r", i)), Spec: s})
				}
				h.Mode, h.Rules = mode, compiled(t, bundle...)
				return &h
			}
			next := *e.snapshot.Load()
			next.Hosts = map[fleet.HostName]*state.Host{hostName: host(test.after, test.rulesNow)}
			next.Canaries = map[fleet.HostName]*state.Canary{hostName: {Before: host(test.before, test.rulesBefore)}}
			// Who is on the allowlist gets through, and says nothing of the others.
			next.Lists = map[fleet.TenantID]*iplist.Table{"tenant-a": listsOf(t, fleet.BundleEntry{Target: "203.0.113.200", List: fleet.ListAllow})}
			e.snapshot.Store(&next)
			get := func(client int, uri string) int {
				return do(t, c, http.MethodGet, "https://"+hostName+uri, http.NoBody, "User-Agent", "Mozilla/5.0", "X-Forwarded-For", fmt.Sprint("203.0.113.", client)).StatusCode
			}
			if status := get(200, "/"); status != http.StatusOK {
				t.Errorf("a client on the allowlist gets %d", status)
			}
			for client := range test.clients {
				for _, uri := range test.uris {
					get(client+1, uri)
				}
			}
			if got := e.proxy.Counters()[0]; got.LockedOutClients != test.want || (got.LockedOutHost == hostName) != (test.want > 0) {
				t.Errorf("%d are locked out of %q, want %d", got.LockedOutClients, got.LockedOutHost, test.want)
			}
		})
	}
}
