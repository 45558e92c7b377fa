package proxy_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// closedPort returns an endpoint that rejects connections. The port stays bound, so that no other test can listen on
// it.
func closedPort(t *testing.T) fleet.Endpoint {
	t.Helper()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Close(fd) })
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	name, err := syscall.Getsockname(fd)
	bound, ok := name.(*syscall.SockaddrInet4)
	if err != nil || !ok {
		t.Fatalf("%v: %v", name, err)
	}
	return endpoint(t, "http", &net.TCPAddr{IP: bound.Addr[:], Port: bound.Port})
}

// unresponsive returns an endpoint that accepts connections and never responds.
func unresponsive(t *testing.T, scheme string) fleet.Endpoint {
	t.Helper()
	return endpoint(t, scheme, listen(t).Addr())
}

func respondWith(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprint(w, name) }
}

func TestPool_RoundRobin(t *testing.T) {
	e := newEdge(t, nil, originServer(t, respondWith("a")), originServer(t, respondWith("b")),
		originServer(t, respondWith("c")))
	c, got := e.client(true), ""
	for range 6 {
		got += do(t, c, http.MethodGet, "https://"+hostName+"/", nil).body
	}
	if got != "abcabc" {
		t.Errorf("order = %s, want abcabc", got)
	}
}

func TestPool_SkipsFailedOrigin(t *testing.T) {
	for name, down := range map[string]fleet.Endpoint{
		"connection refused":   closedPort(t),
		"wrong certificate":    tlsOrigin(t, hello, "other.example.net"),
		"a disallowed address": {Scheme: "http", Host: "10.0.0.1", Port: 80},
		"a metadata address":   {Scheme: "http", Host: "169.254.169.254", Port: 80},
		"no TLS at this port":  {Scheme: "https", Host: "127.0.0.1", Port: originServer(t, hello).Port},
		"handshake timeout":    unresponsive(t, "https"),
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.Limits.DialTimeout = 200 * time.Millisecond },
				down, originServer(t, echo))
			bothProtocols(t, e, func(t *testing.T, c *http.Client) {
				for range 3 {
					a := do(t, c, http.MethodPost, "https://"+hostName+"/", strings.NewReader("body"))
					if a.StatusCode != 200 || a.echoed(t).Body != "body" {
						t.Fatalf("got %d %q, want the second origin's response", a.StatusCode, a.body)
					}
				}
			})
			if n := strings.Count(e.logs.String(), "ejected failing origin"); n != 1 {
				t.Errorf("got %d log lines for one ejection, want 1:\n%s", n, e.logs.String())
			}
		})
	}
}

func TestPool_ClassifiesFailures(t *testing.T) {
	resetting := listen(t)
	go func() {
		for {
			c, err := resetting.Accept()
			if err != nil {
				return
			}
			_, _ = fmt.Fprint(c, "SSH-2.0-OpenSSH\r\n")
			_ = c.Close()
		}
	}()
	for name, tc := range map[string]struct {
		origin fleet.Endpoint
		status int
		reason string
	}{
		"connection refused":         {closedPort(t), 502, "dial"},
		"an unknown name":            {fleet.Endpoint{Scheme: "http", Host: "nobody.invalid", Port: 80}, 502, "dns"},
		"another name's certificate": {tlsOrigin(t, hello, "other.example.net"), 502, "tls"},
		"private address":            {fleet.Endpoint{Scheme: "http", Host: "10.0.0.1", Port: 80}, 502, "forbidden_address"},
		"a metadata address": {
			fleet.Endpoint{Scheme: "http", Host: "169.254.169.254", Port: 80}, 502, "forbidden_address",
		},
		"mapped private address": {
			fleet.Endpoint{Scheme: "http", Host: "::ffff:10.0.0.1", Port: 80}, 502, "forbidden_address",
		},
		"non-HTTP response":          {endpoint(t, "http", resetting.Addr()), 502, "protocol"},
		"response timeout":           {unresponsive(t, "http"), 504, "timeout"},
		"handshake timeout":          {unresponsive(t, "https"), 504, "timeout"},
		"address of the edge itself": {fleet.Endpoint{Scheme: "http", Host: "127.0.0.9", Port: 80}, 502, "forbidden_address"},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
				o.Limits.DialTimeout, o.Limits.ResponseTimeout = 200*time.Millisecond, 200*time.Millisecond
				o.OwnAddresses = []netip.Addr{netip.MustParseAddr("127.0.0.9")}
				o.Resolver = resolver(t, func(string) []string { return nil })
			}, tc.origin)
			a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil)
			if a.StatusCode != tc.status || a.Header.Get("Cache-Control") != "no-store" ||
				!strings.Contains(a.body, a.Header.Get("X-Request-Id")) {
				t.Errorf("%d %v %q; want %d", a.StatusCode, a.Header, a.body, tc.status)
			}
			for _, internal := range []string{tc.origin.Host, "dial", "tcp", "x509", "tls"} {
				if strings.Contains(a.body, internal) {
					t.Errorf("the page reveals internals (%s): %q", internal, a.body)
				}
			}
			if got := e.scrape(); !strings.Contains(got, `edgefleet_proxy_origin_errors_total{reason="`+tc.reason+`"} 1`) {
				t.Errorf("reason %s is not counted once", tc.reason)
			}
			if j := do(t, e.client(false), http.MethodGet, "https://"+hostName+"/", nil, "Accept",
				"application/json"); j.Header.Get("Content-Type") != "application/json" {
				t.Errorf("Content-Type = %q, want JSON", j.Header.Get("Content-Type"))
			}
		})
	}
}

