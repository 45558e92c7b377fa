package proxy_test

import (
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestEjectedOrigins_ReportsReasons(t *testing.T) {
	var healthy atomic.Bool
	failing := originServer(t, func(w http.ResponseWriter, _ *http.Request) {
		if !healthy.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	unreachable := closedPort(t)
	e := newEdge(t, func(_ *proxy.Options, h *state.Host) {
		h.Forwarding.Health = fleet.HealthCheck{Path: "/healthz", IntervalSeconds: 1, Unhealthy: 1, Healthy: 1}
	}, originServer(t, hello), failing, unreachable)
	reported := func() map[string]string {
		out := map[string]string{}
		for _, o := range e.proxy.EjectedOrigins() {
			if o.Host != hostName || o.Since.IsZero() {
				t.Errorf("got %+v, want the host and a start time", o)
			}
			out[o.Server] = o.Reason
		}
		return out
	}
	eventually(t, "both origins are reported with their reasons", func() bool {
		got := reported()
		return len(got) == 2 && got[failing.Address()] == "health check: status 503" && got[unreachable.Address()] == "health check: dial"
	})
	healthy.Store(true)
	eventually(t, "the recovered origin is no longer reported", func() bool {
		got := reported()
		return len(got) == 1 && got[unreachable.Address()] != ""
	})
}

func TestEjectedOrigins_ReportsClientCertificate(t *testing.T) {
	known := newCA("known")
	at := mutualTLSOrigin(t, 0, true, known)
	e := newEdge(t, nil, at)
	_ = do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil)
	if got := e.proxy.EjectedOrigins(); len(got) != 1 || got[0].Reason != "client_cert" || got[0].Server != at.Address() {
		t.Errorf("got %+v, want one origin with reason client_cert", got)
	}
	e.setOriginCerts(originCerts(at, "1", known.issue(t, "edge.example.net")))
	if a := do(t, e.client(true), http.MethodGet, "https://"+hostName+"/", nil); a.StatusCode != 200 || len(e.proxy.EjectedOrigins()) != 0 {
		t.Errorf("got status %d and ejected origins %+v, want 200 and none", a.StatusCode, e.proxy.EjectedOrigins())
	}
}
