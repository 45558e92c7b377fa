package client_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// server is a fake member API on loopback TLS that counts requests.
type server struct {
	*httptest.Server
	hits atomic.Int64
}

func serve(t *testing.T, h http.HandlerFunc) *server {
	t.Helper()
	s := &server{}
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.hits.Add(1)
		h(w, r)
	}))
	s.EnableHTTP2 = true
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	s.StartTLS()
	t.Cleanup(func() {
		s.CloseClientConnections()
		s.Close()
	})
	return s
}

func (s *server) addr() string { return s.Listener.Addr().String() }

func (s *server) ca() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
}

// closedAddr returns an address with no listener.
func closedAddr(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	return l.Addr().String()
}

func open(t *testing.T, ca []byte, addrs ...string) *client.Client {
	t.Helper()
	c, err := client.New(client.Options{Addrs: addrs, Token: "eft1.tok-1.secret", CACert: ca})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func respond(body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, body) }
}

// hangUp aborts the connection after receiving a request, leaving the outcome unknown.
func hangUp(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func TestNew_ValidatesOptions(t *testing.T) {
	for name, test := range map[string]struct {
		o     client.Options
		field string
	}{
		"no address":        {client.Options{}, "addr"},
		"plain HTTP":        {client.Options{Addrs: []string{"http://127.0.0.1:1"}}, "addr"},
		"no host":           {client.Options{Addrs: []string{"https://"}}, "addr"},
		"malformed address": {client.Options{Addrs: []string{"a b"}}, "addr"},
		"invalid CA":        {client.Options{Addrs: []string{"a:1"}, CACert: []byte("x")}, "cacert"},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := client.New(test.o); !errors.Is(err, fleet.ErrInvalid) || fleet.AsError(err).Field != test.field {
				t.Errorf("got %v (field %q), want invalid %s", err, fleet.AsError(err).Field, test.field)
			}
		})
	}
}

func TestDo_SendsTokenQueryAndBody(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_ = json.NewEncoder(w).Encode([]string{
			r.Method, r.URL.RequestURI(), r.Header.Get("Authorization"), r.Header.Get("Content-Type"), string(body),
		})
	})
	var got []string
	err := open(t, s.ca(), "https://"+s.addr()+"/").Do(t.Context(), http.MethodPatch, "/v1/tenants/a",
		url.Values{"q": {"x y"}}, map[string]int{"n": 1}, &got)
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"PATCH", "/v1/tenants/a?q=x+y", "Bearer eft1.tok-1.secret", "application/json", `{"n":1}`}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestClient_FailsOver(t *testing.T) {
	s := serve(t, respond(`{"ok":true}`))
	c := open(t, s.ca(), closedAddr(t), s.addr())
	for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodDelete} {
		if _, err := c.Raw(t.Context(), method, "/v1/x", nil, nil); err != nil {
			t.Errorf("%s: %v", method, err)
		}
	}
}

func TestClient_NoFailoverOnProblem(t *testing.T) {
	p := `{"title":"Service Unavailable","status":503,"kind":"unavailable","detail":"no leader","request_id":"r1"}`
	first := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = io.WriteString(w, p)
	})
	second := serve(t, respond(`{}`))
	_, err := open(t, append(first.ca(), second.ca()...), first.addr(), second.addr()).Raw(t.Context(), http.MethodGet,
		"/v1/x", nil, nil)
	if !errors.Is(err, fleet.ErrUnavailable) || second.hits.Load() != 0 {
		t.Errorf("got %v, and %d requests to the next member", err, second.hits.Load())
	}
}

func TestProblem_Unwrap(t *testing.T) {
	for kind, sentinel := range map[string]error{
		"invalid": fleet.ErrInvalid, "unauthenticated": fleet.ErrUnauthenticated, "denied": fleet.ErrDenied,
		"not_found": fleet.ErrNotFound,
		"conflict":  fleet.ErrConflict, "timeout": fleet.ErrTimeout, "rate_limited": fleet.ErrRateLimited,
		"sealed": fleet.ErrSealed,
	} {
		want := apiv1.Problem{
			Type: "about:blank", Title: "T", Status: fleet.KindByName(kind).Status, Kind: kind, Field: "name",
			Detail: "next step", RequestID: "r1",
		}
		s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(want.Status)
			_ = json.NewEncoder(w).Encode(want)
		})
		_, err := open(t, s.ca(), s.addr()).Raw(t.Context(), http.MethodPost, "/v1/x", nil, nil)
		var got *apiv1.Problem
		if !errors.As(err, &got) || *got != want {
			t.Errorf("%s: got %v", kind, err)
		}
		if !errors.Is(err, sentinel) || err.Error() != "next step" || fleet.AsError(err).Field != "name" {
			t.Errorf("%s: got %v (field %q)", kind, err, fleet.AsError(err).Field)
		}
	}
}

