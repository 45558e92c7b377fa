package observability

import (
	"encoding/json"
	"maps"
	"net/http"
	"net/http/pprof"
	"sync"

	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Health tracks the readiness checks of a process. The zero value is ready.
type Health struct {
	mu       sync.Mutex
	failing  map[string]string
	degraded map[string]string
}

// Set records the result of a readiness check, where nil means passing. Errors are shown on /readyz and must not
// contain secrets.
func (h *Health) Set(check string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		delete(h.failing, check)
		return
	}
	if h.failing == nil {
		h.failing = map[string]string{}
	}
	h.failing[check] = err.Error()
}

// Degrade records the state of an optional dependency. An error is shown on /readyz but does not affect readiness.
func (h *Health) Degrade(check string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		delete(h.degraded, check)
		return
	}
	if h.degraded == nil {
		h.degraded = map[string]string{}
	}
	h.degraded[check] = err.Error()
}

// Degraded returns the errors of the degraded dependencies, by name.
func (h *Health) Degraded() map[string]string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.degraded)
}

// Ready returns the errors of the failing checks, by name. An empty result means that the process is ready.
func (h *Health) Ready() map[string]string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.failing)
}

// Handler serves the admin endpoints: /metrics, /healthz (liveness), /readyz (503 with the failing checks) and
// /debug/pprof. Expose it only on a loopback or management address.
func (t *Telemetry) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(t.registry, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte("ok\n"))
	})
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		failing := t.Health.Ready()
		w.Header().Set("Content-Type", "application/json")
		if len(failing) > 0 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_ = json.NewEncoder(w).Encode(readiness{Ready: len(failing) == 0, Failing: failing, Degraded: t.Health.Degraded()})
	})
	return mux
}

type readiness struct {
	Ready    bool              `json:"ready"`
	Failing  map[string]string `json:"failing,omitempty"`
	Degraded map[string]string `json:"degraded,omitempty"`
}