func TestPool_DoesNotRetrySentRequest(t *testing.T) {
	var second atomic.Int64
	breaking := originServer(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	e := newEdge(t, nil, breaking, originServer(t, func(http.ResponseWriter, *http.Request) { second.Add(1) }))
	if a := do(t, e.client(false), http.MethodPost, "https://"+hostName+"/",
		strings.NewReader("pay")); a.StatusCode != 502 || second.Load() != 0 {
		t.Errorf("got status %d and %d retries, want 502 and none", a.StatusCode, second.Load())
	}
}

func TestOriginTLS_VerifiesCertificate(t *testing.T) {
	protocol := func(w http.ResponseWriter, r *http.Request) { _, _ = fmt.Fprint(w, r.Proto, " ", r.TLS.ServerName) }
	t.Run("IP origin is verified against the protected name", func(t *testing.T) {
		e := newEdge(t, nil, tlsOrigin(t, protocol, hostName))
		if a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); a.body != "HTTP/2.0 "+hostName {
			t.Errorf("unexpected response %d %q", a.StatusCode, a.body)
		}
		// The other host has the same origin: the connection verified for the first must not serve it.
		if a := do(t, e.client(true), http.MethodGet, "https://"+otherName+"/", nil); a.StatusCode != 502 {
			t.Errorf("the other host: %d %q, want 502", a.StatusCode, a.body)
		}
	})
	t.Run("named origin is verified against its name", func(t *testing.T) {
		at := tlsOrigin(t, protocol, "origin.example.net")
		at.Host = "origin.example.net"
		e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
			o.Resolver = resolver(t, func(string) []string { return []string{"127.0.0.1"} })
		}, at)
		if a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); a.body != "HTTP/2.0 origin.example.net" {
			t.Errorf("unexpected response %d %q", a.StatusCode, a.body)
		}
	})
	t.Run("unknown CA is rejected", func(t *testing.T) {
		e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.OriginRoots = nil }, tlsOrigin(t, protocol, hostName))
		if a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 502 {
			t.Errorf("%d %q, want 502", a.StatusCode, a.body)
		}
	})
}

// resolver returns a resolver that queries a DNS server on loopback, which answers with the result of lookup.
func resolver(t *testing.T, lookup func(name string) []string) *net.Resolver {
	t.Helper()
	pc, err := net.ListenPacket("udp", "127.0.0.1:0") //nolint:noctx // loopback
	if err != nil {
		t.Fatal(err)
	}
	started := make(chan struct{})
	s := &dns.Server{PacketConn: pc, NotifyStartedFunc: func() { close(started) }, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		addrs := lookup(q.Question[0].Name)
		if addrs == nil {
			m.Rcode = dns.RcodeNameError
		}
		for _, a := range addrs {
			if q.Question[0].Qtype == dns.TypeA {
				m.Answer = append(m.Answer, &dns.A{
					Hdr: dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.ParseIP(a),
				})
			}
		}
		_ = w.WriteMsg(m)
	})}
	go func() { _ = s.ActivateAndServe() }()
	<-started
	t.Cleanup(func() { _ = s.Shutdown() })
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", pc.LocalAddr().String())
	}}
}

