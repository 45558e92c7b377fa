package pebble

import (
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// server counts concurrent requests. Each request blocks until leave is closed.
type server struct {
	authzs, orders, overlaps atomic.Int32
	entered                  chan string
	leave                    chan struct{}
}

func (s *server) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	own, others := &s.authzs, &s.orders
	switch r.URL.Path {
	case "/order-plz":
		own, others = others, own
	case "/authZ/1":
	default:
		own, others = new(atomic.Int32), new(atomic.Int32)
	}
	own.Add(1)
	if others.Load() > 0 {
		s.overlaps.Add(1)
	}
	s.entered <- r.URL.Path
	<-s.leave
	own.Add(-1)
}

func TestSerialize_ExcludesOrdersFromAuthorizations(t *testing.T) {
	s := &server{entered: make(chan string, 64), leave: make(chan struct{})}
	h := serialize(s, func(string) bool { return false })
	var wg sync.WaitGroup
	send := func(path string) {
		wg.Go(func() {
			h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, path, http.NoBody))
		})
	}
	served := func(want string) {
		t.Helper()
		select {
		case got := <-s.entered:
			if got != want {
				t.Errorf("served %s, want %s", got, want)
			}
		case <-time.After(30 * time.Second):
			t.Errorf("%s was not served", want)
		}
	}
	for range 2 {
		send("/authZ/1") // authorization requests run concurrently
	}
	served("/authZ/1")
	served("/authZ/1")
	for range 8 {
		send("/order-plz")
	}
	send("/certZ/1") // other paths are never blocked
	served("/certZ/1")
	for range 8 {
		send("/authZ/1")
	}
	close(s.leave)
	wg.Wait()
	if n := s.overlaps.Load(); n > 0 {
		t.Errorf("order and authorization requests overlapped %d times", n)
	}
	if n := len(s.entered); n != 16 {
		t.Errorf("served %d remaining requests, want 16", n)
	}
}
