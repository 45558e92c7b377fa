package proxy_test

import (
	"crypto/tls"
	"net/http"
	"testing"
	"time"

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
	next.Hosts = map[fleet.HostName]*state.Host{hostName: {Name: hostName, Tenant: "tenant-a", Origins: []fleet.Endpoint{endpoint(t, "http", closed.Addr())}, AllowedOrigins: loopback}}
	e.snapshot.Store(&next)
	do(t, c, http.MethodGet, "https://"+hostName+"/", nil)
	if conn, err := tls.Dial("tcp", e.https.Addr().String(), &tls.Config{ServerName: "unknown.example.com", InsecureSkipVerify: true}); err == nil {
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
