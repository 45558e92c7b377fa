package proxy_test

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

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
	s.TLS = &tls.Config{Certificates: []tls.Certificate{*testCA().issue(t, hostName)}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: pool, MaxVersion: version}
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
						if counted := strings.Contains(e.scrape(), `edgefleet_proxy_origin_errors_total{reason="client_cert"} 1`); counted != (tc.status != 200) {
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
