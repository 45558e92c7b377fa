package proxy_test

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/sni"
)

func hello(w http.ResponseWriter, _ *http.Request) { _, _ = fmt.Fprint(w, "hello") }

func handshake(e *edge, c *tls.Config) (tls.ConnectionState, error) {
	c.RootCAs = testCA().pool()
	conn, err := tls.Dial("tcp", e.https.Addr().String(), c) //nolint:noctx // bounded by the server's limits
	if err != nil {
		return tls.ConnectionState{}, err
	}
	defer func() { _ = conn.Close() }()
	return conn.ConnectionState(), nil
}

func TestHandshake_VersionsAndCiphers(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	state, err := handshake(e, &tls.Config{ServerName: hostName, NextProtos: []string{"h2", "http/1.1"}})
	if err != nil {
		t.Fatal(err)
	}
	if state.Version != tls.VersionTLS13 || state.CurveID != tls.X25519MLKEM768 || state.NegotiatedProtocol != "h2" {
		t.Errorf("version %x, curve %v, protocol %q; want TLS 1.3, X25519MLKEM768, h2", state.Version, state.CurveID,
			state.NegotiatedProtocol)
	}
	for _, suite := range append(tls.CipherSuites(), tls.InsecureCipherSuites()...) {
		if len(suite.SupportedVersions) == 1 && suite.SupportedVersions[0] == tls.VersionTLS13 {
			continue
		}
		// The certificate is ECDSA, so RSA suites always fail.
		want := strings.HasPrefix(suite.Name, "TLS_ECDHE_ECDSA_") && (strings.Contains(suite.Name, "_GCM_") ||
			strings.Contains(suite.Name, "CHACHA20"))
		_, err := handshake(e, &tls.Config{
			ServerName: hostName, MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{suite.ID},
		})
		if (err == nil) != want {
			t.Errorf("TLS 1.2 with %s: %v; want success %v", suite.Name, err, want)
		}
	}
	if _, err := handshake(e, &tls.Config{
		ServerName: hostName, MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11,
	}); err == nil {
		t.Error("TLS 1.1 was accepted")
	}
}

func TestHandshake_RejectsUnknownName(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	for name, serverName := range map[string]string{"unknown": "nobody.example.com", "missing": ""} {
		t.Run(name, func(t *testing.T) {
			_, err := handshake(e, &tls.Config{ServerName: serverName, InsecureSkipVerify: serverName == ""})
			var alert *net.OpError
			if !errors.As(err, &alert) || !strings.Contains(err.Error(), "unrecognized name") {
				t.Errorf("handshake: %v; want the alert unrecognized_name", err)
			}
		})
	}
	want := []string{`reason="no_name"} 1`, `reason="unknown_name"} 1`}
	eventually(t, "failures are counted once each", func() bool {
		got := e.scrape()
		return strings.Contains(got, want[0]) && strings.Contains(got, want[1])
	})
}

// The edge does not support P-521, so reaching the key exchange would produce a different alert.
func TestHandshake_UnknownNameSkipsKeyExchange(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		_, err := handshake(e, &tls.Config{
			ServerName: "nobody.example.com", MaxVersion: version, CurvePreferences: []tls.CurveID{tls.CurveP521},
		})
		if err == nil || !strings.Contains(err.Error(), "unrecognized name") {
			t.Errorf("%s: got %v, want the alert unrecognized_name", tls.VersionName(version), err)
		}
	}
}

func TestHandshake_FailuresAreCountedNotLogged(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	conn, err := net.Dial("tcp", e.https.Addr().String()) //nolint:noctx // loopback
	if err != nil {
		t.Fatal(err)
	}
	_, _ = fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: api.example.com\r\n\r\n")
	_, _ = io.ReadAll(conn)
	_ = conn.Close()
	_, _ = handshake(e, &tls.Config{ServerName: hostName, MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11})
	for _, reason := range []string{"not_tls", "version"} {
		eventually(t, reason, func() bool {
			return strings.Contains(e.scrape(), `edgefleet_proxy_tls_handshake_failures_total{reason="`+reason+`"} 1`)
		})
	}
	if logs := e.logs.String(); strings.Contains(logs, "127.0.0.1") {
		t.Errorf("a client's address is in the log:\n%s", logs)
	}
}

