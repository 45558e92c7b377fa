package proxy

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// metrics holds the instruments of the request path. They are declared in package observability.
type metrics struct {
	requests, rejected, blocked, originErrors, handshakes, panics, denied metric.Int64Counter
	seconds, certificate                                                  metric.Float64Histogram
	// classes holds the preallocated label of each status class, to avoid allocations on the hot path.
	classes [6]metric.MeasurementOption
	health  healthCounters
}

func newMetrics(t *observability.Telemetry, active *atomic.Int64) *metrics {
	m := &metrics{
		requests:     t.Counter("edgefleet_proxy_requests_total"),
		rejected:     t.Counter("edgefleet_proxy_rejected_total"),
		blocked:      t.Counter("edgefleet_proxy_blocked_total"),
		denied:       t.Counter("edgefleet_proxy_denied_total"),
		originErrors: t.Counter("edgefleet_proxy_origin_errors_total"),
		handshakes:   t.Counter("edgefleet_proxy_tls_handshake_failures_total"),
		panics:       t.Counter("edgefleet_proxy_panics_total"),
		seconds:      t.Histogram("edgefleet_proxy_request_seconds"),
		certificate:  t.Histogram("edgefleet_proxy_certificate_seconds"),
	}
	for i, class := range []string{"aborted", "1xx", "2xx", "3xx", "4xx", "5xx"} {
		m.classes[i] = metric.WithAttributeSet(attribute.NewSet(attribute.String("class", class)))
	}
	t.Gauge("edgefleet_proxy_active_requests", func() []observability.Sample {
		return []observability.Sample{{Value: float64(active.Load())}}
	})
	return m
}

// recordRequest counts a finished request. Status 0 or statusClientGone means that the client disconnected first.
func (m *metrics) recordRequest(ctx context.Context, status int, seconds float64) {
	class := m.classes[0]
	if i := status / 100; i >= 1 && i <= 5 && status != statusClientGone {
		class = m.classes[i]
	}
	m.requests.Add(ctx, 1, class)
	m.seconds.Record(ctx, seconds)
}

func (m *metrics) handshakeFailed(ctx context.Context, reason string) {
	m.handshakes.Add(ctx, 1, byReason(reason))
	if reason != "client_gone" && reason != "timeout" && reason != "not_tls" {
		m.health.tlsFailures.Add(1)
	}
}

func byReason(reason string) metric.MeasurementOption {
	return metric.WithAttributes(attribute.String("reason", reason))
}

// counters holds totals per tenant. Tenants come from the configuration, so clients cannot grow the map.
type counters struct{ tenants sync.Map }

type tenantCounter struct{ requests, detected, blocked, errors, panics atomic.Uint64 }

func (c *counters) forTenant(t fleet.TenantID) *tenantCounter {
	if v, ok := c.tenants.Load(t); ok {
		return v.(*tenantCounter)
	}
	v, _ := c.tenants.LoadOrStore(t, &tenantCounter{})
	return v.(*tenantCounter)
}

func (c *counters) list() []fleet.TenantCounters {
	var out []fleet.TenantCounters
	for k, v := range c.tenants.Range {
		n := v.(*tenantCounter)
		out = append(out, fleet.TenantCounters{
			Tenant: k.(fleet.TenantID), Requests: n.requests.Load(), Detected: n.detected.Load(),
			Blocked: n.blocked.Load(), Errors: n.errors.Load(), Panics: n.panics.Load(),
		})
	}
	slices.SortFunc(out, func(a, b fleet.TenantCounters) int { return strings.Compare(string(a.Tenant), string(b.Tenant)) })
	return out
}

// healthCounters holds the health metrics that rollout gates evaluate.
type healthCounters struct {
	requests, errors, edgeErrors, faults, panics, blocked, detected, tlsFailures atomic.Uint64
	// latency has one counter per entry of fleet.LatencyBounds, and one for larger values.
	latency [16]atomic.Uint64
}

// HealthMetrics returns the totals since the process started. It does not fill in the operating system's process
// statistics.
func (p *Proxy) HealthMetrics() fleet.HealthMetrics {
	c := p.health
	v := fleet.HealthMetrics{
		Requests: c.requests.Load(), Errors: c.errors.Load(), InternalErrors: c.edgeErrors.Load(),
		Faults: c.faults.Load(), Blocked: c.blocked.Load(), TLSFailures: c.tlsFailures.Load(),
		Panics: c.panics.Load(), Detected: c.detected.Load(), Latency: make([]uint64, len(fleet.LatencyBounds)+1),
	}
	for i := range v.Latency {
		v.Latency[i] = c.latency[i].Load()
	}
	return v
}

