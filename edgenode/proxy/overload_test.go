package proxy_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

// orders is an ordinary JSON document of 110 KB.
var orders = `[` + strings.Repeat(`{"sku":"SKU-0001","qty":2,"name":"blue widget","price":12.5},`, 1800) + `{}]`

const attackTarget = "/items?id=1%27%20OR%20%271%27=%271"

// busyEdge is an edge with one CPU, on which the inspection of a request for /stall does not end before the test.
type busyEdge struct {
	*edge
	t       *testing.T
	stalled atomic.Int64
	origin  collector
	clients sync.WaitGroup
}

func newBusyEdge(t *testing.T, mode fleet.Mode, change func(*proxy.Options, *state.Host)) *busyEdge {
	t.Helper()
	e := &busyEdge{t: t}
	e.edge = withEngine(t, mode, originServer(t, e.origin.serve), func(o *proxy.Options, h *state.Host) {
		o.TrustedProxies, o.Limits.InspectCPUs = []netip.Prefix{loopback[0]}, 1
		inner := o.Inspector
		o.Inspector = contextInspector(func(ctx context.Context, in waf.Input) waf.Decision {
			if in.Overload == nil && in.Request.Input().URI == "/stall" {
				e.stalled.Add(1)
				<-t.Context().Done()
				return waf.Decision{}
			}
			return inner.Inspect(ctx, in)
		})
		if change != nil {
			change(o, h)
		}
	})
	t.Cleanup(e.clients.Wait)
	return e
}

// send posts body from a client address, and returns the response with its body closed.
func (e *busyEdge) send(client, target, body string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(e.t.Context(), http.MethodPost, "https://"+hostName+target,
		strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header = http.Header{"X-Forwarded-For": {client}, "Content-Type": {"application/json"}}
	res, err := e.client(true).Do(req)
	if err != nil {
		return nil, err
	}
	_, _ = io.Copy(io.Discard, res.Body)
	return res, res.Body.Close()
}

func (e *busyEdge) expect(step, client, target, body string, want int) {
	e.t.Helper()
	res, err := e.send(client, target, body) //nolint:bodyclose // closed by send
	if err != nil {
		e.t.Fatalf("%s: %v", step, err)
	}
	retry := want == http.StatusTooManyRequests || want == http.StatusServiceUnavailable
	if res.StatusCode != want || retry != (res.Header.Get("Retry-After") != "") {
		e.t.Errorf("%s: got status %d with Retry-After %q, want %d", step, res.StatusCode,
			res.Header.Get("Retry-After"), want)
	}
}

// stall starts a request that occupies a slot or waits for one.
func (e *busyEdge) stall(client, body string) {
	e.clients.Go(func() { _, _ = e.send(client, "/stall", body) }) //nolint:bodyclose // closed by send
}

func (e *busyEdge) await(running int64, queued int) {
	e.t.Helper()
	eventually(e.t, "the inspections are running or queued", func() bool {
		return e.stalled.Load() == running && strings.Contains(e.scrape(),
			fmt.Sprintf("edgefleet_waf_queued_inspections %d\n", queued))
	})
}

func TestOverload_AttackIsInspectedBesideExpensiveRequests(t *testing.T) {
	t.Parallel()
	e := newBusyEdge(t, fleet.ModeBlock, nil)
	for i := range 8 {
		e.stall(fmt.Sprint("192.0.2.", i%4), orders)
	}
	e.await(1, 7)
	e.expect("attack", "198.51.100.1", attackTarget, "{}", http.StatusForbidden)
	e.expect("attack from a heavy client's neighbor", "192.0.2.200", attackTarget, "{}", http.StatusForbidden)
	e.expect("ordinary request", "198.51.100.1", "/items", "{}", http.StatusOK)
}

func TestOverload_FailPolicy(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		mode         fleet.Mode
		action       fleet.FailAction
		light, heavy int
		rejected     uint64
	}{
		"default":    {fleet.ModeBlock, "", http.StatusServiceUnavailable, http.StatusTooManyRequests, 2},
		"fail open":  {fleet.ModeBlock, fleet.FailOpen, http.StatusOK, http.StatusTooManyRequests, 1},
		"monitoring": {fleet.ModeMonitoring, "", http.StatusOK, http.StatusOK, 0},
	} {
		t.Run(name, func(t *testing.T) {
			e := newBusyEdge(t, tc.mode, func(o *proxy.Options, h *state.Host) {
				o.Limits.InspectWait, o.Limits.InspectBytes, h.FailPolicy.Timeout = time.Millisecond, 8<<20, tc.action
			})
			// The estimate for so large a body marks its client as heavy until the test is over.
			e.stall("192.0.2.1", strings.Repeat(" ", 8<<20))
			e.await(1, 0)
			e.expect("heavy client", "192.0.2.1", attackTarget, orders, tc.heavy)
			e.expect("light client", "198.51.100.1", attackTarget, orders, tc.light)
			eventually(t, "both requests are counted for the host", func() bool {
				got := e.proxy.Uninspected()
				return len(got) == 1 && got[0].Rejected == tc.rejected && got[0].Forwarded == 2-tc.rejected
			})
		})
	}
}

