package proxy_test

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// hops are the protocols on the two sides of the edge.
type hops struct{ clientHTTP2, originHTTP2 bool }

// comparison is an exchange through the edge beside the same exchange without it.
type comparison struct {
	scenario
	hops
	// want begins as the direct exchange. Each intended difference edits it.
	want, got *observation
}

// intendedDifferences is everything that the edge may change. Each name is a row of the table in docs/proxy.md.
var intendedDifferences = []struct {
	name  string
	apply func(c comparison)
}{
	{"Hop-by-hop fields", func(c comparison) {
		trailers := strings.Contains(c.want.Request.Header.Get("Te"), "trailers")
		for _, h := range append(c.want.responseHeaders(), c.want.Request.Header) {
			named := strings.Split(h.Get("Connection"), ", ")
			for _, name := range append(named, "Connection", "Keep-Alive", "Te", "Proxy-Authorization",
				"Proxy-Authenticate") {
				h.Del(name)
			}
		}
		if trailers {
			c.want.Request.Header.Set("Te", "trailers")
		}
		if !c.clientHTTP2 { // the edge's own connection option
			adopt(c.want.Response.Header, c.got.Response.Header, "Connection")
		}
	}},
	{"Forwarding fields", func(c comparison) {
		h, version := c.want.Request.Header, strings.TrimPrefix(cmp.Or(c.proto, "1.1"), "HTTP/")
		if c.clientHTTP2 {
			version = "2"
		}
		h.Del("X-Forwarded-Port")
		h.Del("X-Real-Ip")
		maps.Copy(h, fields("X-Forwarded-For: 127.0.0.1", "X-Forwarded-Host: "+c.host, "X-Forwarded-Proto: https",
			`Forwarded: for=127.0.0.1;host="`+c.host+`";proto=https`))
		h.Add("Via", version+" edgefleet-n1")
		h.Add("Cdn-Loop",
			regexp.MustCompile(`edgefleet-[0-9a-f]{16}$`).FindString(strings.Join(c.got.Request.Header["Cdn-Loop"], ",")))
	}},
	{"Request ID", func(c comparison) {
		id := c.got.Response.Header.Get("X-Request-Id")
		c.want.Request.Header.Set("X-Request-Id", id)
		c.want.Response.Header.Set("X-Request-Id", id)
	}},
	{"`Date`", func(c comparison) {
		if c.want.Response.Header["Date"] == nil {
			c.want.Response.Header.Set("Date", c.got.Response.Header.Get("Date"))
		}
	}},
	{"`Alt-Svc`", func(c comparison) {
		for _, h := range c.want.responseHeaders() {
			h.Del("Alt-Svc")
		}
	}},
	{"Framing", func(c comparison) {
		if c.request.body == "" || c.request.trailer != nil {
			adopt(c.want.Request.Header, c.got.Request.Header, "Content-Length", "0", strconv.Itoa(len(c.request.body)))
		}
		if c.method != http.MethodHead && c.want.Status != http.StatusNotModified && (c.want.Response.Body == "" ||
			c.response.trailer != nil) {
			adopt(c.want.Response.Header, c.got.Response.Header, "Content-Length", "0", strconv.Itoa(len(c.response.body)))
		}
	}},
	{"304 responses", func(c comparison) {
		if c.want.Status != http.StatusNotModified {
			return
		}
		c.want.Response.Header.Del("Content-Length")
		c.want.Response.Cut = false // Go's HTTP/2 client expects a body of that length
		if !c.clientHTTP2 {
			c.want.Response.Header.Del("Content-Type")
		}
	}},
	{"`Expect`", func(c comparison) { // net/http's HTTP/2 server hides the field, from the edge and from the origin
		if c.originHTTP2 {
			c.want.Request.Header.Del("Expect")
		}
		if c.clientHTTP2 && c.early && c.request.header["Expect"] != nil && c.got.Interim != nil {
			c.want.Interim = []interim{{Status: http.StatusContinue}}
		}
	}},
	{"Informational responses", func(c comparison) {
		if c.proto == "HTTP/1.0" {
			c.want.Interim = nil
		}
	}},
	{"`Cookie`", func(c comparison) {
		if h := c.want.Request.Header; h["Cookie"] != nil && c.originHTTP2 {
			h.Set("Cookie", regexp.MustCompile(`; *`).ReplaceAllString(strings.Join(h["Cookie"], ";"), "; "))
		}
	}},
	{"`Pragma`", func(c comparison) {
		for _, h := range []http.Header{c.want.Request.Header, c.want.Response.Header} {
			if h.Get("Pragma") == "no-cache" && !c.originHTTP2 {
				h.Set("Cache-Control", "no-cache")
			}
		}
	}},
	{"`User-Agent`", func(c comparison) {
		if c.want.Request.Header.Get("User-Agent") == "" {
			c.want.Request.Header.Del("User-Agent")
		}
	}},
	{"Request target", func(c comparison) {
		c.want.Target = cmp.Or(map[string]string{
			"/a/./b/../c":                        "/a/c",
			"/a%2Fb|c":                           "/a%2Fb%7Cc",
			"https://" + hostName + "/a%2Fb?c=d": "/a%2Fb?c=d",
		}[c.want.Target], c.want.Target)
	}},
	{"`TRACE`, `CONNECT`", func(c comparison) {
		if c.method == http.MethodTrace {
			*c.want = observation{Status: http.StatusMethodNotAllowed, Response: c.got.Response}
		}
	}},
}