func TestRouting_HostMustMatchSNI(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	bothProtocols(t, e, func(t *testing.T, c *http.Client) {
		for name, tc := range map[string]struct {
			host string
			want int
		}{
			"same name":                   {hostName, 200},
			"same name in different case": {"API.Example.Com", 200},
			"same name with port":         {hostName + ":8443", 200},
			"same name with trailing dot": {hostName + ".", 200},
			"another name of the cert":    {otherName, 421},
			"unknown name":                {"nobody.example.com", 421},
			"an address":                  {"127.0.0.1", 421},
			"IPv6 literal":                {"[::1]:443", 421},
		} {
			t.Run(name, func(t *testing.T) {
				// The second request on the same connection must be treated like the first.
				for range 2 {
					a := do(t, c, http.MethodGet, "https://"+hostName+"/", nil, "Host", tc.host)
					// Go's server responds with 400 to an invalid Host header.
					if a.StatusCode != tc.want && (tc.want != 421 || a.StatusCode != 400) {
						t.Errorf("status %d, want %d", a.StatusCode, tc.want)
					}
				}
			})
		}
	})
}

func TestRouting_RemovedHostIsMisdirected(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	c := e.client(true)
	if a := do(t, c, http.MethodGet, "https://"+otherName+"/", nil); a.StatusCode != 200 {
		t.Fatalf("status %d before the removal", a.StatusCode)
	}
	e.snapshot.Store(&state.Snapshot{})
	if a := do(t, c, http.MethodGet, "https://"+otherName+"/", nil); a.StatusCode != 421 {
		t.Errorf("status %d on an open connection, want 421", a.StatusCode)
	}
	e.snapshot.Store(nil)
	if a := do(t, c, http.MethodGet, "https://"+otherName+"/", nil); a.StatusCode != 421 {
		t.Errorf("status %d before the first snapshot, want 421", a.StatusCode)
	}
}

func TestTickets_BoundToServerName(t *testing.T) {
	for name, version := range map[string]uint16{"TLS 1.2": tls.VersionTLS12, "TLS 1.3": tls.VersionTLS13} {
		t.Run(name, func(t *testing.T) {
			e := newEdge(t, nil, originServer(t, hello))
			// One cache entry serves all names, so the client offers its session everywhere.
			cache := oneSession{tls.NewLRUClientSessionCache(1)}
			connect := func(serverName string) bool {
				t.Helper()
				conn, err := tls.Dial("tcp", e.https.Addr().String(), &tls.Config{ //nolint:noctx // loopback
					ServerName: serverName, RootCAs: testCA().pool(), ClientSessionCache: cache, MaxVersion: version,
					NextProtos: []string{"http/1.1"},
				})
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = conn.Close() }()
				// TLS 1.3 sends tickets after the handshake. Reading a response ensures that they have arrived.
				_, _ = fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", serverName)
				if b, err := io.ReadAll(conn); err != nil || !strings.Contains(string(b), "hello") {
					t.Fatalf("got %q, %v; want hello", b, err)
				}
				return conn.ConnectionState().DidResume
			}
			if connect(hostName) {
				t.Fatal("the first connection resumed")
			}
			if !connect(hostName) {
				t.Error("the second connection did not resume")
			}
			if connect(otherName) {
				t.Error("a session of one tenant resumed for another")
			}
			// The server must reject the session of a removed name without relying on the client's checks.
			connect(hostName)
			e.certificates.Replace([]sni.Entry{{Name: otherName, Certificate: testCA().issue(t, otherName)}})
			_, err := handshake(e, &tls.Config{
				ServerName: hostName, ClientSessionCache: cache, MaxVersion: version, NextProtos: []string{"http/1.1"},
			})
			if err == nil {
				t.Error("a session resumed for a name that is no longer served")
			}
		})
	}
}

type oneSession struct{ tls.ClientSessionCache }

func (o oneSession) Get(string) (*tls.ClientSessionState, bool) { return o.ClientSessionCache.Get("") }
func (o oneSession) Put(_ string, s *tls.ClientSessionState)    { o.ClientSessionCache.Put("", s) }

func TestNew_ValidatesOptions(t *testing.T) {
	ok := newEdge(t, nil, originServer(t, hello)).options
	for name, invalidate := range map[string]func(o *proxy.Options){
		"no snapshot":       func(o *proxy.Options) { o.Snapshot = nil },
		"no certificates":   func(o *proxy.Options) { o.Certificates = nil },
		"no inspector":      func(o *proxy.Options) { o.Inspector = nil },
		"no sink":           func(o *proxy.Options) { o.Events = nil },
		"no node":           func(o *proxy.Options) { o.Node = "" },
		"negative limit":    func(o *proxy.Options) { o.Limits.BodyBytes = -1 },
		"negative duration": func(o *proxy.Options) { o.Limits.Drain = -1 },
	} {
		t.Run(name, func(t *testing.T) {
			o := ok
			invalidate(&o)
			if _, err := proxy.New(o); err == nil {
				t.Error("New succeeded, want an error")
			}
		})
	}
}

