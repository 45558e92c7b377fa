package client_test

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// reply is a scripted response to a blocking query.
type reply struct {
	status             int
	index, incarnation uint64
	body               string
}

// script serves its responses in order, then 404. It records the index of each request.
type script struct {
	mu      sync.Mutex
	replies []reply
	indexes []string
}

func (k *script) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.indexes = append(k.indexes, r.URL.Query().Get("index"))
	a := reply{status: http.StatusNotFound, body: `{"status":404,"kind":"not_found","detail":"gone"}`}
	if len(k.replies) > 0 {
		a, k.replies = k.replies[0], k.replies[1:]
	}
	if a.index > 0 {
		w.Header().Set("Edgefleet-Index", strconv.FormatUint(a.index, 10))
		w.Header().Set("Edgefleet-Incarnation", strconv.FormatUint(a.incarnation, 10))
	}
	w.WriteHeader(a.status)
	_, _ = w.Write([]byte(a.body))
}

func openWith(t *testing.T, o client.Options) *client.Client {
	t.Helper()
	c, err := client.New(o)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// fastWatch keeps the tests fast.
var fastWatch = client.WatchOptions{Wait: time.Second, Backoff: time.Millisecond}

func TestWatch_TracksIndex(t *testing.T) {
	const busy = `{"status":503,"kind":"unavailable","detail":"no leader"}`
	for name, tt := range map[string]struct {
		replies  []reply
		indexes  []string
		shown    []string
		failures int
	}{
		"change reported": {
			[]reply{{200, 5, 1, `1`}, {200, 9, 1, `2`}}, []string{"0", "5", "9"}, []string{"1", "2"}, 0,
		},
		"unchanged body skipped": {
			[]reply{{200, 5, 1, `1`}, {200, 7, 1, `1`}, {200, 9, 1, `2`}},
			[]string{"0", "5", "7", "9"},
			[]string{"1", "2"},
			0,
		},
		"lower index resets": {
			[]reply{{200, 50, 1, `1`}, {200, 9, 1, `1`}, {200, 10, 1, `2`}},
			[]string{"0", "50", "0", "10"},
			[]string{"1", "2"},
			0,
		},
		"new incarnation resets": {
			[]reply{{200, 50, 1, `1`}, {200, 60, 2, `2`}, {200, 61, 2, `3`}},
			[]string{"0", "50", "0", "61"},
			[]string{"1", "2", "3"},
			0,
		},
		"missing index": {
			[]reply{{200, 0, 0, `1`}, {200, 0, 0, `2`}}, []string{"0", "0", "0"}, []string{"1", "2"}, 0,
		},
		"failure keeps index": {
			[]reply{{200, 5, 1, `1`}, {503, 0, 0, busy}, {503, 0, 0, busy}, {200, 6, 1, `2`}},
			[]string{"0", "5", "5", "5", "6"},
			[]string{"1", "2"},
			2,
		},
		"initial failure": {[]reply{{503, 0, 0, busy}, {200, 6, 1, `2`}}, []string{"0", "0", "6"}, []string{"2"}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			k := &script{replies: tt.replies}
			s := serve(t, k.ServeHTTP)
			c := openWith(t, client.Options{Addrs: []string{s.addr()}, CACert: s.ca(), Token: "t"})
			o, failures, shown := fastWatch, 0, []string(nil)
			o.OnError = func(err error) {
				if failures++; !errors.Is(err, fleet.ErrUnavailable) {
					t.Error(err)
				}
			}
			err := client.Watch(t.Context(), c, "/v1/x", nil, o, func(v json.RawMessage) error {
				shown = append(shown, string(v))
				return nil
			})
			if !errors.Is(err, fleet.ErrNotFound) || failures != tt.failures {
				t.Errorf("got %v after %d failed requests", err, failures)
			}
			if diff := cmp.Diff(tt.indexes, k.indexes) + cmp.Diff(tt.shown, shown); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestWatch_FailsOverAndStops(t *testing.T) {
	busy := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = w.Write([]byte(`{"status":503,"kind":"unavailable","detail":"stopping"}`))
	})
	k := &script{replies: []reply{{200, 5, 1, `1`}}}
	healthy := serve(t, k.ServeHTTP)
	c := openWith(t, client.Options{
		Addrs: []string{busy.addr(), healthy.addr()}, CACert: append(busy.ca(), healthy.ca()...), Token: "t",
	})
	ctx, cancel := context.WithCancel(t.Context())
	err := client.Watch(ctx, c, "/v1/x", nil, fastWatch, func(int) error {
		cancel()
		return nil
	})
	if !errors.Is(err, context.Canceled) || busy.hits.Load() != 1 {
		t.Errorf("%v after %d requests of the busy member", err, busy.hits.Load())
	}
	stop := errors.New("enough")
	k.replies = []reply{{200, 5, 1, `1`}}
	if err := client.Watch(t.Context(), c, "/v1/x", nil, fastWatch, func(int) error { return stop }); !errors.Is(err, stop) {
		t.Errorf("got %v, want the callback's error", err)
	}
}

func TestClient_StaleReads(t *testing.T) {
	var query string
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		query = r.URL.RawQuery
		w.Header().Set("Edgefleet-Index", "12")
		w.Header().Set("Edgefleet-Incarnation", "2")
		w.Header().Set("Edgefleet-Age", "1500")
		_, _ = w.Write([]byte(`{}`))
	})
	var seen []client.Freshness
	c := openWith(t, client.Options{Addrs: []string{s.addr()}, CACert: s.ca(), Token: "t", Reads: client.ReadOptions{
		Stale: true, MaxAge: 10 * time.Second, OnFreshness: func(f client.Freshness) { seen = append(seen, f) },
	}})
	if err := c.Do(t.Context(), "GET", "/v1/x", nil, nil, nil); err != nil || query != "consistency=stale&max_age=10s" {
		t.Errorf("%q: %v", query, err)
	}
	if err := c.Do(t.Context(), "POST", "/v1/x", nil, struct{}{}, nil); err != nil || query != "" {
		t.Errorf("mutation sent with query %q: %v", query, err)
	}
	want := []client.Freshness{{Index: 12, Incarnation: 2, Age: 1500 * time.Millisecond, HasAge: true}}
	if diff := cmp.Diff(want, seen); diff != "" {
		t.Error(diff)
	}
}
