package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestAffinity_PinsClientToOrigin(t *testing.T) {
	seen := map[string]bool{}
	for range 8 { // new ports change the hash
		e := newEdge(t, func(_ *proxy.Options, h *state.Host) { h.Forwarding.Affinity = fleet.AffinityClientIP },
			originServer(t, respondWith("a")), originServer(t, respondWith("b")), originServer(t, respondWith("c")))
		first := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil).body
		for range 5 {
			if got := do(t, e.client(false), http.MethodGet, "https://"+hostName+"/", nil).body; got != first {
				t.Errorf("got origin %s, want %s", got, first)
			}
		}
		seen[first] = true
	}
	if len(seen) < 2 {
		t.Errorf("all eight pools chose the same origin: %v", seen)
	}
}

func TestAffinity_FailsOver(t *testing.T) {
	up := originServer(t, respondWith("up"))
	for range 6 {
		e := newEdge(t, func(_ *proxy.Options, h *state.Host) { h.Forwarding.Affinity = fleet.AffinityClientIP },
			closedPort(t), up)
		for range 3 {
			if a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); a.body != "up" {
				t.Fatalf("got %d %q, want the healthy origin", a.StatusCode, a.body)
			}
		}
	}
}

func TestPool_TriesEjectedOriginsAsLastResort(t *testing.T) {
	var recovered atomic.Bool
	flaky := func(w http.ResponseWriter, _ *http.Request) {
		if !recovered.Load() {
			panic(http.ErrAbortHandler)
		}
		_, _ = io.WriteString(w, "back")
	}
	e := newEdge(t, nil, originServer(t, flaky), originServer(t, flaky))
	c := e.client(true)
	for range 8 {
		if a := do(t, c, http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 502 {
			t.Fatalf("status = %d, want 502", a.StatusCode)
		}
	}
	if got := e.scrape(); !strings.Contains(got, "edgefleet_proxy_ejected_origins 2") {
		t.Error("gauge does not report 2 ejected origins")
	}
	recovered.Store(true)
	if a := do(t, c, http.MethodGet, "https://"+hostName+"/", nil); a.body != "back" {
		t.Errorf("got %d %q, want the recovered origin", a.StatusCode, a.body)
	}
	if got := e.scrape(); !strings.Contains(got, "edgefleet_proxy_ejected_origins 1") {
		t.Error("origin is still ejected after it responded")
	}
}

func TestPool_RetriesOnlySafeRequests(t *testing.T) {
	for name, tc := range map[string]struct {
		method, body string
		status       int
		arrived      int64
	}{
		"GET":              {http.MethodGet, "", 200, 1},
		"HEAD":             {http.MethodHead, "", 200, 1},
		"GET with a body":  {http.MethodGet, "x", 502, 0},
		"DELETE":           {http.MethodDelete, "", 502, 0},
		"POST":             {http.MethodPost, "", 502, 0},
		"POST with a body": {http.MethodPost, "x", 502, 0},
	} {
		t.Run(name, func(t *testing.T) {
			var arrived atomic.Int64
			breaking := originServer(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
			e := newEdge(t, nil, breaking, originServer(t, func(http.ResponseWriter, *http.Request) { arrived.Add(1) }))
			if a := do(t, e.client(false), tc.method, "https://"+hostName+"/",
				strings.NewReader(tc.body)); a.StatusCode != tc.status || arrived.Load() != tc.arrived {
				t.Errorf("got status %d with %d retries, want %+v", a.StatusCode, arrived.Load(), tc)
			}
		})
	}
}

func TestHealthCheck_EjectsAndRestores(t *testing.T) {
	var unhealthy atomic.Bool
	var probes sync.Map
	checked := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/healthz" {
			_, _ = io.WriteString(w, "checked")
			return
		}
		probes.Store(r.Host+" "+r.UserAgent()+" "+r.URL.RawQuery, true)
		if unhealthy.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}
	e := newEdge(t, func(_ *proxy.Options, h *state.Host) {
		h.Forwarding.Health = fleet.HealthCheck{Path: "/healthz?q=1", IntervalSeconds: 1, Unhealthy: 1, Healthy: 1}
	}, originServer(t, checked), originServer(t, respondWith("other")))
	c := e.client(true)
	twice := func() string {
		return do(t, c, http.MethodGet, "https://"+hostName+"/", nil).body + do(t, c, http.MethodGet,
			"https://"+hostName+"/", nil).body
	}
	eventually(t, "the origin is probed without traffic", func() bool {
		_, ok := probes.Load(hostName + " edgefleet-health-check q=1")
		return ok
	})
	unhealthy.Store(true)
	eventually(t, "the unhealthy origin gets no requests", func() bool { return twice() == "otherother" })
	unhealthy.Store(false)
	eventually(t, "the healthy origin gets requests again", func() bool { return strings.Contains(twice(), "checked") })
	if n := strings.Count(e.logs.String(), "origin health check failed"); n != 1 {
		t.Errorf("got %d log lines for one outage, want 1", n)
	}
}

