package api_test

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
)

// index returns the response's Edgefleet-Index.
func (a response) index() uint64 {
	a.t.Helper()
	n, err := strconv.ParseUint(a.header.Get("Edgefleet-Index"), 10, 64)
	must(a.t, err)
	return n
}

// startBlocking starts a blocking query in the background and returns once member i has n of them.
func (a testClient) startBlocking(i, n int, path string, index uint64) <-chan response {
	a.f.t.Helper()
	got := make(chan response, 1)
	sep := "?"
	if strings.Contains(path, "?") {
		sep = "&"
	}
	go func() { got <- a.call("GET", fmt.Sprintf("%s%sindex=%d&wait=1m", path, sep, index), nil) }()
	eventually(a.f.t, "query to block", func() bool { return a.f.members[i].api.OpenBlocking() == n })
	return got
}

func receive(t *testing.T, what string, got <-chan response) response {
	t.Helper()
	select {
	case a := <-got:
		return a
	case <-time.After(testTimeout / 4):
		t.Fatalf("%s: no response", what)
		return response{}
	}
}

func (f *fixture) rename(tenant, name string) {
	f.t.Helper()
	f.op().call("PATCH", "/v1/tenants/"+tenant, apiv1.TenantUpdate{Name: &name}).want(200)
}

func TestBlocking_WakesOnChange(t *testing.T) {
	for name, test := range map[string]struct {
		at, blocksAt int
		query        string
	}{
		"leader":                {0, 0, ""},
		"forwarded by follower": {1, 0, ""},
		"stale on follower":     {1, 1, "?consistency=stale"},
		"stale on leader":       {0, 0, "?consistency=stale"},
	} {
		t.Run(name, func(t *testing.T) {
			f := open(t, 2)
			red := f.tenant("red", "")
			f.tenant("blue", "")
			a := f.at(test.at, red)
			first := a.call("GET", "/v1/tenants/red", nil).want(200) // a stale response could predate blue
			one := a.startBlocking(test.blocksAt, 1, "/v1/tenants/red"+test.query, first.index())
			list := f.at(test.at, f.operator).startBlocking(test.blocksAt, 2, "/v1/tenants"+test.query, first.index())
			f.rename("blue", "Blue")
			if got := receive(t, "the list", list).want(200); !bytes.Contains(got.body, []byte(`"Blue"`)) ||
				got.index() <= first.index() {
				t.Errorf("list: index %d after %d: %s", got.index(), first.index(), got.body)
			}
			f.rename("red", "Red")
			got := receive(t, "the object", one).want(200)
			if !bytes.Contains(got.body, []byte(`"Red"`)) || got.index() <= first.index() || got.header.Get("ETag") == "" {
				t.Errorf("object: index %d after %d, ETag %q: %s", got.index(), first.index(),
					got.header.Get("ETag"), got.body)
			}
			// An outdated index and index 0 return immediately.
			for _, index := range []uint64{0, first.index()} {
				if again := a.call("GET", fmt.Sprintf("/v1/tenants/red?index=%d&wait=5m", index),
					nil).want(200); !bytes.Contains(again.body, []byte(`"Red"`)) {
					t.Errorf("after %d: %s", index, again.body)
				}
			}
		})
	}
}

func TestBlocking_Timeout(t *testing.T) {
	f := open(t, 1)
	red := f.tenant("red", "")
	f.tenant("blue", "")
	first := f.at(0, red).call("GET", "/v1/tenants/red", nil).want(200)
	start := time.Now()
	got := make(chan response, 1)
	go func() {
		got <- f.at(0, red).call("GET", fmt.Sprintf("/v1/tenants/red?index=%d&wait=700ms", first.index()), nil)
	}()
	eventually(t, "query to block", func() bool { return f.members[0].api.OpenBlocking() == 1 })
	for i := range 5 { // same table, different object
		f.rename("blue", fmt.Sprint("Blue ", i))
	}
	same := receive(t, "timeout", got).want(200)
	if elapsed := time.Since(start); elapsed < 700*time.Millisecond || !bytes.Equal(same.body, first.body) ||
		same.index() <= first.index() {
		t.Errorf("after %s: index %d after %d: %s", elapsed, same.index(), first.index(), same.body)
	}
}

func TestBlocking_LaggingMember(t *testing.T) {
	f := open(t, 2)
	red := f.tenant("red", "")
	f.lag(1, true)
	f.rename("red", "Red")
	ahead := f.at(0, red).call("GET", "/v1/tenants/red", nil).want(200)
	f.lead("") // stale reads need no leader
	got := f.at(1, red).startBlocking(1, 1, "/v1/tenants/red?consistency=stale", ahead.index()-1)
	f.lag(1, false)
	if a := receive(t, "missed change", got).want(200); !bytes.Equal(a.body, ahead.body) {
		t.Errorf("got %s, want %s", a.body, ahead.body)
	}
}

func TestBlocking_LeaderChange(t *testing.T) {
	f := open(t, 2)
	red := f.tenant("red", "")
	first := f.at(0, red).call("GET", "/v1/tenants/red", nil).want(200)
	got := f.at(0, red).startBlocking(0, 1, "/v1/tenants/red", first.index())
	f.log.mu.Lock()
	f.log.leader = "m2"
	f.log.readIndex = func() (uint64, error) { // only m1 calls this before forwarding
		f.log.readIndex = nil
		return 0, errSteppedDown
	}
	f.log.mu.Unlock()
	name := "Red"
	f.at(1, f.operator).call("PATCH", "/v1/tenants/red", apiv1.TenantUpdate{Name: &name}).want(200)
	if a := receive(t, "the change", got).want(200); !bytes.Contains(a.body, []byte(`"Red"`)) {
		t.Errorf("got %s", a.body)
	}
}