func TestPool_PreventsDNSRebinding(t *testing.T) {
	var reached atomic.Int64
	internalOrigin := originServer(t, func(http.ResponseWriter, *http.Request) { reached.Add(1) }) // 127.0.0.1
	allowedIP, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", fmt.Sprintf("127.0.0.2:%d", internalOrigin.Port))
	if err != nil {
		t.Skipf("cannot listen on 127.0.0.2: %v", err)
	}
	s := &http.Server{Handler: respondWith("outside")}
	go func() { _ = s.Serve(allowedIP) }()
	t.Cleanup(func() { _ = s.Close() })

	var mu sync.Mutex
	answer := []string{"127.0.0.2"}
	at := internalOrigin
	at.Host = "origin.example.net"
	e := newEdge(t, func(o *proxy.Options, h *state.Host) {
		h.AllowedOrigins = []netip.Prefix{netip.MustParsePrefix("127.0.0.2/32")}
		o.Resolver = resolver(t, func(string) []string {
			mu.Lock()
			defer mu.Unlock()
			return answer
		})
	}, at)
	get := func(addrs ...string) (int, string) {
		mu.Lock()
		answer = addrs
		mu.Unlock()
		// Disable keep-alives, so that every request dials again.
		s.SetKeepAlivesEnabled(false)
		a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil)
		return a.StatusCode, a.body
	}
	if status, body := get("127.0.0.2"); status != 200 || body != "outside" {
		t.Fatalf("the allowed address: %d %q", status, body)
	}
	for _, rebound := range []string{"127.0.0.1", "169.254.169.254", "10.1.2.3", "0.0.0.0"} {
		if status, _ := get(rebound); status != 502 {
			t.Errorf("rebound to %s: %d, want 502", rebound, status)
		}
	}
	if status, body := get("127.0.0.1", "127.0.0.2"); status != 200 || body != "outside" {
		t.Errorf("one allowed address of two: got %d %q", status, body)
	}
	if n := reached.Load(); n != 0 {
		t.Errorf("%d requests reached the internal address", n)
	}
}

func TestPool_ConnectionReuse(t *testing.T) {
	var mu sync.Mutex
	var peers []string
	e := newEdge(t, nil, originServer(t, func(_ http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		peers = append(peers, r.RemoteAddr)
	}))
	c := e.client(true)
	get := func(name string) string {
		t.Helper()
		do(t, c, http.MethodGet, "https://"+name+"/", nil)
		mu.Lock()
		defer mu.Unlock()
		return peers[len(peers)-1]
	}
	mine := get(hostName)
	if again := get(hostName); again != mine {
		t.Errorf("the second request used a new connection: %s, %s", mine, again)
	}
	if others := get(otherName); others == mine {
		t.Error("two tenants share a connection")
	}
	change := func(f func(h *state.Host)) {
		old := e.snapshot.Load()
		h := *old.Hosts[hostName]
		f(&h)
		e.snapshot.Store(&state.Snapshot{Hosts: map[fleet.HostName]*state.Host{hostName: &h}})
	}
	change(func(h *state.Host) { h.Mode = fleet.ModeMonitoring })
	if again := get(hostName); again != mine {
		t.Error("an unrelated change replaced the connection")
	}
	change(func(h *state.Host) { h.AllowedOrigins = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")} })
	if again := get(hostName); again == mine {
		t.Error("a connection survived a change of the allowed addresses")
	}
	change(func(h *state.Host) { h.AllowedOrigins = nil })
	if a := do(t, c, http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 502 {
		t.Errorf("status = %d after the address was disallowed, want 502", a.StatusCode)
	}
}

func TestForward_PreservesCompression(t *testing.T) {
	e := newEdge(t, nil, originServer(t, func(w http.ResponseWriter, r *http.Request) {
		if diff := cmp.Diff([]string(nil), r.Header["Accept-Encoding"]); diff != "" {
			t.Errorf("Accept-Encoding was added: %s", diff)
		}
		w.Header().Set("Content-Encoding", "br")
		_, _ = fmt.Fprint(w, "\x0b\x02\x80hello\x03")
	}))
	if a := do(t, e.client(false), http.MethodGet, "https://"+hostName+"/", nil); a.body != "\x0b\x02\x80hello\x03" ||
		a.Header.Get("Content-Encoding") != "br" {
		t.Errorf("got %q with %v, want the response unchanged", a.body, a.Header)
	}
}

// mutualTLSOrigin starts an origin that requires a client certificate from one of cas and responds with its DNS name.
func mutualTLSOrigin(t *testing.T, version uint16, h2 bool, cas ...*certAuthority) fleet.Endpoint {
	t.Helper()
	pool := cas[0].pool()
	for _, a := range cas[1:] {
		pool.AddCert(a.cert)
	}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = fmt.Fprint(w, r.TLS.PeerCertificates[0].DNSNames[0])
	}))
	s.TLS = &tls.Config{
		Certificates: []tls.Certificate{*testCA().issue(t, hostName)}, ClientAuth: tls.RequireAndVerifyClientCert,
		ClientCAs: pool, MaxVersion: version,
	}
	s.EnableHTTP2 = h2
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)
	s.StartTLS()
	t.Cleanup(s.Close)
	return endpoint(t, "https", s.Listener.Addr())
}

