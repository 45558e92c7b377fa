package api

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// SetStreamIntervals overrides the heartbeat and authorization recheck intervals of event streams.
func (a *API) SetStreamIntervals(heartbeat, recheck time.Duration) {
	a.streams.heartbeat, a.streams.recheck = heartbeat, recheck
}

// SetBodyTimeout overrides the request body timeout.
func (a *API) SetBodyTimeout(d time.Duration) { a.bodyTimeout = d }

// SetSettleTimeout overrides how long a revocation waits for other members.
func (a *API) SetSettleTimeout(d time.Duration) { a.settleTimeout = d }

// MaxStreams is the limit on a tenant's open streams.
const MaxStreams = maxStreams

// Unmarshal is the request body decoder.
var Unmarshal = unmarshal

// AuthorizeToken authorizes a token for a synthetic operation.
func (a *API) AuthorizeToken(scope int, duty fleet.DutyID, t fleet.Token, tenant fleet.TenantID) error {
	return a.authorize(operation{id: "made-up", scope: scopes[scope], permission: fleet.PermSelf, duty: duty}, caller{token: t}, tenant)
}

// Scopes for AuthorizeToken.
const (
	DenyAll = iota
	Operators
	TenantOwn
	AnyToken
	NodesOnly
	MembersOnly
	Unknown
)

var scopes = []scope{denyAll, operators, tenantOwn, anyToken, nodesOnly, membersOnly, 99}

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

// Limit replaces the caller limits and resets their counters.
func (a *API) Limit(l CallerLimits) { a.callerLimiter = newCallerLimiter(l) }

// LimitNodes sets the limit on concurrent node requests.
func (a *API) LimitNodes(n int) { a.nodeLimiter = newNodeLimiter(n) }

// OpenNodes returns the number of in-flight node requests.
func (a *API) OpenNodes() int {
	a.nodeLimiter.mu.Lock()
	defer a.nodeLimiter.mu.Unlock()
	return a.nodeLimiter.open
}

// MaxCallers is the limit on individually tracked callers.
const MaxCallers = maxCallers

// Callers exposes callerLimiter.
type Callers struct{ *callerLimiter }

// NewCallers returns an empty limiter.
func NewCallers(l CallerLimits) Callers { return Callers{newCallerLimiter(l)} }

// Acquire admits a request.
func (c Callers) Acquire(key string, now time.Time) (func(), error) {
	return c.acquire(key, false, now)
}

// Known returns the number of tracked callers.
func (c Callers) Known() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.buckets)
}

// LimitBlocking sets the limits on blocking queries.
func (a *API) LimitBlocking(all, each int) {
	a.blockingLimiter.maxTotal, a.blockingLimiter.maxPerCaller = all, each
}

// OpenBlocking returns the number of blocking queries.
func (a *API) OpenBlocking() int {
	a.blockingLimiter.mu.Lock()
	defer a.blockingLimiter.mu.Unlock()
	return a.blockingLimiter.total
}

// SupportsBlocking reports whether an operation supports blocking queries.
func SupportsBlocking(op string) bool { return blockingTables[op] != nil }
