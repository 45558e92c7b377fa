package proxy_test

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestHealthMetrics_SeparatesEdgeAndOriginErrors(t *testing.T) {
	const slow = 100 * time.Millisecond
	origin := originServer(t, func(rw http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			<-time.After(slow)
		}
		if r.URL.Path == "/broken" {
			rw.WriteHeader(http.StatusInternalServerError)
		}
	})
	closed := listen(t)
	if err := closed.Close(); err != nil {
		t.Fatal(err)
	}
	e := newEdge(t, func(o *proxy.Options, _ *state.Host) {
		o.Inspector = inspectorFunc(func(in waf.Input) waf.Decision {
			switch in.Request.Path() {
			case "/attack":
				return waf.Decision{Malicious: true, Block: true}
			case "/panic":
				panic("a defect")
			}
			return waf.Decision{}
		})
	}, origin)
	c := e.client(false)
	for _, path := range []string{"/", "/slow", "/broken", "/attack", "/panic"} {
		do(t, c, http.MethodGet, "https://"+hostName+path, nil)
	}
	next := *e.snapshot.Load()
	next.Hosts = map[fleet.HostName]*state.Host{
		hostName: {
			Name: hostName, Tenant: "tenant-a", Origins: []fleet.Endpoint{endpoint(t, "http", closed.Addr())},
			AllowedOrigins: loopback,
		},
	}
	e.snapshot.Store(&next)
	do(t, c, http.MethodGet, "https://"+hostName+"/", nil)
	if conn, err := tls.Dial("tcp", e.https.Addr().String(),
		&tls.Config{ServerName: "unknown.example.com", InsecureSkipVerify: true}); err == nil {
		t.Error(conn.Close(), "an unknown name was served")
	}
	var v fleet.HealthMetrics
	eventually(t, "all requests are counted", func() bool {
		v = e.proxy.HealthMetrics()
		return v.Requests == 6 && v.TLSFailures > 0
	})
	if v.Errors != 3 || v.InternalErrors != 2 || v.Faults != 1 || v.Blocked != 1 || v.TLSFailures != 1 {
		t.Errorf("unexpected health metrics %+v", v)
	}
	var all uint64
	for _, n := range v.Latency {
		all += n
	}
	if all != 6 || len(v.Latency) != len(fleet.LatencyBounds)+1 {
		t.Errorf("latency histogram = %v, want 6 requests", v.Latency)
	}
}

func TestUninspected_CountsPerHostAndExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, host, start := &proxy.Proxy{}, &state.Host{Name: "a.example.com", Tenant: "acme"}, time.Now()
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() { proxy.CountUninspected(p, host, true) })
		}
		wg.Wait()
		time.Sleep(time.Minute)
		proxy.CountUninspected(p, host, false)

		time.Sleep(time.Hour)
		counts := fleet.Uninspected{Forwarded: 1, Rejected: 10, Since: start, Last: start.Add(time.Minute)}
		want := []fleet.HostUninspected{{Host: host.Name, Tenant: host.Tenant, Uninspected: counts}}
		if diff := cmp.Diff(want, p.Uninspected()); diff != "" {
			t.Errorf("totals (-want +got):\n%s", diff)
		}
		time.Sleep(time.Second)
		if got := p.Uninspected(); len(got) != 0 {
			t.Errorf("after an idle hour: got %v, want none", got)
		}
	})
}

// A tenant with many overloaded hosts must not keep another tenant's host out of the reports.
func TestUninspected_RotatesThroughAllHostsOfAFullTable(t *testing.T) {
	const limit = 1 << 14
	p := &proxy.Proxy{}
	for i := range limit + 1 {
		proxy.CountUninspected(p, &state.Host{Name: fleet.HostName(fmt.Sprintf("h%d.example.com", i)), Tenant: "acme"}, false)
	}
	seen := map[fleet.HostName]bool{}
	for range limit/fleet.MaxUninspected + 1 {
		report := fleet.Report{Node: "n1", Uninspected: p.Uninspected()}
		if err := report.Validate(); err != nil {
			t.Fatal(err)
		}
		for _, total := range report.Uninspected {
			seen[total.Host] = true
		}
	}
	if len(seen) != limit {
		t.Errorf("reported hosts: got %d, want %d", len(seen), limit)
	}
}
