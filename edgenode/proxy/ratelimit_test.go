package proxy_test

import (
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// listsOf builds an IP list table from individual entries.
func listsOf(t testing.TB, entries ...fleet.BundleEntry) *iplist.Table {
	t.Helper()
	chunks, err := iplist.SplitEntries(entries)
	if err != nil {
		t.Fatal(err)
	}
	blobs, b := map[fleet.Digest][]byte{}, fleet.ListsBundle{}
	for _, c := range chunks {
		d := fleet.DigestOf(c)
		blobs[d], b.Entries = c, append(b.Entries, d)
	}
	table, err := iplist.Load(b, nil, func(d fleet.Digest) ([]byte, error) { return blobs[d], nil })
	if err != nil {
		t.Fatal(err)
	}
	return table
}

// configure sets the mode, rules and IP lists of hostName.
func (e *edge) configure(mode fleet.Mode, set *rules.Set, lists *iplist.Table) {
	next := *e.snapshot.Load()
	host := *next.Hosts[hostName]
	host.Mode, host.Rules = mode, set
	next.Hosts = map[fleet.HostName]*state.Host{hostName: &host}
	next.Lists = map[fleet.TenantID]*iplist.Table{host.Tenant: lists}
	e.snapshot.Store(&next)
}

var sharedLenientEngine = sync.OnceValues(func() (*waf.Engine, error) {
	return waf.NewEngine(waf.Options{AnomalyThreshold: 10_000})
})

// lenientEngine returns an engine whose threshold the managed rules never reach.
func lenientEngine(t testing.TB) *waf.Engine {
	t.Helper()
	inspector, err := sharedLenientEngine()
	if err != nil {
		t.Fatal(err)
	}
	return inspector
}

func TestIPLists_AllModes(t *testing.T) {
	inspector := lenientEngine(t)
	var client string
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector, o.TrustedProxies = inspector, loopback
		o.Geolocate = func(a netip.Addr) iplist.Place {
			if a == netip.MustParseAddr("203.0.113.50") {
				return iplist.Place{Country: "XX"}
			}
			return iplist.Place{}
		}
	}, originServer(t, func(_ http.ResponseWriter, r *http.Request) { client = r.Header.Get("X-Forwarded-For") }))
	c := e.client(false)
	lists := listsOf(t,
		fleet.BundleEntry{Target: "203.0.113.1", List: fleet.ListDeny},
		fleet.BundleEntry{Target: "203.0.113.2", List: fleet.ListGray},
		fleet.BundleEntry{Target: "203.0.113.3", List: fleet.ListAllow},
		fleet.BundleEntry{Target: "203.0.113.4", List: fleet.ListDeny, Until: time.Now().Unix() - 1},
		fleet.BundleEntry{Target: "country:XX", List: fleet.ListDeny},
	)
	evil := compileRules(t, fleet.BundleRule{
		ID: "d", Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "evil", AttackType: fleet.AttackCustom},
	})
	for _, mode := range fleet.Modes {
		e.configure(mode, evil, lists)
		for _, tt := range []struct {
			from, uri string
			// blocked holds the modes that block the request.
			blocked map[fleet.Mode]bool
		}{
			{"203.0.113.1", "/", map[fleet.Mode]bool{"monitoring": true, "safe_blocking": true, "block": true}},
			{"203.0.113.50", "/", map[fleet.Mode]bool{"monitoring": true, "safe_blocking": true, "block": true}},
			{"203.0.113.2", "/?q=evil", map[fleet.Mode]bool{"safe_blocking": true, "block": true}},
			{"203.0.113.2", "/", nil},
			{"203.0.113.3", "/?q=evil", nil},
			{"203.0.113.4", "/", nil},
			{"203.0.113.9", "/?q=evil", map[fleet.Mode]bool{"block": true}},
		} {
			client = ""
			// The first entry is forged by the client and must be ignored.
			a := do(t, c, http.MethodGet, "https://"+hostName+tt.uri, http.NoBody, "User-Agent", "Mozilla/5.0",
				"X-Forwarded-For", "203.0.113.3, "+tt.from)
			if blocked := a.StatusCode == http.StatusForbidden; blocked != tt.blocked[mode] || !blocked && client != tt.from {
				t.Errorf("%s: %s from %s: status %d, the origin saw %q", mode, tt.uri, tt.from, a.StatusCode, client)
			}
		}
	}
}

