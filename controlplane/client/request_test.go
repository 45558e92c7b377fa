package client_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// keyRecorder records the idempotency keys of the requests it handles.
type keyRecorder struct {
	mu   sync.Mutex
	seen []string
}

func (k *keyRecorder) wrap(h http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		k.mu.Lock()
		k.seen = append(k.seen, r.Header.Get("Idempotency-Key"))
		k.mu.Unlock()
		h(w, r)
	}
}

func (k *keyRecorder) all() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.seen
}

func reject(status int, problem string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		_, _ = io.WriteString(w, problem)
	}
}

func truncated(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Length", "100")
	_, _ = io.WriteString(w, `{"id":`)
}

func TestMutate_RetriesUnknownOutcome(t *testing.T) {
	const unknown = `{"title":"t","status":503,"kind":"unavailable","detail":"d","outcome_unknown":true}`
	for name, bad := range map[string]http.HandlerFunc{
		"connection reset":         hangUp,
		"truncated response":       truncated,
		"outcome_unknown response": reject(503, unknown),
	} {
		for _, method := range []string{http.MethodPost, http.MethodPatch, http.MethodDelete} {
			t.Run(name+" "+method, func(t *testing.T) {
				var k keyRecorder
				broken, good := serve(t, k.wrap(bad)), serve(t, k.wrap(respond(`{}`)))
				c := open(t, append(broken.ca(), good.ca()...), broken.addr(), good.addr())
				for range 2 {
					if _, err := c.Raw(t.Context(), method, "/v1/x", nil, map[string]int{"n": 1}); err != nil {
						t.Fatal(err)
					}
				}
				seen := k.all()
				if len(seen) < 4 || len(seen[0]) < 16 || seen[0] != seen[1] || seen[len(seen)-1] == seen[0] {
					t.Errorf("got keys %q, want one key per mutation", seen)
				}
			})
		}
	}
}

func TestMutate_NoRetry(t *testing.T) {
	const rejected = `{"title":"t","status":503,"kind":"unavailable","detail":"no leader"}`
	anonymous := func(t *testing.T, ca []byte, addrs ...string) *client.Client {
		t.Helper()
		c, err := client.New(client.Options{Addrs: addrs, CACert: ca})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	for name, test := range map[string]struct {
		bad  http.HandlerFunc
		open func(*testing.T, []byte, ...string) *client.Client
		opts []client.Option
		key  bool
	}{
		"rejected": {bad: reject(503, rejected), open: open, key: true},
		"no token": {bad: hangUp, open: anonymous},
		"NoRetry":  {bad: hangUp, open: open, opts: []client.Option{client.NoRetry()}},
		"key conflict": {
			bad: reject(422, `{"status":422,"kind":"key_reused","detail":"d"}`), open: open,
			opts: []client.Option{client.Key("mine")}, key: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var k keyRecorder
			first, second := serve(t, k.wrap(test.bad)), serve(t, respond(`{}`))
			_, err := test.open(t, append(first.ca(), second.ca()...), first.addr(), second.addr()).Raw(t.Context(),
				http.MethodPost, "/v1/x", nil, nil, test.opts...)
			if err == nil || second.hits.Load() != 0 || len(k.all()) != 1 || (k.all()[0] != "") != test.key {
				t.Errorf("got %v with keys %q and %d requests to the next member", err, k.all(), second.hits.Load())
			}
		})
	}
}

func TestMutate_ErrorIncludesKey(t *testing.T) {
	s := serve(t, hangUp)
	c, err := client.New(client.Options{
		Addrs: []string{s.addr()}, CACert: s.ca(), Token: "t", Key: "my-key", Timeout: 300 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	_, err = c.Raw(t.Context(), http.MethodPost, "/v1/x", nil, nil)
	if !errors.Is(err, fleet.ErrOutcomeUnknown) ||
		!errors.Is(err, fleet.ErrUnavailable) && !errors.Is(err, fleet.ErrTimeout) ||
		!strings.Contains(err.Error(), "my-key") || s.hits.Load() < 2 {
		t.Errorf("got %v after %d requests", err, s.hits.Load())
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.Raw(ctx, http.MethodPost, "/v1/x", nil, nil); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want context.Canceled", err)
	}
}

// The connection breaks after the request arrives. The transport retries because of the idempotency key and fails to
// dial, which does not prove that the first attempt had no effect.
func TestMutate_MemberExitsAfterRequest(t *testing.T) {
	var s *httptest.Server
	s = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			_, _ = io.WriteString(w, `{}`)
			return
		}
		_ = s.Listener.Close()
		hangUp(w, r)
	}))
	t.Cleanup(s.Close)
	c, err := client.New(client.Options{
		Addrs: []string{s.URL}, Token: "eft1.t.secret", TLS: s.Client().Transport.(*http.Transport).TLSClientConfig,
		Timeout: 2 * time.Second,
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Whoami(t.Context()); err != nil { // leaves an idle connection
		t.Fatal(err)
	}
	if _, err := c.RotateKEK(t.Context()); !errors.Is(err, fleet.ErrOutcomeUnknown) {
		t.Errorf("got %v, want ErrOutcomeUnknown", err)
	}
}

func TestMutate_PendingApproval(t *testing.T) {
	var sent atomic.Int64
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		sent.Add(1)
		w.WriteHeader(http.StatusAccepted)
		_, _ = io.WriteString(w, `{"id":"ap-1"}`)
	}))
	t.Cleanup(s.Close)
	c, err := client.New(client.Options{
		Addrs: []string{s.URL}, Token: "eft1.t.secret", TLS: s.Client().Transport.(*http.Transport).TLSClientConfig,
	})
	if err != nil {
		t.Fatal(err)
	}
	err = c.Do(t.Context(), http.MethodDelete, "/v1/any", nil, nil, nil)
	var pending *apiv1.PendingApprovalError
	if !errors.As(err, &pending) || pending.ID != "ap-1" || errors.Is(err, fleet.ErrOutcomeUnknown) || sent.Load() != 1 {
		t.Errorf("%v after %d requests", err, sent.Load())
	}
}