// record counts a request. latency is the time spent in the edge. forwarded reports that the request was sent to an
// origin, and fromOrigin that an origin responded.
func (c *healthCounters) record(status int, latency time.Duration, forwarded, fromOrigin bool) {
	c.requests.Add(1)
	if status >= http.StatusInternalServerError {
		c.errors.Add(1)
		if !fromOrigin {
			c.edgeErrors.Add(1)
		}
		if !forwarded {
			c.faults.Add(1)
		}
	}
	i, _ := slices.BinarySearch(fleet.LatencyBounds, latency)
	c.latency[i].Add(1)
}

// serverLog receives the log messages of net/http. They contain client addresses, so they are counted and discarded.
type serverLog struct{ metrics *metrics }

// Enabled implements slog.Handler.
func (serverLog) Enabled(context.Context, slog.Level) bool { return true }

// Handle implements slog.Handler.
func (h serverLog) Handle(ctx context.Context, r slog.Record) error {
	if text, ok := strings.CutPrefix(r.Message, "http: TLS handshake error from "); ok {
		if reason := handshakeReason(text); reason != "" {
			h.metrics.handshakeFailed(ctx, reason)
		}
	}
	return nil
}

// WithAttrs implements slog.Handler.
func (h serverLog) WithAttrs([]slog.Attr) slog.Handler { return h }

// WithGroup implements slog.Handler.
func (h serverLog) WithGroup(string) slog.Handler { return h }

// handshakeReasons maps substrings of an error to metric labels, in order. crypto/tls has no types for most errors.
var handshakeReasons = []struct{ part, reason string }{
	{"no certificates configured", ""}, // counted by Proxy.certificate, which knows the name
	{"unsupported versions", "version"},
	{"no cipher suite", "no_common_cipher"},
	{"no mutually supported", "no_common_cipher"},
	{"unsupported application protocols", "no_common_protocol"},
	{"first record does not look like", "not_tls"},
	{"HTTP request to an HTTPS server", "not_tls"},
	{"i/o timeout", "timeout"},
	{"deadline exceeded", "timeout"},
	{"EOF", "client_gone"},
	{"reset by peer", "client_gone"},
	{"broken pipe", "client_gone"},
	{"use of closed", "client_gone"},
	{"remote error", "client_alert"},
}

// handshakeReason returns the metric label for a failed handshake, or "" if it is counted elsewhere.
func handshakeReason(text string) string {
	for _, r := range handshakeReasons {
		if strings.Contains(text, r.part) {
			return r.reason
		}
	}
	return "other"
}

const (
	// uninspectedRetention is how long a total is reported after its last request. It outlasts lost reports and short
	// control plane outages.
	uninspectedRetention = time.Hour
	// maxUninspectedHosts limits the table. Only configured hosts enter it, so clients cannot fill it with invented names.
	maxUninspectedHosts = 1 << 14
)

// uninspectedCounts counts, per host, the requests that got no inspection slot or memory. The zero value is ready for
// use.
type uninspectedCounts struct {
	mu      sync.Mutex
	hosts   map[uninspectedKey]*uninspectedTotal
	reports uint64
}

type uninspectedKey struct {
	host   fleet.HostName
	tenant fleet.TenantID
}

type uninspectedTotal struct {
	fleet.HostUninspected
	// lastReport is the number of the last report that included this total.
	lastReport uint64
}

// countUninspected records a request that got no inspection slot or memory. It was either rejected with 429 or 503, or
// forwarded.
func (p *Proxy) countUninspected(host *state.Host, rejected bool) {
	c, key := &p.uninspected, uninspectedKey{host.Name, host.Tenant}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	total := c.hosts[key]
	if total == nil {
		if len(c.hosts) >= maxUninspectedHosts {
			return
		}
		if c.hosts == nil {
			c.hosts = map[uninspectedKey]*uninspectedTotal{}
		}
		total = &uninspectedTotal{}
		total.Host, total.Tenant, total.Since = host.Name, host.Tenant, now
		c.hosts[key] = total
	}
	total.Last = now
	if rejected {
		total.Rejected++
	} else {
		total.Forwarded++
	}
}

// Uninspected returns the totals for the next report. If there are more than fleet.MaxUninspected, successive calls
// rotate through them.
func (p *Proxy) Uninspected() []fleet.HostUninspected {
	c := &p.uninspected
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.hosts, func(_ uninspectedKey, t *uninspectedTotal) bool {
		return time.Since(t.Last) > uninspectedRetention
	})
	totals := slices.SortedFunc(maps.Values(c.hosts), func(a, b *uninspectedTotal) int {
		return cmp.Compare(a.lastReport, b.lastReport)
	})
	c.reports++
	var out []fleet.HostUninspected
	for _, t := range totals[:min(len(totals), fleet.MaxUninspected)] {
		t.lastReport = c.reports
		out = append(out, t.HostUninspected)
	}
	return out
}
