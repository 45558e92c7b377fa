package api_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// spend sends n requests that must succeed.
func spend(a testClient, n int) {
	a.f.t.Helper()
	for range n {
		a.call("GET", "/v1/whoami", nil).want(200)
	}
}

// limit resets every member's caller limits to l.
func (f *fixture) limit(l server.Limits) {
	for _, m := range f.members {
		m.api.SetLimits(l)
	}
}

func TestCallerLimiter_Rate(t *testing.T) {
	f := open(t, 2)
	red, blue := f.tenant("red", ""), f.tenant("blue", "")
	node := f.at(0, "", f.nodeCert("n1"))
	f.limit(server.Limits{Rate: 1, Burst: 20})
	spend(f.at(0, red), 20)
	got := f.at(0, red).call("GET", "/v1/whoami", nil).want(429)
	if after, err := strconv.Atoi(got.header.Get("Retry-After")); got.Kind != "rate_limited" || err != nil ||
		after < 1 || !strings.Contains(got.Detail, "api_rate") {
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
	f.limit(server.Limits{Rate: 1, Burst: 20})
	spend(f.at(1, red), 20) // served by the leader m1
	f.at(1, red).call("GET", "/v1/whoami", nil).want(429)
	spend(f.at(0, red), 20) // m1 counted none of the forwarded requests
	f.at(0, red).call("GET", "/v1/whoami", nil).want(429)
}

func TestCallerLimiter_Concurrency(t *testing.T) {
	f := open(t, 1)
	red := f.tenant("red", "")
	f.limit(server.Limits{Concurrency: 2})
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
	if got := f.at(0, red).call("GET", "/v1/whoami?consistency=stale",
		nil).want(429); got.header.Get("Retry-After") == "" || !strings.Contains(got.Detail, "api_concurrency") {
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
	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "a"}).want(201)
}

// saturateNodeSlots fills the first member's node slots with polls that block until release.
func saturateNodeSlots(t *testing.T, slots int) (f *fixture, release func()) {
	t.Helper()
	f = open(t, 1)
	for i := range slots + 1 {
		f.node(fleet.NodeID(fmt.Sprintf("n%d", i)), byte(i+1))
	}
	f.members[0].api.SetLimits(server.Limits{Nodes: slots})
	for len(f.reports) < cap(f.reports) { // a full channel blocks polls
		f.reports <- fleet.Report{}
	}
	statuses := make(chan int, slots)
	for i := range slots {
		id := fleet.NodeID(fmt.Sprintf("n%d", i))
		go func() { statuses <- f.at(0, "", f.nodeCert(id)).call("POST", "/v1/edge/poll", report(id)).status }()
	}
	eventually(t, "all slots to be taken", func() bool { return f.members[0].api.OpenNodes() == slots })
	return f, func() {
		t.Helper()
		for range cap(f.reports) + slots {
			<-f.reports
		}
		for range slots {
			if status := <-statuses; status != http.StatusOK {
				t.Errorf("admitted node got %d, want 200", status)
			}
		}
	}
}

func TestNodeLimiter_ReservesCapacity(t *testing.T) {
	const slots = 4
	f, release := saturateNodeSlots(t, slots)
	late := f.at(0, "", f.nodeCert("n4"))
	rejected := map[string]response{
		"poll":          late.call("POST", "/v1/edge/poll", report("n4")),
		"a blob":        late.call("GET", "/v1/edge/blobs/sha256:"+strings.Repeat("0", 64), nil),
		"an enrollment": f.at(0, "").call("POST", "/v1/edge/enroll", enrollment(t, "efn1.a.b.c")),
		"a renewal":     f.at(0, "").call("POST", "/v1/edge/renew", map[string]string{}),
	}
	for name, got := range rejected {
		after, err := strconv.Atoi(got.header.Get("Retry-After"))
		if got.status != http.StatusServiceUnavailable || got.Kind != "unavailable" || err != nil || after < 1 ||
			after > 5 || !strings.Contains(got.Detail, "limit 4") {
			t.Errorf("%s: %d, Retry-After %q: %s", name, got.status, got.header.Get("Retry-After"), got.body)
		}
	}
	f.op().call("POST", "/v1/tenants", apiv1.TenantCreate{ID: "acme"}).want(201)
	f.op().call("GET", "/v1/nodes", nil).want(200)
	rec := httptest.NewRecorder()
	f.members[0].tel.Handler().ServeHTTP(rec, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
	if want := "edgefleet_api_node_requests_rejected_total " +
		strconv.Itoa(len(rejected)); !strings.Contains(rec.Body.String(), want) {
		t.Errorf("the metrics lack %q", want)
	}
	release()
	eventually(t, "all slots to be free", func() bool { return f.members[0].api.OpenNodes() == 0 })
	late.call("POST", "/v1/edge/poll", report("n4")).want(200)
}

func TestNodeLimiter_PerNodeShare(t *testing.T) {
	f := open(t, 1)
	f.node("n1", 1)
	f.node("n2", 2)
	f.members[0].api.SetLimits(server.Limits{Nodes: 16})
	for len(f.reports) < cap(f.reports) {
		f.reports <- fleet.Report{}
	}
	statuses := make(chan int, 3)
	poll := func(id fleet.NodeID) {
		statuses <- f.at(0, "", f.nodeCert(id)).call("POST", "/v1/edge/poll", report(id)).status
	}
	go poll("n1")
	go poll("n1")
	eventually(t, "n1 to use its share", func() bool { return f.members[0].api.OpenNodes() == 2 })
	f.at(0, "", f.nodeCert("n1")).call("POST", "/v1/edge/poll", report("n1")).want(503)
	go poll("n2")
	eventually(t, "n2 to get a slot", func() bool { return f.members[0].api.OpenNodes() == 3 })
	for range cap(f.reports) + 3 {
		<-f.reports
	}
	for range 3 {
		if status := <-statuses; status != http.StatusOK {
			t.Errorf("got %d", status)
		}
	}
}
