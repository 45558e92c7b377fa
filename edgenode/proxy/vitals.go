package proxy

import (
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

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
		Requests: c.requests.Load(), Errors: c.errors.Load(), InternalErrors: c.edgeErrors.Load(), Faults: c.faults.Load(), Blocked: c.blocked.Load(), TLSFailures: c.tlsFailures.Load(),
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