func originCerts(to fleet.Endpoint, id string, cert *tls.Certificate) *state.OriginCerts {
	return state.NewOriginCerts(id, map[string]*tls.Certificate{to.Address(): cert})
}

// setOriginCerts replaces the client certificates for the origins of hostName.
func (e *edge) setOriginCerts(certs *state.OriginCerts) {
	next := *e.snapshot.Load()
	host := *next.Hosts[hostName]
	host.OriginCerts = certs
	next.Hosts = map[fleet.HostName]*state.Host{hostName: &host, otherName: next.Hosts[otherName]}
	e.snapshot.Store(&next)
}

func TestOriginTLS_ClientCertificate(t *testing.T) {
	known, stranger := newCA("known"), newCA("stranger")
	for name, version := range map[string]uint16{"TLS 1.3": tls.VersionTLS13, "TLS 1.2": tls.VersionTLS12} {
		for protocol, h2 := range map[string]bool{"HTTP/2": true, "HTTP/1.1": false} {
			t.Run(name+" "+protocol, func(t *testing.T) {
				at := mutualTLSOrigin(t, version, h2, known)
				for _, tc := range []struct {
					name      string
					presented *state.OriginCerts
					status    int
				}{
					{"trusted certificate", originCerts(at, "1", known.issue(t, "edge.example.net")), 200},
					{"no certificate", nil, 502},
					{"untrusted certificate", originCerts(at, "2", stranger.issue(t, "edge.example.net")), 502},
				} {
					t.Run(tc.name, func(t *testing.T) {
						e := newEdge(t, nil, at)
						e.setOriginCerts(tc.presented)
						a := do(t, e.client(true), http.MethodPost, "https://"+hostName+"/", strings.NewReader("body"))
						if a.StatusCode != tc.status || tc.status == 200 && a.body != "edge.example.net" {
							t.Fatalf("unexpected response %d %q", a.StatusCode, a.body)
						}
						if counted := strings.Contains(e.scrape(),
							`edgefleet_proxy_origin_errors_total{reason="client_cert"} 1`); counted != (tc.status != 200) {
							t.Errorf("counted as client_cert error = %t, want the opposite\n%s", counted, e.logs.String())
						}
						// Another host with the same origin must not use the certificate.
						if a := do(t, e.client(true), http.MethodGet, "https://"+otherName+"/", nil); a.StatusCode != 502 {
							t.Errorf("other host: got %d %q, want 502", a.StatusCode, a.body)
						}
					})
				}
			})
		}
	}
}

func TestOriginTLS_RotatesClientCertificate(t *testing.T) {
	first, second := newCA("first"), newCA("second")
	at := mutualTLSOrigin(t, tls.VersionTLS13, true, first, second)
	e := newEdge(t, nil, at)
	e.setOriginCerts(originCerts(at, "1", first.issue(t, "first.example.net")))
	var stop atomic.Bool
	done := make(chan int)
	for range 4 {
		c := e.client(true)
		go func() {
			n := 0
			for ; !stop.Load(); n++ {
				res, err := c.Get("https://" + hostName + "/")
				if err != nil {
					t.Errorf("request %d: %v", n, err)
					break
				}
				if res.StatusCode != http.StatusOK {
					t.Errorf("request %d: %s", n, res.Status)
				}
				_ = res.Body.Close()
			}
			done <- n
		}()
	}
	c := e.client(true)
	presented := func(want string) func() bool {
		return func() bool { return do(t, c, http.MethodGet, "https://"+hostName+"/", nil).body == want }
	}
	eventually(t, "the first certificate is presented", presented("first.example.net"))
	e.setOriginCerts(originCerts(at, "2", second.issue(t, "second.example.net")))
	if !presented("second.example.net")() {
		t.Error("a request after the rotation used the old certificate")
	}
	stop.Store(true)
	for range 4 {
		if n := <-done; n == 0 {
			t.Error("a client sent no requests during the rotation")
		}
	}
}