func TestEvent_RateLimitAndDenylist(t *testing.T) {
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector, o.Geolocate = lenientEngine(t), func(netip.Addr) iplist.Place { return iplist.Place{Country: "XX"} }
	}, originServer(t, func(http.ResponseWriter, *http.Request) {}))
	c := e.client(false)
	limit := compileRules(t, fleet.BundleRule{ID: "r", Spec: fleet.RuleSpec{
		Kind: fleet.RuleRateLimit, Point: fleet.Point{{"header", "X-KEY"}},
		RateLimit: &fleet.RateLimit{Requests: 2, PerSeconds: 3600, Status: 420},
	}})
	e.configure(fleet.ModeMonitoring, limit, nil)
	for i, want := range []int{200, 200, 420, 420, 420} {
		if a := do(t, c, http.MethodGet, "https://"+hostName+"/", http.NoBody, "X-Key", "a"); a.StatusCode != want ||
			want == 420 && a.Header.Get("Retry-After") == "" {
			t.Errorf("request %d: status %d, want %d", i+1, a.StatusCode, want)
		}
	}
	if a := do(t, c, http.MethodGet, "https://"+hostName+"/", http.NoBody, "X-Key", "b"); a.StatusCode != 200 {
		t.Error("another key was limited: status", a.StatusCode)
	}
	e.configure(fleet.ModeMonitoring, nil, listsOf(t, fleet.BundleEntry{Target: "127.0.0.1", List: fleet.ListDeny}))
	for range 2 {
		do(t, c, http.MethodPost, "https://"+hostName+"/", http.NoBody)
	}
	seen := map[fleet.AttackType]int{}
	for _, ev := range e.events.list() {
		seen[ev.Type]++
		if ev.Status != fleet.Blocked || ev.ClientIP != "127.0.0.1" || ev.Country != "XX" || ev.NodeID == "" ||
			ev.Mode != fleet.ModeMonitoring {
			t.Errorf("unexpected event %+v", ev)
		}
	}
	if seen[fleet.AttackRateLimit] != 3 || seen[fleet.AttackBlockedSource] != 2 {
		t.Errorf("got events by type %v, want 3 rate-limited and 2 denylisted", seen)
	}
}

// If too many requests are delayed already, the rejection names the limit that caused the delay.
func TestRateLimit_EventNamesRule(t *testing.T) {
	inspector := lenientEngine(t)
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.Inspector, o.Limits.Concurrent = inspector, 3 },
		originServer(t, func(http.ResponseWriter, *http.Request) {}))
	c := e.client(false)
	for _, slow := range []fleet.RuleID{"a", "b"} {
		var all []fleet.BundleRule
		for _, id := range []fleet.RuleID{"a", "b"} {
			l := fleet.RateLimit{Requests: 1000}
			if id == slow {
				l = fleet.RateLimit{Requests: 1, PerSeconds: 4, DelayMS: 5000}
			}
			point := fleet.Point{{"header", "X-" + strings.ToUpper(string(id))}}
			all = append(all, fleet.BundleRule{
				ID: id, Spec: fleet.RuleSpec{Kind: fleet.RuleRateLimit, Point: point, RateLimit: &l},
			})
		}
		e.configure(fleet.ModeMonitoring, compileRules(t, all...), nil)
		for range 2 {
			do(t, c, http.MethodGet, "https://"+hostName+"/", http.NoBody, "X-A", string(slow), "X-B", string(slow))
		}
		evs := e.events.list()
		if len(evs) == 0 || evs[len(evs)-1].Rules[0].ID != string(slow) {
			t.Errorf("want the last event to name rule %s, got %+v", slow, evs)
		}
	}
}

func TestRateLimit_KeyInTheBodyIsCountedOnceAcrossPauses(t *testing.T) {
	t.Parallel()
	var origin collector
	e := withEngine(t, fleet.ModeMonitoring, originServer(t, origin.serve), func(_ *proxy.Options, h *state.Host) {
		h.Rules = compileRules(t, fleet.BundleRule{ID: "logins", Spec: fleet.RuleSpec{
			Kind: fleet.RuleRateLimit, Point: fleet.Point{{"post"}, {"form_urlencoded", "user"}},
			RateLimit: &fleet.RateLimit{Requests: 2, PerSeconds: 3600},
		}})
	})
	for i, want := range []int{http.StatusOK, http.StatusOK, http.StatusTooManyRequests} {
		u := startUpload(t, e.client(true), "application/x-www-form-urlencoded", -1)
		for _, piece := range []string{"step=1&", "user=ann&", "step=2"} {
			sent := origin.received.String() + piece
			if _, _ = u.Write([]byte(piece)); want != http.StatusOK && piece == "user=ann&" {
				break
			}
			eventually(t, "the piece arrives", func() bool { return origin.received.String() == sent })
		}
		_ = u.Close()
		if got := u.response().StatusCode; got != want { //nolint:bodyclose // closed by startUpload
			t.Errorf("request %d: got status %d, want %d", i+1, got, want)
		}
	}
}

// A large body is not read, so its secrets cannot be masked in the path.
func TestRateLimit_EventShowsThePathIfTheBodyIsSmall(t *testing.T) {
	e := newEdge(t, func(_ *proxy.Options, h *state.Host) {
		h.Rules = compileRules(t, fleet.BundleRule{
			ID: "r", Spec: fleet.RuleSpec{
				Kind: fleet.RuleRateLimit, RateLimit: &fleet.RateLimit{Requests: 1, PerSeconds: 3600},
			},
		})
	}, originServer(t, hello))
	for _, size := range []int{10, 4 << 10, 4<<10 + 1} {
		do(t, e.client(false), http.MethodPost, "https://"+hostName+"/login", strings.NewReader(strings.Repeat("a", size)))
	}
	if got := e.events.list(); len(got) != 2 || got[0].Path != "/login" || got[1].Path != mask.Hidden {
		t.Errorf("got events %+v, want one with the path and one without", got)
	}
}