// rewritingConn passes its first write, the ClientHello, to send.
type rewritingConn struct {
	net.Conn
	send func(c net.Conn, record []byte) error
	sent bool
}

func (r *rewritingConn) Write(b []byte) (int, error) {
	if r.sent {
		return r.Conn.Write(b)
	}
	r.sent = true
	return len(b), r.send(r.Conn, b)
}

func (e *edge) dialTCP() net.Conn {
	e.t.Helper()
	c, err := net.Dial("tcp", e.https.Addr().String()) //nolint:noctx // loopback
	if err != nil {
		e.t.Fatal(err)
	}
	e.t.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(30 * time.Second)); err != nil {
		e.t.Fatal(err)
	}
	return c
}

// fragments splits a TLS record into records of n payload bytes.
func fragments(record []byte, n int) (out []byte) {
	for rest := record[5:]; len(rest) > 0; {
		part := rest[:min(n, len(rest))]
		rest = rest[len(part):]
		out = append(out, record[0], record[1], record[2])
		out = binary.BigEndian.AppendUint16(out, uint16(len(part)))
		out = append(out, part...)
	}
	return out
}

func TestHandshake_FragmentedClientHello(t *testing.T) {
	e := newEdge(t, nil, originServer(t, hello))
	for name, send := range map[string]func(c net.Conn, record []byte) error{
		"byte by byte": func(c net.Conn, record []byte) error {
			for i := range record {
				if _, err := c.Write(record[i : i+1]); err != nil {
					return err
				}
			}
			return nil
		},
		"in records that split the name": func(c net.Conn, record []byte) error {
			_, err := c.Write(fragments(record, 40))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := tls.Client(&rewritingConn{Conn: e.dialTCP(), send: send},
				&tls.Config{ServerName: hostName, RootCAs: testCA().pool()})
			if err := c.HandshakeContext(t.Context()); err != nil {
				t.Fatal(err)
			}
			_, _ = fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", hostName)
			if b, err := io.ReadAll(c); err != nil || !strings.Contains(string(b), "200 OK") {
				t.Errorf("got %q, %v; want 200", b, err)
			}
		})
	}
}

// The edge must close a connection with an incomplete ClientHello long before the test's deadline.
func TestHandshake_IncompleteClientHello(t *testing.T) {
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.Limits.HeaderTimeout = 300 * time.Millisecond },
		originServer(t, hello))
	huge := []byte{1, 0xff, 0xff, 0xff, 3, 3} // a ClientHello of 16 MB
	for name, tc := range map[string]struct {
		first []byte
		more  []byte // repeated until the edge closes the connection
	}{
		"no data":                  {nil, nil},
		"half a record header":     {[]byte{22, 3, 1}, nil},
		"half a record":            {[]byte{22, 3, 1, 1, 0, 1, 0}, nil},
		"one byte at a time":       {[]byte{22, 3, 1, 0x40, 0}, []byte{1}},
		"endless one-byte records": {[]byte{22, 3, 1, 0, 4, 1, 0, 0xff, 0xff}, []byte{22, 3, 1, 0, 1, 0}},
		"oversized ClientHello": {
			append([]byte{22, 3, 1, 0, 6}, huge...), append([]byte{22, 3, 1, 0x40, 0}, make([]byte, 1<<14)...),
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := e.dialTCP()
			if _, err := c.Write(tc.first); err != nil {
				t.Fatal(err)
			}
			written := make(chan int, 1)
			go func() {
				n := 0
				for tc.more != nil {
					if _, err := c.Write(tc.more); err != nil {
						break
					}
					n += len(tc.more)
				}
				written <- n
			}()
			_, err := io.Copy(io.Discard, c) // an alert may come before the end
			var timeout net.Error
			if errors.As(err, &timeout) && timeout.Timeout() {
				t.Error("the edge did not close the connection")
			}
			_ = c.Close()
			if n := <-written; name == "oversized ClientHello" && n > 16<<20 {
				t.Errorf("the edge accepted %d bytes of one ClientHello", n)
			}
		})
	}
	if a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 200 {
		t.Errorf("next request: status = %d, want 200", a.StatusCode)
	}
}