func TestBlocking_Cancellation(t *testing.T) {
	start := func(t *testing.T) (f *fixture, red string, got <-chan response) {
		t.Helper()
		f = open(t, 1)
		red = f.tenant("red", "")
		at := f.at(0, red).call("GET", "/v1/tenants/red", nil).want(200).index()
		return f, red, f.at(0, red).startBlocking(0, 1, "/v1/tenants/red", at)
	}
	t.Run("token revoked", func(t *testing.T) {
		f, red, got := start(t)
		f.op().call("DELETE", "/v1/tenants/red/tokens/"+strings.Split(red, ".")[1], nil).want(200)
		receive(t, "the end", got).want(401)
	})
	t.Run("object deleted", func(t *testing.T) {
		f, _, got := start(t)
		f.op().call("DELETE", "/v1/tenants/red", nil).want(200)
		if a := receive(t, "the end", got); a.status != 404 && a.status != 401 { // the tenant's tokens are deleted too
			t.Errorf("got %d %s", a.status, a.body)
		}
	})
	t.Run("server shutdown", func(t *testing.T) {
		f, _, got := start(t)
		must(t, f.members[0].server.Shutdown(t.Context()))
		receive(t, "the end", got).want(200)
	})
}

func TestBlocking_Limits(t *testing.T) {
	f := open(t, 2)
	red, blue := f.tenant("red", ""), f.tenant("blue", "")
	at := f.at(0, red).call("GET", "/v1/tenants/red", nil).want(200).index()
	f.members[0].api.SetLimits(server.Limits{Blocking: 3, BlockingPerCaller: 2})
	path := "/v1/tenants/red?consistency=stale"
	first := f.at(0, red).startBlocking(0, 1, path, at)
	second := f.at(0, red).startBlocking(0, 2, path, at)
	full := fmt.Sprintf("?consistency=stale&index=%d", at)
	var another apiv1.TokenCreated // another token shares the tenant's limit
	f.op().call("POST", "/v1/tenants/red/tokens", apiv1.TokenCreate{}).want(201).into(&another)
	f.at(0, another.Secret).call("GET", "/v1/tenants/red"+full, nil).want(429)
	if got := f.at(0, red).call("GET", "/v1/tenants/red"+full, nil).want(429); got.header.Get("Retry-After") == "" ||
		!strings.Contains(got.Detail, "this caller") {
		t.Errorf("got %s", got.body)
	}
	third := f.at(0, blue).startBlocking(0, 3, "/v1/tenants/blue?consistency=stale", at)
	if got := f.op().call("GET", "/v1/tenants"+full, nil).want(429); strings.Contains(got.Detail, "this caller") {
		t.Errorf("got %s", got.body)
	}
	f.op().call("GET", "/v1/tenants", nil).want(200) // does not block
	f.rename("red", "Red")
	f.rename("blue", "Blue")
	for _, got := range []<-chan response{first, second, third} {
		receive(t, "the change", got).want(200)
	}
	eventually(t, "no blocking queries", func() bool { return f.members[0].api.OpenBlocking() == 0 })
}

func TestBlocking_InvalidParameters(t *testing.T) {
	f := open(t, 1)
	for path, field := range map[string]string{
		"/v1/tenants?index=x":                   "query.index",
		"/v1/tenants?index=-1":                  "query.index",
		"/v1/tenants?wait=1s":                   "query.index",
		"/v1/tenants?index=1&wait=6m":           "query.wait",
		"/v1/tenants?index=1&wait=0s":           "query.wait",
		"/v1/tenants?index=1&wait=long":         "query.wait",
		"/v1/whoami?index=1":                    "query.index",
		"/v1/cluster?index=1":                   "query.index",
		"/v1/tenants?index=1&wait=1s&unknown=1": "query.unknown",
	} {
		if got := f.op().call("GET", path, nil).want(http.StatusUnprocessableEntity); got.Field != field {
			t.Errorf("%s: field %q, want %q: %s", path, got.Field, field, got.body)
		}
	}
}

func TestBlocking_SupportedOperations(t *testing.T) {
	_, d := spec(t)
	cannot := []string{
		"audit-export", "audit-key", "backup-status", "cert-budget", "cluster-checks", "cluster-members", "dns-checks",
		"dns-zone", "whoami", "snapshot-save", "ruleset-history", "ruleset-at", "feed-export", "endpoint-list",
	}
	for path, methods := range d.Paths {
		op, ok := methods["get"]
		if !ok {
			continue
		}
		has := func(name string) bool {
			return slices.ContainsFunc(op.Parameters, func(p parameter) bool { return p.In == "query" && p.Name == name })
		}
		if has("index") != has("consistency") && !slices.Contains(cannot, op.ID) || has("wait") != has("index") {
			t.Errorf("%s %s: index is described: %t, wait: %t", op.ID, path, has("index"), has("wait"))
		}
	}
	f := open(t, 1)
	f.tenant("red", "")
	for _, path := range []string{
		"/v1/tenants", "/v1/nodes", "/v1/groups", "/v1/users", "/v1/roles", "/v1/access", "/v1/approvals", "/v1/drills",
		"/v1/regions", "/v1/audit", "/v1/tokens", "/v1/cluster/incarnations", "/v1/tenants/red/hosts",
		"/v1/tenants/red/rules",
	} {
		if got := f.op().call("GET", path+"?index=0&wait=1s", nil).want(200); got.index() == 0 {
			t.Errorf("%s: index 0", path)
		}
	}
}