func TestHealthCheck_RejectsDisallowedAddress(t *testing.T) {
	var reached atomic.Int64
	inside := originServer(t, func(http.ResponseWriter, *http.Request) { reached.Add(1) })
	e := newEdge(t, func(_ *proxy.Options, h *state.Host) {
		h.AllowedOrigins = nil
		h.Forwarding.Health = fleet.HealthCheck{Path: "/", IntervalSeconds: 1, Unhealthy: 1}
	}, inside)
	eventually(t, "the check fails", func() bool { return strings.Contains(e.logs.String(), "origin health check failed") })
	if reached.Load() != 0 {
		t.Error("a health check reached a disallowed address")
	}
}

func TestPool_LimitsConnections(t *testing.T) {
	release := make(chan struct{})
	var at, peak atomic.Int64
	o := originServer(t, func(_ http.ResponseWriter, r *http.Request) {
		for n := at.Add(1); ; {
			if m := peak.Load(); m >= n || peak.CompareAndSwap(m, n) {
				break
			}
		}
		defer at.Add(-1)
		if r.URL.Path == "/slow" {
			<-release
		}
	})
	e := newEdge(t, func(_ *proxy.Options, h *state.Host) {
		h.Forwarding.MaxConnections, h.Forwarding.ConnectSeconds = 2, 1
	}, o)
	c := e.client(true)
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() { do(t, c, http.MethodGet, "https://"+hostName+"/slow", nil) })
	}
	eventually(t, "both connections are in use", func() bool { return at.Load() == 2 })
	a := do(t, c, http.MethodPost, "https://"+hostName+"/", strings.NewReader("x"))
	if a.StatusCode != 503 || a.Header.Get("Retry-After") == "" {
		t.Errorf("third request: got %d %v, want 503 with Retry-After", a.StatusCode, a.Header)
	}
	close(release)
	wg.Wait()
	if a := do(t, c, http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 200 {
		t.Errorf("with a free connection: status = %d, want 200", a.StatusCode)
	}
	if peak.Load() != 2 {
		t.Errorf("peak connections = %d, want 2", peak.Load())
	}
}

func TestOriginTLS_CustomNameAndCA(t *testing.T) {
	customCA := newCA("theirs")
	server := func(a *certAuthority, name string) fleet.Endpoint {
		s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = fmt.Fprint(w, r.Proto, " ", r.TLS.ServerName)
		}))
		s.TLS = tlsFor(a.issue(t, name))
		s.EnableHTTP2 = true
		s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)
		s.StartTLS()
		t.Cleanup(s.Close)
		return endpoint(t, "https", s.Listener.Addr())
	}
	for name, tc := range map[string]struct {
		signed, trusted   *certAuthority
		named, serverName string
		ok                bool
	}{
		"custom CA and name": {customCA, customCA, "o.example.net", "o.example.net", true},
		"custom CA":          {customCA, customCA, hostName, "", true},
		"custom name":        {testCA(), nil, "o.example.net", "o.example.net", true},
		"wrong name":         {customCA, customCA, "o.example.net", "p.example.net", false},
		"wrong CA":           {testCA(), customCA, "o.example.net", "o.example.net", false},
		"unknown CA":         {customCA, nil, hostName, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			o := server(tc.signed, tc.named)
			if o.ServerName = tc.serverName; tc.trusted != nil {
				o.CA = tc.trusted.pem()
			}
			e := newEdge(t, nil, o)
			a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil)
			if (a.StatusCode == 200) != tc.ok || tc.ok && a.body != "HTTP/2.0 "+tc.named {
				t.Errorf("unexpected response %d %q", a.StatusCode, a.body)
			}
		})
	}
}