// adopt makes want agree with got about a field, if got lacks it or has one of the allowed values. Without allowed
// values, any is allowed.
func adopt(want, got http.Header, name string, allowed ...string) {
	if got[name] == nil {
		delete(want, name)
	} else if allowed == nil || slices.Contains(allowed, got.Get(name)) {
		want[name] = got[name]
	}
}

func (o *observation) responseHeaders() []http.Header {
	all := []http.Header{o.Response.Header}
	for _, i := range o.Interim {
		all = append(all, i.Header)
	}
	return all
}

func (o *observation) clone() *observation {
	c := *o
	c.Request.Header, c.Response.Header, c.Interim = o.Request.Header.Clone(), o.Response.Header.Clone(), nil
	for _, i := range o.Interim {
		c.Interim = append(c.Interim, interim{i.Status, i.Header.Clone()})
	}
	return &c
}

// testbed is one origin, reachable directly and through an edge for each mode and origin protocol.
type testbed struct {
	origin    scriptedOrigin
	direct    string
	edges     map[edgeKey]string
	transport *http.Transport
	plays     int
}

type edgeKey struct {
	mode        fleet.Mode
	originHTTP2 bool
}

var transparentModes = []fleet.Mode{fleet.ModeOff, fleet.ModeMonitoring}

func newTestbed(t *testing.T) *testbed {
	t.Helper()
	inspector, err := engine()
	if err != nil {
		t.Fatal(err)
	}
	b := &testbed{edges: map[edgeKey]string{}, transport: newHTTP2Transport()}
	for _, http2 := range []bool{false, true} {
		s := httptest.NewUnstartedServer(&b.origin)
		s.Config.DisableGeneralOptionsHandler = true
		s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)
		scheme := "http"
		if http2 {
			s.TLS, s.EnableHTTP2 = tlsFor(testCA().issue(t, hostName)), true
			s.StartTLS()
			scheme, b.direct = "https", s.Listener.Addr().String() // without ALPN, it also serves HTTP/1
		} else {
			s.Start()
		}
		t.Cleanup(s.Close)
		for _, mode := range transparentModes {
			e := newEdge(t, func(o *proxy.Options, h *state.Host) { o.Inspector, h.Mode = inspector, mode },
				endpoint(t, scheme, s.Listener.Addr()))
			b.edges[edgeKey{mode, http2}] = e.https.Addr().String()
		}
	}
	t.Cleanup(b.transport.CloseIdleConnections)
	return b
}

