package devfleet_test

import (
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/edgefleet/edgefleet/deploy/devfleet"
)

// serveTLS serves h with the httptest certificate for example.com.
func serveTLS(t *testing.T, h http.Handler) (addr string, roots *x509.CertPool) {
	t.Helper()
	srv := httptest.NewUnstartedServer(h)
	srv.EnableHTTP2 = true
	srv.StartTLS()
	t.Cleanup(srv.Close)
	roots = x509.NewCertPool()
	roots.AddCert(srv.Certificate())
	return srv.Listener.Addr().String(), roots
}

func TestOrigin_ServesBenignRequests(t *testing.T) {
	addr, roots := serveTLS(t, devfleet.OriginHandler())
	v := devfleet.NewEdgeClient("n1", addr, "example.com", roots, false)
	if err := v.CheckBenign(t.Context()); err != nil {
		t.Error(err)
	}
	if err := v.Upload(t.Context(), 5<<20); err != nil {
		t.Error(err)
	}
}

func TestEdgeClient_DetectsAlteredUpload(t *testing.T) {
	origin := devfleet.OriginHandler()
	for name, tc := range map[string]struct {
		edge http.HandlerFunc
		want string
	}{
		"truncated body": {func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.CopyN(io.Discard, r.Body, 1)
			origin.ServeHTTP(w, r)
		}, "the origin received"},
		"request blocked": {
			func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) },
			"n1 returned 403 for POST /upload, want 200",
		},
		"response not from origin": {
			func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "hello") }, "decode upload receipt",
		},
	} {
		t.Run(name, func(t *testing.T) {
			addr, roots := serveTLS(t, tc.edge)
			v := devfleet.NewEdgeClient("n1", addr, "example.com", roots, false)
			if err := v.Upload(t.Context(), 1<<20); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("upload: got %v, want %q", err, tc.want)
			}
		})
	}
}

func TestEdgeClient_VerifiesCertificate(t *testing.T) {
	addr, roots := serveTLS(t, devfleet.OriginHandler())
	if err := devfleet.NewEdgeClient("n1", addr, "example.com", x509.NewCertPool(), false).Get(t.Context(), 200,
		"/"); err == nil || !strings.Contains(err.Error(), "unknown authority") {
		t.Errorf("untrusted root: got %v, want a verification error", err)
	}
	if err := devfleet.NewEdgeClient("n1", addr, "example.org", roots, false).Get(t.Context(), 200, "/"); err == nil ||
		!strings.Contains(err.Error(), "not example.org") {
		t.Errorf("wrong name: got %v, want a verification error", err)
	}
}

func TestStream_CountsFailures(t *testing.T) {
	var failing atomic.Bool
	var served atomic.Int64
	addr, roots := serveTLS(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		served.Add(1)
		if failing.Load() {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	v, fresh := devfleet.NewEdgeClient("n1", addr, "example.com", roots, false), devfleet.NewEdgeClient("n2", addr,
		"example.com", roots, true)
	s := devfleet.StartStream(t.Context(), devfleet.EdgeClients{v, fresh})
	eventually(t, "the stream sends requests", atLeast(s, 10))
	failing.Store(true)
	eventually(t, "the stream sends requests", atLeast(s, s.Total()+3))
	total, err := s.Stop()
	if err == nil || !strings.Contains(err.Error(), "returned 502") ||
		!strings.Contains(err.Error(), fmt.Sprintf("of %d requests failed", total)) {
		t.Errorf("stop: %v", err)
	}
	if served.Load() != int64(total) {
		t.Errorf("counted %d requests, server saw %d", total, served.Load())
	}
}

func TestStream_NoFailures(t *testing.T) {
	addr, roots := serveTLS(t, devfleet.OriginHandler())
	s := devfleet.StartStream(t.Context(), devfleet.EdgeClients{
		devfleet.NewEdgeClient("n1", addr, "example.com", roots, true),
	})
	eventually(t, "the stream sends requests", atLeast(s, 5))
	if total, err := s.Stop(); err != nil || total < 5 {
		t.Errorf("stop: %d, %v", total, err)
	}
}

func atLeast(s interface{ Total() int }, n int) func() error {
	return func() error {
		if got := s.Total(); got < n {
			return fmt.Errorf("%d requests", got)
		}
		return nil
	}
}