func TestHandshake_UnknownNameFlood(t *testing.T) {
	var lookups atomic.Int64
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Resolver = resolver(t, func(string) []string {
			lookups.Add(1)
			return nil
		})
		o.Inspector = inspectorFunc(func(waf.Input) waf.Decision {
			t.Error("a handshake was inspected")
			return waf.Decision{}
		})
	}, originServer(t, hello))
	const n = 300
	before := e.certificates.Len()
	for i := range n {
		if _, err := handshake(e, &tls.Config{ServerName: fmt.Sprintf("flood-%d.example.net", i)}); err == nil {
			t.Fatal("an unknown name was served")
		}
	}
	eventually(t, "the failures are counted under one label", func() bool {
		return strings.Contains(e.scrape(),
			fmt.Sprintf(`edgefleet_proxy_tls_handshake_failures_total{reason="unknown_name"} %d`, n))
	})
	if strings.Contains(e.scrape(), "flood-") || strings.Contains(e.logs.String(), "flood-") {
		t.Error("a client-chosen name appears in a metric or log")
	}
	if len(e.events.list()) != 0 || lookups.Load() != 0 || e.certificates.Len() != before {
		t.Errorf("got %d events, %d lookups and %d certificates, want no side effects", len(e.events.list()),
			lookups.Load(), e.certificates.Len())
	}
}

// withoutCertificates starts an edge with two additional hosts that have no certificate: a name and a wildcard.
func withoutCertificates(t *testing.T, notifications *atomic.Int64) *edge {
	t.Helper()
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.OnMissingCertificate = func() { notifications.Add(1) } },
		originServer(t, hello))
	s := *e.snapshot.Load()
	hosts := maps.Clone(s.Hosts)
	for _, name := range []fleet.HostName{"new.example.com", "*.wild.example.com"} {
		h := *hosts[hostName]
		h.Name = name
		hosts[name] = &h
	}
	s.Hosts = hosts
	e.snapshot.Store(&s)
	return e
}

func TestMissingCertificates_ReportsHostOnce(t *testing.T) {
	var notifications atomic.Int64
	e := withoutCertificates(t, &notifications)
	failHandshake := func(name string) {
		t.Helper()
		if _, err := handshake(e, &tls.Config{ServerName: name}); err == nil {
			t.Fatalf("%s was served", name)
		}
	}
	for _, name := range []string{
		"new.example.com", "NEW.example.com", "new.example.com", "a.wild.example.com", "b.wild.example.com",
		"a.b.wild.example.com", "wild.example.com", "x.example.net",
	} {
		failHandshake(name)
	}
	if _, err := handshake(e, &tls.Config{ServerName: hostName, RootCAs: testCA().pool()}); err != nil {
		t.Fatal(err)
	}
	if got, want := e.proxy.MissingCertificates(),
		[]fleet.HostName{"*.wild.example.com", "new.example.com"}; !slices.Equal(got, want) {
		t.Errorf("reported %q, want %q", got, want)
	}
	if n := notifications.Load(); n != 1 {
		t.Errorf("got %d notifications, want 1", n)
	}
	// A host is not reported again within a minute.
	failHandshake("new.example.com")
	if got := e.proxy.MissingCertificates(); len(got) != 0 {
		t.Errorf("reported %q again", got)
	}
}

func TestMissingCertificates_IgnoresUnknownNames(t *testing.T) {
	var notifications atomic.Int64
	e := withoutCertificates(t, &notifications)
	const n = 300
	for i := range n {
		for _, name := range []string{fmt.Sprintf("flood-%d.example.net", i), fmt.Sprintf("flood-%d.x.wild.example.com", i)} {
			if _, err := handshake(e, &tls.Config{ServerName: name}); err == nil {
				t.Fatal("an unknown name was served")
			}
		}
	}
	eventually(t, "the failures are counted", func() bool {
		return strings.Contains(e.scrape(),
			fmt.Sprintf(`edgefleet_proxy_tls_handshake_failures_total{reason="unknown_name"} %d`, 2*n))
	})
	if got := e.proxy.MissingCertificates(); len(got) != 0 || notifications.Load() != 0 {
		t.Errorf("got %d notifications for %q, want none", notifications.Load(), got)
	}
	if e.logs.String() != "" && strings.Contains(e.logs.String(), "flood-") {
		t.Error("a client-chosen name appears in the log")
	}
	// All names under a wildcard count as one host.
	for i := range n {
		if _, err := handshake(e, &tls.Config{ServerName: fmt.Sprintf("flood-%d.wild.example.com", i)}); err == nil {
			t.Fatal("an unknown name was served")
		}
	}
	if got := e.proxy.MissingCertificates(); !slices.Equal(got, []fleet.HostName{"*.wild.example.com"}) ||
		notifications.Load() != 1 {
		t.Errorf("got %d notifications for %q, want one for the wildcard", notifications.Load(), got)
	}
}