// A client with IPv6 has any number of addresses, so a /64 counts as one client.
func TestOverload_MemoryIsTakenFromTheHeaviestClient(t *testing.T) {
	t.Parallel()
	e := newBusyEdge(t, fleet.ModeBlock, func(o *proxy.Options, _ *state.Host) { o.Limits.InspectMemoryBytes = 2 << 20 })
	e.stall("192.0.2.1", orders)
	e.await(1, 0)
	var rejected atomic.Int64
	for i := range 30 {
		e.clients.Go(func() {
			res, err := e.send(fmt.Sprintf("2001:db8::%x", i+1), "/stall", orders) //nolint:bodyclose // closed by send
			if err == nil && res.StatusCode == http.StatusTooManyRequests {
				rejected.Add(1)
			}
		})
	}
	// 2 MiB hold at most 16 waiting requests of this size.
	eventually(t, "the excess is rejected", func() bool { return rejected.Load() >= 14 })
	e.expect("attack", "2001:db8:0:1::1", attackTarget, `{"note":"`+strings.Repeat("a", 10<<10)+`"}`, http.StatusForbidden)
	if got := e.origin.received.String(); got != "" {
		t.Errorf("origin received %d bytes, want none", len(got))
	}
}

func TestOverload_BodyIsForwardedIntactWithoutMemory(t *testing.T) {
	t.Parallel()
	for _, mode := range []fleet.Mode{fleet.ModeMonitoring, fleet.ModeBlock} {
		e := newBusyEdge(t, mode, func(o *proxy.Options, h *state.Host) {
			o.Limits.InspectMemoryBytes, h.FailPolicy.Timeout = 10<<10, fleet.FailOpen
		})
		e.expect(string(mode), "192.0.2.1", "/orders", orders, http.StatusOK)
		if got := e.origin.received.String(); got != orders {
			t.Errorf("%s: origin received %d bytes, want the %d that were sent", mode, len(got), len(orders))
		}
	}
}

func TestOverload_SlowRequestsLeaveRoomForOthers(t *testing.T) {
	t.Parallel()
	var held atomic.Int64
	e := &busyEdge{t: t}
	e.edge = newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.TrustedProxies, o.Limits.Concurrent = []netip.Prefix{loopback[0]}, 20
	}, originServer(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stall" {
			held.Add(1)
			<-t.Context().Done()
		}
	}))
	t.Cleanup(e.clients.Wait)
	hold := func(client string) {
		want := held.Load() + 1
		e.stall(client, "")
		eventually(t, "the request is in progress", func() bool { return held.Load() == want })
	}
	idle := func() {
		eventually(t, "only held requests are active", func() bool {
			return strings.Contains(e.scrape(), fmt.Sprintf("edgefleet_proxy_active_requests %d\n", held.Load()))
		})
	}
	for range 11 {
		hold("192.0.2.1")
	}
	e.expect("client over its share", "192.0.2.1", "/", "", http.StatusTooManyRequests)
	idle()
	for i := range 8 {
		hold(fmt.Sprint("198.51.100.", i))
	}
	e.expect("tenant over its share", "203.0.113.1", "/", "", http.StatusServiceUnavailable)
	idle()
	if got := do(t, e.client(true), http.MethodGet, "https://"+otherName+"/", nil).StatusCode; got != http.StatusOK {
		t.Errorf("another tenant: got status %d, want 200", got)
	}
}
