package api_test

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/client"
)

// spend sends n requests that must succeed.
func spend(a testClient, n int) {
	a.f.t.Helper()
	for range n {
		a.call("GET", "/v1/whoami", nil).want(200)
	}
}

// limit resets every member's caller limits to l.
func (f *fixture) limit(l api.CallerLimits) {
	for _, m := range f.members {
		m.api.Limit(l)
	}
}

func TestCallerLimiter_Rate(t *testing.T) {
	f := open(t, 2)
	red, blue := f.tenant("red", ""), f.tenant("blue", "")
	node := f.at(0, "", f.nodeCert("n1"))
	f.limit(api.CallerLimits{Rate: 1, Burst: 20})
	spend(f.at(0, red), 20)
	got := f.at(0, red).call("GET", "/v1/whoami", nil).want(429)
	if after, err := strconv.Atoi(got.header.Get("Retry-After")); got.Kind != "rate_limited" || err != nil || after < 1 || !strings.Contains(got.Detail, "api_rate") {
		t.Errorf("got %s, Retry-After %q", got.body, got.header.Get("Retry-After"))
	}
	for range 40 { // flood from a node and from anonymous callers
		node.call("GET", "/v1/whoami", nil)
		f.at(1, "").call("GET", "/v1/openapi.json", nil)
	}
	f.at(1, "").call("GET", "/v1/openapi.json", nil).want(429)
	spend(f.op(), 20)
	spend(f.at(0, blue), 20)
}

func TestCallerLimiter_ForwardedCountsOnce(t *testing.T) {
	f := open(t, 2)
	red := f.tenant("red", "")
	f.limit(api.CallerLimits{Rate: 1, Burst: 20})
	spend(f.at(1, red), 20) // served by the leader m1
	f.at(1, red).call("GET", "/v1/whoami", nil).want(429)
	spend(f.at(0, red), 20) // m1 counted none of the forwarded requests
	f.at(0, red).call("GET", "/v1/whoami", nil).want(429)
}

func TestCallerLimiter_Concurrency(t *testing.T) {
	f := open(t, 1)
	red := f.tenant("red", "")
	f.limit(api.CallerLimits{Concurrency: 2})
	started, release := make(chan struct{}), make(chan struct{})
	f.log.mu.Lock()
	f.log.readIndex = func() (uint64, error) {
		f.log.mu.Unlock()
		defer f.log.mu.Lock()
		started <- struct{}{}
		<-release
		return 1, nil
	}
	f.log.mu.Unlock()
	ended := make(chan int, 2)
	for range 2 {
		go func() { ended <- f.at(0, red).call("GET", "/v1/whoami", nil).status }()
		<-started
	}
	if got := f.at(0, red).call("GET", "/v1/whoami?consistency=stale", nil).want(429); got.header.Get("Retry-After") == "" || !strings.Contains(got.Detail, "api_concurrency") {
		t.Errorf("got %s", got.body)
	}
	f.op().call("GET", "/v1/tenants?consistency=stale", nil).want(200)
	lines, _ := f.at(0, red).stream("/v1/tenants/red/events:tail") // streams have a separate limit
	next(t, lines)
	close(release)
	for range 2 {
		if status := <-ended; status != http.StatusOK {
			t.Errorf("got %d", status)
		}
	}
	f.log.mu.Lock()
	f.log.readIndex = nil
	f.log.mu.Unlock()
	spend(f.at(0, red), 5)
}

func TestCallerLimiter_Overflow(t *testing.T) {
	c := api.NewCallers(api.CallerLimits{Rate: 1, Burst: 2})
	now := time.Now()
	for i := range api.MaxCallers + 10 {
		release, err := c.Acquire(fmt.Sprint("token/", i), now)
		if i < api.MaxCallers && err != nil {
			t.Fatalf("caller %d: %v", i, err)
		}
		if err == nil {
			release()
		}
	}
	if n := c.Known(); n > api.MaxCallers+1 {
		t.Errorf("got %d tracked callers", n)
	}
	if _, err := c.Acquire("token/late", now); err == nil {
		t.Error("the overflow bucket is unlimited")
	}
	now = now.Add(time.Minute) // idle callers are evicted
	if _, err := c.Acquire("token/later", now); err != nil || c.Known() > 10 {
		t.Errorf("%v, with %d tracked callers", err, c.Known())
	}
}

func TestReadBody_SizeLimit(t *testing.T) {
	f := open(t, 2)
	for name, size := range map[string]int{"just": 1 << 20, "over": 1<<20 + 1} {
		body := `{"id":"a", "x":"` + strings.Repeat("x", size-18) + `"}`
		for i := range f.members {
			got := f.at(i, f.operator).call("POST", "/v1/tenants", body)
			if want := map[string]int{"just": 422, "over": 413}[name]; got.status != want || len(body) != size {
				t.Errorf("%s: %d bytes at m%d: %d %.200s, want %d", name, len(body), i+1, got.status, got.body, want)
			}
		}
	}
	f.op().call("POST", "/v1/tenants", client.TenantCreate{ID: "a"}).want(201)
}