// gRPC needs end-to-end HTTP/2, bidirectional streaming and trailers.
func TestGRPC_RawHTTP2Streams(t *testing.T) {
	serve := func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor != 2 || r.Header.Get("Te") != "trailers" || r.Header.Get("Content-Type") != "application/grpc" {
			t.Errorf("the origin got %s %v", r.Proto, r.Header)
		}
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set("Trailer", "Grpc-Status")
		_ = http.NewResponseController(w).Flush()
		lines := bufio.NewScanner(r.Body)
		n := 0
		for ; lines.Scan(); n++ {
			_, _ = fmt.Fprintf(w, "echo %s\n", lines.Text())
			_ = http.NewResponseController(w).Flush()
		}
		w.Header().Set("Grpc-Status", "0")
		w.Header().Set(http.TrailerPrefix+"Grpc-Message", fmt.Sprint(n, " messages, ", r.Trailer.Get("X-Done")))
	}
	plain := httptest.NewUnstartedServer(http.HandlerFunc(serve))
	plain.Config.Protocols = &http.Protocols{}
	plain.Config.Protocols.SetUnencryptedHTTP2(true)
	plain.Start()
	t.Cleanup(plain.Close)
	for name, o := range map[string]fleet.Endpoint{
		"with TLS": tlsOrigin(t, serve, hostName), "without": endpoint(t, "h2c", plain.Listener.Addr()),
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t, func(_ *proxy.Options, h *state.Host) { h.Mode = fleet.ModeOff }, o)
			body, write := io.Pipe()
			req, err := http.NewRequestWithContext(t.Context(), http.MethodPost,
				"https://"+hostName+"/pkg.Service/Method", body)
			if err != nil {
				t.Fatal(err)
			}
			req.Header = http.Header{"Te": {"trailers"}, "Content-Type": {"application/grpc"}}
			req.Trailer = http.Header{"X-Done": {"yes"}}
			res, err := e.client(true).Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = res.Body.Close() }()
			replies := bufio.NewReader(res.Body)
			for i := range 3 { // each reply arrives before the next message is sent
				_, _ = fmt.Fprintf(write, "%d\n", i)
				if got, err := replies.ReadString('\n'); got != fmt.Sprintf("echo %d\n", i) {
					t.Fatalf("got %q, %v; want the echo", got, err)
				}
			}
			_ = write.Close()
			if _, err := io.ReadAll(replies); err != nil {
				t.Fatal(err)
			}
			if res.Trailer.Get("Grpc-Status") != "0" || res.Trailer.Get("Grpc-Message") != "3 messages, yes" {
				t.Errorf("unexpected trailers %v", res.Trailer)
			}
		})
	}
}

func TestPool_PerHostResponseTimeout(t *testing.T) {
	e := newEdge(t, func(o *proxy.Options, h *state.Host) {
		o.Limits.ResponseTimeout, h.Forwarding.ResponseSeconds = time.Hour, 1
	}, unresponsive(t, "http"))
	if a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 504 {
		t.Errorf("status = %d, want 504", a.StatusCode)
	}
}

func TestEjectedOrigins_ReportsReasons(t *testing.T) {
	var healthy atomic.Bool
	failing := originServer(t, func(w http.ResponseWriter, _ *http.Request) {
		if !healthy.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	unreachable := closedPort(t)
	e := newEdge(t, func(_ *proxy.Options, h *state.Host) {
		h.Forwarding.Health = fleet.HealthCheck{Path: "/healthz", IntervalSeconds: 1, Unhealthy: 1, Healthy: 1}
	}, originServer(t, hello), failing, unreachable)
	reported := func() map[string]string {
		out := map[string]string{}
		for _, o := range e.proxy.EjectedOrigins() {
			if o.Host != hostName || o.Since.IsZero() {
				t.Errorf("got %+v, want the host and a start time", o)
			}
			out[o.Server] = o.Reason
		}
		return out
	}
	eventually(t, "both origins are reported with their reasons", func() bool {
		got := reported()
		return len(got) == 2 && got[failing.Address()] == "health check: status 503" &&
			got[unreachable.Address()] == "health check: dial"
	})
	healthy.Store(true)
	eventually(t, "the recovered origin is no longer reported", func() bool {
		got := reported()
		return len(got) == 1 && got[unreachable.Address()] != ""
	})
}

func TestEjectedOrigins_ReportsClientCertificate(t *testing.T) {
	known := newCA("known")
	at := mutualTLSOrigin(t, 0, true, known)
	e := newEdge(t, nil, at)
	_ = do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil)
	if got := e.proxy.EjectedOrigins(); len(got) != 1 || got[0].Reason != "client_cert" || got[0].Server != at.Address() {
		t.Errorf("got %+v, want one origin with reason client_cert", got)
	}
	e.setOriginCerts(originCerts(at, "1", known.issue(t, "edge.example.net")))
	if a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 200 ||
		len(e.proxy.EjectedOrigins()) != 0 {
		t.Errorf("got status %d and ejected origins %+v, want 200 and none", a.StatusCode, e.proxy.EjectedOrigins())
	}
}
