package client_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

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
	c, err := client.New(client.Options{Addrs: []string{s.URL}, Token: "eft1.t.secret", TLS: s.Client().Transport.(*http.Transport).TLSClientConfig, Timeout: 2 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Get[struct{}](t.Context(), c, "/v1/any", nil); err != nil { // leaves an idle connection
		t.Fatal(err)
	}
	if _, err := client.Post[struct{}](t.Context(), c, "/v1/any", struct{}{}); !errors.Is(err, fleet.ErrOutcomeUnknown) {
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
	c, err := client.New(client.Options{Addrs: []string{s.URL}, Token: "eft1.t.secret", TLS: s.Client().Transport.(*http.Transport).TLSClientConfig})
	if err != nil {
		t.Fatal(err)
	}
	err = c.Do(t.Context(), http.MethodDelete, "/v1/any", nil, nil, nil)
	var pending *client.PendingApprovalError
	if !errors.As(err, &pending) || pending.ID != "ap-1" || errors.Is(err, fleet.ErrOutcomeUnknown) || sent.Load() != 1 {
		t.Errorf("%v after %d requests", err, sent.Load())
	}
}