// run plays s against addr.
func (b *testbed) run(t *testing.T, s scenario, addr string, http2, slow bool) *observation {
	t.Helper()
	b.plays++
	p := &play{
		scenario: s, id: strconv.Itoa(b.plays), direct: addr == b.direct, slow: slow,
		atOrigin: newProgress(), atClient: newProgress(), headersRead: make(chan struct{}), served: make(chan struct{}),
	}
	b.origin.plays.Store(p.id, p)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	var err error
	if http2 {
		err = p.overHTTP2(ctx, b.transport, addr)
	} else {
		err = p.overHTTP1(ctx, addr)
	}
	if p.requests.Load() > 0 {
		select {
		case <-p.served:
		case <-ctx.Done():
		}
	}
	if err = cmp.Or(ctx.Err(), err); err != nil {
		t.Fatalf("exchange failed (direct: %t): %v", p.direct, err)
	}
	if n := p.requests.Load(); n > 1 {
		t.Fatalf("the origin received %d requests, want 1", n)
	}
	return &p.seen
}

// compare plays s directly and through the edge in each mode, and marks the intended differences that occurred in used.
func (b *testbed) compare(t *testing.T, s scenario, h hops, slow bool, used map[string]bool) {
	t.Helper()
	// A response that only one protocol can express is fetched directly with that protocol.
	direct := b.run(t, s, b.direct, h.clientHTTP2 && s.raw == "" || s.http2Origin, slow)
	for _, mode := range transparentModes {
		c := comparison{s, h, direct.clone(), b.run(t, s, b.edges[edgeKey{mode, h.originHTTP2}], h.clientHTTP2, slow)}
		for _, d := range intendedDifferences {
			if used[d.name] {
				d.apply(c)
				continue
			}
			before := c.want.clone()
			d.apply(c)
			used[d.name] = !gocmp.Equal(before, c.want, cmpopts.EquateEmpty())
		}
		if diff := gocmp.Diff(c.want, c.got, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("mode %s (-direct +edge):\n%s", mode, diff)
		}
	}
}

// In modes off and monitoring, client and origin see the same exchange as without the edge, except for intendedDifferences.
func TestProxy_MatchesDirectConnection(t *testing.T) {
	t.Parallel()
	b, used := newTestbed(t), map[string]bool{}
	protocol := map[bool]string{false: "h1", true: "h2"}
	var skipped int
	for _, s := range scenarios() {
		s.method, s.target, s.host = cmp.Or(s.method, http.MethodGet), cmp.Or(s.target, "/"), cmp.Or(s.host, hostName)
		for _, h := range []hops{{false, false}, {false, true}, {true, false}, {true, true}} {
			if s.http1Client && h.clientHTTP2 || (s.raw != "" || s.http1Origin) && h.originHTTP2 ||
				s.http2Origin && !h.originHTTP2 {
				continue
			}
			for _, pace := range []string{"fast", "slow"} {
				if pace == "slow" && s.request.body == "" && s.response.body == "" {
					continue
				}
				skipped++
				t.Run(fmt.Sprintf("%s/%s to %s/%s", s.name, protocol[h.clientHTTP2], protocol[h.originHTTP2], pace),
					func(t *testing.T) {
						skipped--
						b.compare(t, s, h, pace == "slow", used)
					})
			}
		}
	}
	for _, d := range intendedDifferences {
		if !used[d.name] && skipped == 0 { // -run may select a part
			t.Errorf("the intended difference %q never occurred: remove it or add a scenario", d.name)
		}
	}
}

func TestProxy_IntendedDifferencesAreDocumented(t *testing.T) {
	doc, err := os.ReadFile("../../docs/proxy.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, d := range intendedDifferences {
		if !strings.Contains(string(doc), "\n| "+d.name+" |") {
			t.Errorf("docs/proxy.md has no table row for %q", d.name)
		}
	}
}
