package proxy

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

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
			Tenant: k.(fleet.TenantID), Requests: n.requests.Load(), Detected: n.detected.Load(), Blocked: n.blocked.Load(), Errors: n.errors.Load(), Panics: n.panics.Load(),
		})
	}
	slices.SortFunc(out, func(a, b fleet.TenantCounters) int { return strings.Compare(string(a.Tenant), string(b.Tenant)) })
	return out
}
