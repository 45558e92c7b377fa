package api

import (
	"time"
)

// SetStreamIntervals overrides the heartbeat and authorization recheck intervals of event streams.
func (a *API) SetStreamIntervals(heartbeat, recheck time.Duration) {
	a.streams.heartbeat, a.streams.recheck = heartbeat, recheck
}

// SetSettleTimeout overrides how long a revocation waits for other members.
func (a *API) SetSettleTimeout(d time.Duration) { a.settleTimeout = d }

// MaxStreams is the limit on a tenant's open streams.
const MaxStreams = maxStreams

// OpenStreams returns the number of open event streams.
func (a *API) OpenStreams() int {
	a.streams.mu.Lock()
	defer a.streams.mu.Unlock()
	n := 0
	for _, of := range a.streams.open {
		n += of
	}
	return n
}

// OpenNodes returns the number of in-flight node requests.
func (a *API) OpenNodes() int {
	n, _ := a.InFlight()
	return n
}

// OpenBlocking returns the number of blocking queries.
func (a *API) OpenBlocking() int {
	_, n := a.InFlight()
	return n
}

// PublicSpec returns the public OpenAPI document without the generated descriptions.
var PublicSpec = publicSpec
