package proxy

import (
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// vitals count what a release of the edge is judged by.
type vitals struct {
	requests, errors, own, faults, panics, blocked, detected, tlsFailures atomic.Uint64
	// latency has a counter for each of fleet.LatencyBounds, and one for the rest.
	latency [16]atomic.Uint64
}

// Vitals are the totals since the process started, without what the system knows of it.
func (p *Proxy) Vitals() fleet.HealthMetrics {
	c := p.vitals
	v := fleet.HealthMetrics{
		Requests: c.requests.Load(), Errors: c.errors.Load(), EdgeErrors: c.own.Load(), Faults: c.faults.Load(), Blocked: c.blocked.Load(), TLSFailures: c.tlsFailures.Load(),
		Panics: c.panics.Load(), Detected: c.detected.Load(), Latency: make([]uint64, len(fleet.LatencyBounds)+1),
	}
	for i := range v.Latency {
		v.Latency[i] = c.latency[i].Load()
	}
	return v
}

// answered counts a request; took is what the edge itself took for it. An origin may have been asked, and may have answered.
func (c *vitals) answered(status int, took time.Duration, asked, origin bool) {
	c.requests.Add(1)
	if status >= http.StatusInternalServerError {
		c.errors.Add(1)
		if !origin {
			c.own.Add(1)
		}
		if !asked {
			c.faults.Add(1)
		}
	}
	i, _ := slices.BinarySearch(fleet.LatencyBounds, took)
	c.latency[i].Add(1)
}
