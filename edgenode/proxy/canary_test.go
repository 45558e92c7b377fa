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

// A canary node counts the clients that a tenant's change locks out.
func TestCanary_CountsLockedOutClients(t *testing.T) {
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.Inspector, o.TrustedProxies = inspector, loopback },
		originServer(t, echo))
	c := e.client(false)
	const attack = "/?q=%27%20OR%20%271%27=%271"
	blocks := func(uri string) fleet.RuleSpec {
		return fleet.RuleSpec{
			Kind:       fleet.RuleVPatch,
			Conditions: []fleet.RuleCondition{{Type: fleet.MatchRegex, Point: "uri", Value: "^" + uri}},
		}
	}
	experimental := fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: ".", AttackType: fleet.AttackCustom, Experimental: true}
	enforced := experimental
	enforced.Experimental = false
	for name, test := range map[string]struct {
		before, after         fleet.Mode
		rulesBefore, rulesNow []fleet.RuleSpec
		// Each client requests all of uris.
		clients int
		uris    []string
		want    int
	}{
		"patch blocks everything": {
			"block", "block", nil, []fleet.RuleSpec{blocks("/")}, 7, []string{"/", "/shop"}, 7,
		},
		"patch in monitoring": {
			"monitoring", "monitoring", nil, []fleet.RuleSpec{blocks("/")}, 7, []string{"/"}, 7,
		},
		"detector matches everything": {"block", "block", nil, []fleet.RuleSpec{enforced}, 7, []string{"/"}, 7},
		"patch for one path": {
			"block", "block", nil, []fleet.RuleSpec{blocks("/shop")}, 7, []string{"/shop", "/"}, 0,
		},
		"single client": {
			"block", "block", nil, []fleet.RuleSpec{blocks("/")}, 1, []string{"/", "/shop", "/x"}, 1,
		},
		"switch to block with only attacks": {"monitoring", "block", nil, nil, 7, []string{attack}, 0},
		"attacks already blocked": {
			"block", "block", nil, []fleet.RuleSpec{blocks("/x")}, 7, []string{attack}, 0,
		},
		"experimental rule is enforced": {
			"block", "block", []fleet.RuleSpec{experimental}, []fleet.RuleSpec{enforced}, 7, []string{"/"}, 0,
		},
		"patch for requests already reported": {
			"monitoring", "monitoring",
			[]fleet.RuleSpec{experimental},
			[]fleet.RuleSpec{experimental, blocks("/")},
			7,
			[]string{"/"},
			0,
		},
	} {
		t.Run(name, func(t *testing.T) {
			host := func(mode fleet.Mode, specs []fleet.RuleSpec) *state.Host {
				h := *e.snapshot.Load().Hosts[hostName]
				var bundle []fleet.BundleRule
				for i, s := range specs {
					bundle = append(bundle, fleet.BundleRule{ID: fleet.RuleID(fmt.Sprint("r", i)), Spec: s})
				}
				h.Mode, h.Rules = mode, compileRules(t, bundle...)
				return &h
			}
			next := *e.snapshot.Load()
			next.Hosts = map[fleet.HostName]*state.Host{hostName: host(test.after, test.rulesNow)}
			next.Canaries = map[fleet.HostName]*state.Canary{hostName: {Before: host(test.before, test.rulesBefore)}}
			// An allowlisted client passes, but is no evidence that other clients do.
			next.Lists = map[fleet.TenantID]*iplist.Table{
				"tenant-a": listsOf(t, fleet.BundleEntry{Target: "203.0.113.200", List: fleet.ListAllow}),
			}
			e.snapshot.Store(&next)
			get := func(client int, uri string) int {
				return do(t, c, http.MethodGet, "https://"+hostName+uri, http.NoBody, "User-Agent", "Mozilla/5.0",
					"X-Forwarded-For", fmt.Sprint("203.0.113.", client)).StatusCode
			}
			if status := get(200, "/"); status != http.StatusOK {
				t.Errorf("allowlisted client: status = %d, want 200", status)
			}
			for client := range test.clients {
				for _, uri := range test.uris {
					get(client+1, uri)
				}
			}
			if got := e.proxy.Counters()[0]; got.LockedOutClients != test.want ||
				(got.LockedOutHost == hostName) != (test.want > 0) {
				t.Errorf("%d clients are locked out of %q, want %d", got.LockedOutClients, got.LockedOutHost, test.want)
			}
		})
	}
}
