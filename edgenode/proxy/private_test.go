package proxy_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// session is the authentication state of one origin connection.
type session struct{ challenged, authenticated atomic.Bool }

type sessionKey struct{}

// connectionAuthOrigin authenticates connections in two steps, as NTLM does (RFC 4559). It counts the authenticated
// connections that are open.
func connectionAuthOrigin(t *testing.T, scheme string, open *atomic.Int64) fleet.Endpoint {
	t.Helper()
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		state, credentials := r.Context().Value(sessionKey{}).(*session), strings.Join(r.Header["Authorization"], ",")
		switch {
		case strings.HasSuffix(credentials, "hello"):
			state.challenged.Store(true)
		case strings.HasSuffix(credentials, "proof") && state.challenged.Load() && r.ProtoMajor == 1 &&
			!state.authenticated.Swap(true):
			open.Add(1)
		}
		if !state.authenticated.Load() {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	sessions := make(chan map[net.Conn]*session, 1)
	sessions <- map[net.Conn]*session{}
	s.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		all := <-sessions
		defer func() { sessions <- all }()
		all[c] = &session{}
		return context.WithValue(ctx, sessionKey{}, all[c])
	}
	s.Config.ConnState = func(c net.Conn, state http.ConnState) {
		all := <-sessions
		defer func() { sessions <- all }()
		if state == http.StateClosed && all[c].authenticated.Load() {
			open.Add(-1)
		}
	}
	if scheme == "https" {
		s.TLS = &tls.Config{
			Certificates: []tls.Certificate{*testCA().issue(t, hostName)}, NextProtos: []string{"h2", "http/1.1"},
		}
		s.EnableHTTP2 = true
		s.StartTLS()
	} else {
		s.Start()
	}
	t.Cleanup(s.Close)
	return endpoint(t, scheme, s.Listener.Addr())
}

func expectStatus(t *testing.T, what string, c *http.Client, want int, header ...string) {
	t.Helper()
	if got := do(t, c, http.MethodGet, "https://"+hostName+"/whoami", nil, header...).StatusCode; got != want {
		t.Fatalf("%s: got status %d, want %d", what, got, want)
	}
}

// A connection that carried NTLM or Negotiate credentials serves one client connection and ends with it (RFC 4559
// section 6, RFC 9110 section 3.3).
func TestConnectionAuthentication_IsNotShared(t *testing.T) {
	t.Parallel()
	for _, scheme := range []string{"http", "https"} {
		for _, prefix := range []string{"NTLM ", "Negotiate ", "ntlm\t", "Kerberos ", "Basic eA==, NTLM "} {
			for _, h2 := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s origin/%q/h2 %t", scheme, prefix, h2), func(t *testing.T) {
					var open atomic.Int64
					// With two origins in rotation, the handshake succeeds only if it stays on one.
					e := newEdge(t, func(_ *proxy.Options, h *state.Host) { h.Mode = fleet.ModeOff },
						connectionAuthOrigin(t, scheme, &open), connectionAuthOrigin(t, scheme, &open))
					user, stranger := e.client(h2), e.client(h2)
					expectStatus(t, "first step", user, http.StatusUnauthorized, "Authorization", prefix+"hello")
					expectStatus(t, "stranger during the handshake", stranger, http.StatusUnauthorized)
					expectStatus(t, "second step", user, http.StatusOK, "Authorization", prefix+"proof")
					for range 3 {
						expectStatus(t, "stranger", stranger, http.StatusUnauthorized)
						expectStatus(t, "user without credentials", user, http.StatusOK)
					}
					eventually(t, "the origin connection is closed with the client's", func() bool {
						user.CloseIdleConnections()
						return open.Load() == 0
					})
				})
			}
		}
	}
}

func TestConnectionAuthentication_SeparatesClientsOfATrustedProxy(t *testing.T) {
	t.Parallel()
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) { o.TrustedProxies = []netip.Prefix{loopback[0]} },
		connectionAuthOrigin(t, "http", &atomic.Int64{}))
	balancer := e.client(false)
	expectStatus(t, "first step", balancer, http.StatusUnauthorized, "X-Forwarded-For", "192.0.2.1", "Authorization",
		"NTLM hello")
	expectStatus(t, "second step", balancer, http.StatusOK, "X-Forwarded-For", "192.0.2.1", "Authorization", "NTLM proof")
	expectStatus(t, "stranger", balancer, http.StatusUnauthorized, "X-Forwarded-For", "192.0.2.2")
}