func TestClient_ForeignResponse(t *testing.T) {
	for name, test := range map[string]struct {
		status int
		body   string
		want   string
	}{
		"proxy error page": {
			502, "<html>Bad Gateway</html>", "the server returned 502 Bad Gateway, which is not an Edgefleet API error",
		},
		"foreign JSON": {404, `{"message":"no"}`, "404 Not Found"},
		"redirect":     {302, "", "302 Found"},
		"HTML body":    {200, "<html>hello</html>", "decode response of GET /v1/x"},
	} {
		t.Run(name, func(t *testing.T) {
			s := serve(t, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Location", "/v1/elsewhere")
				w.WriteHeader(test.status)
				_, _ = io.WriteString(w, test.body)
			})
			var v any
			err := open(t, s.ca(), s.addr()).Do(t.Context(), http.MethodGet, "/v1/x", nil, nil, &v)
			if err == nil || !strings.Contains(err.Error(), test.want) || s.hits.Load() != 1 {
				t.Errorf("got %v after %d requests, want %q after 1", err, s.hits.Load(), test.want)
			}
		})
	}
}

func TestClient_ResponseTooLarge(t *testing.T) {
	block := bytes.Repeat([]byte("x"), 1<<20)
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		for r.Context().Err() == nil {
			if _, err := w.Write(block); err != nil {
				return
			}
		}
	})
	if _, err := open(t, s.ca(), s.addr()).Raw(t.Context(), http.MethodGet, "/v1/x", nil, nil); !errors.Is(err,
		fleet.ErrTooLarge) {
		t.Errorf("got %v, want too large", err)
	}
}

func TestClient_Timeout(t *testing.T) {
	s := serve(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	c, err := client.New(client.Options{Addrs: []string{s.addr()}, CACert: s.ca(), Timeout: 50 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Raw(t.Context(), http.MethodPost, "/v1/x", nil, nil); !errors.Is(err, fleet.ErrTimeout) ||
		!strings.Contains(err.Error(), s.addr()) {
		t.Errorf("got %v, want a timeout that names the address", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.Raw(ctx, http.MethodGet, "/v1/x", nil, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want context.Canceled", err)
	}
}

func TestClient_VerifiesCertificates(t *testing.T) {
	s, foreign := serve(t, respond(`{}`)), serve(t, respond(`{}`))
	c := open(t, nil, foreign.addr()) // not trusted by the system roots
	if _, err := c.Raw(t.Context(), http.MethodGet, "/v1/x", nil, nil); err == nil ||
		fleet.AsError(err).Field != "cacert" || !strings.Contains(err.Error(), "set FLEETCTL_CACERT") {
		t.Errorf("got %v", err)
	}
	c, err := client.New(client.Options{
		Addrs: []string{s.addr()}, TLS: &tls.Config{
			MinVersion: tls.VersionTLS13, ServerName: "wrong.example",
			RootCAs: s.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs,
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Raw(t.Context(), http.MethodGet, "/v1/x", nil, nil); !errors.Is(err, fleet.ErrUnavailable) ||
		!strings.Contains(err.Error(), "wrong.example") {
		t.Errorf("got %v, want a hostname mismatch", err)
	}
	if n := s.hits.Load() + foreign.hits.Load(); n != 0 {
		t.Errorf("got %d requests to an unverified server, want 0", n)
	}
}

func TestList_FollowsPages(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Query().Get("cursor") {
		case "":
			_, _ = io.WriteString(w, `{"items":[{"id":"a"},{"id":"b"}],"next":"b"}`)
		case "b":
			_, _ = io.WriteString(w, `{"items":[{"id":"c"}]}`)
		}
	})
	c := open(t, s.ca(), s.addr())
	for name, test := range map[string]struct {
		cursor, wantCursor string
		limit              int
		want               []fleet.TenantID
	}{
		"all":    {want: []fleet.TenantID{"a", "b", "c"}},
		"limit":  {limit: 2, want: []fleet.TenantID{"a", "b"}, wantCursor: "b"},
		"cursor": {cursor: "b", want: []fleet.TenantID{"c"}},
	} {
		t.Run(name, func(t *testing.T) {
			tenants, err := c.ListTenants(t.Context(), client.Limit(test.limit), client.Cursor(&test.cursor))
			if err != nil {
				t.Fatal(err)
			}
			var got []fleet.TenantID
			for _, tenant := range tenants {
				got = append(got, tenant.ID)
			}
			if diff := cmp.Diff(test.want, got); diff != "" {
				t.Error(diff)
			}
			if test.cursor != test.wantCursor {
				t.Errorf("cursor = %q, want %q", test.cursor, test.wantCursor)
			}
		})
	}
}

func TestList_RejectsEndlessPages(t *testing.T) {
	s := serve(t, respond(`{"items":[{"id":"a"}],"next":"a"}`))
	if _, err := open(t, s.ca(), s.addr()).ListTenants(t.Context()); !errors.Is(err, fleet.ErrCorrupt) {
		t.Errorf("got %v, want ErrCorrupt", err)
	}
}
