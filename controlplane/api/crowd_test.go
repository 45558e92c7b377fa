package api_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// saturateNodeSlots fills the first member's node slots with polls that block until release.
func saturateNodeSlots(t *testing.T, slots int) (f *fixture, release func()) {
	t.Helper()
	f = open(t, 1)
	for i := range slots + 1 {
		f.node(fleet.NodeID(fmt.Sprintf("n%d", i)), byte(i+1))
	}
	f.members[0].api.LimitNodes(slots)
	for len(f.reports) < cap(f.reports) { // a full channel blocks polls
		f.reports <- fleet.Report{}
	}
	statuses := make(chan int, slots)
	for i := range slots {
		id := fleet.NodeID(fmt.Sprintf("n%d", i))
		go func() { statuses <- f.at(0, "", f.nodeCert(id)).call("POST", "/v1/edge/poll", report(id)).status }()
	}
	await(t, "all slots to be taken", func() bool { return f.members[0].api.OpenNodes() == slots })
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
		"a poll":        late.call("POST", "/v1/edge/poll", report("n4")),
		"a blob":        late.call("GET", "/v1/edge/blobs/sha256:"+strings.Repeat("0", 64), nil),
		"an enrollment": f.at(0, "").call("POST", "/v1/edge/enroll", enrollment(t, "efn1.a.b.c")),
		"a renewal":     f.at(0, "").call("POST", "/v1/edge/renew", map[string]string{}),
	}
	for name, got := range rejected {
		after, err := strconv.Atoi(got.header.Get("Retry-After"))
		if got.status != http.StatusServiceUnavailable || got.Kind != "unavailable" || err != nil || after < 1 || after > 5 || !strings.Contains(got.Detail, "limit 4") {
			t.Errorf("%s: %d, Retry-After %q: %s", name, got.status, got.header.Get("Retry-After"), got.body)
		}
	}
	f.op().call("POST", "/v1/tenants", client.TenantCreate{ID: "acme"}).want(201)
	f.op().call("GET", "/v1/nodes", nil).want(200)
	rec := httptest.NewRecorder()
	f.members[0].tel.Handler().ServeHTTP(rec, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
	if want := "edgefleet_api_node_requests_rejected_total " + strconv.Itoa(len(rejected)); !strings.Contains(rec.Body.String(), want) {
		t.Errorf("the metrics lack %q", want)
	}
	release()
	await(t, "all slots to be free", func() bool { return f.members[0].api.OpenNodes() == 0 })
	late.call("POST", "/v1/edge/poll", report("n4")).want(200)
}

func TestNodeLimiter_PerNodeShare(t *testing.T) {
	f := open(t, 1)
	f.node("n1", 1)
	f.node("n2", 2)
	f.members[0].api.LimitNodes(16)
	for len(f.reports) < cap(f.reports) {
		f.reports <- fleet.Report{}
	}
	statuses := make(chan int, 3)
	poll := func(id fleet.NodeID) {
		statuses <- f.at(0, "", f.nodeCert(id)).call("POST", "/v1/edge/poll", report(id)).status
	}
	go poll("n1")
	go poll("n1")
	await(t, "n1 to use its share", func() bool { return f.members[0].api.OpenNodes() == 2 })
	f.at(0, "", f.nodeCert("n1")).call("POST", "/v1/edge/poll", report("n1")).want(503)
	go poll("n2")
	await(t, "n2 to get a slot", func() bool { return f.members[0].api.OpenNodes() == 3 })
	for range cap(f.reports) + 3 {
		<-f.reports
	}
	for range 3 {
		if status := <-statuses; status != http.StatusOK {
			t.Errorf("got %d", status)
		}
	}
}
