package proxy

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"log/slog"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// baseEjection is how long a failed origin is ejected. The time doubles with each consecutive ejection, up to
	// maxEjection.
	baseEjection = 10 * time.Second
	maxEjection  = 5 * time.Minute
	// maxErrors is the number of consecutive failed requests after which a reachable origin is ejected. An unreachable
	// origin is ejected at once.
	maxErrors = 3
)

// errBusy is returned when no connection becomes available in time because of the host's connection limit.
var errBusy = errors.New("all connections to the origin are in use")

// pool holds the origins of one host. It is immutable except for next and the health of its members.
type pool struct {
	host state.Host
	log  *slog.Logger
	// connectTimeout and response are the timeouts for getting a connection and for the response headers.
	connectTimeout, responseTimeout time.Duration
	members                         []*origin
	next                            atomic.Uint64
}

// origin is one server of a pool.
type origin struct {
	endpoint fleet.Endpoint
	// transport holds the connections that all clients share, and upgrades those for requests with an Upgrade header.
	transport, upgrades *http.Transport
	// newTransport returns a transport for a privateRoute.
	newTransport func() *http.Transport
	// downUntil is the end of the current ejection in Unix nanoseconds. ejections and errors count consecutive
	// ejections and consecutive failed requests.
	downUntil         atomic.Int64
	ejections, errors atomic.Int64
	// unhealthy is set by active health checks.
	unhealthy atomic.Bool
	// certRequested reports that the origin requested a client certificate and has not responded since.
	certRequested atomic.Bool
	// outage is set when the origin goes down, and cleared when it responds again.
	outage atomic.Pointer[outage]
	probe  probeState
}

// isDown reports whether o is ejected or unhealthy. Such an origin is used only as a last resort.
func (o *origin) isDown(now time.Time) bool {
	return o.unhealthy.Load() || o.downUntil.Load() > now.UnixNano()
}

// order returns the members that the next request tries, in order. Origins that are down come last, sorted by the end
// of their ejection. They are included so that requests detect a recovery when all origins are down.
func (p *pool) order(now time.Time, client netip.Addr) []*origin {
	if len(p.members) == 1 {
		return p.members
	}
	var out []*origin
	if p.host.Forwarding.Affinity == fleet.AffinityClientIP {
		out = p.orderByClient(client)
	} else {
		first := int((p.next.Add(1) - 1) % uint64(len(p.members)))
		out = slices.Concat(p.members[first:], p.members[:first])
	}
	rank := func(m *origin) int64 {
		switch until := m.downUntil.Load(); {
		case m.unhealthy.Load():
			return math.MaxInt64
		case until > now.UnixNano():
			return until
		}
		return 0
	}
	slices.SortStableFunc(out, func(a, b *origin) int { return cmp.Compare(rank(a), rank(b)) })
	return out[:min(len(out), maxAttempts)]
}

// orderByClient orders the members by rendezvous hashing. Adding or removing an origin moves only that origin's
// clients, and all nodes choose the same origin for a client. An IPv6 client is identified by its /64, because the rest
// of its address changes frequently.
func (p *pool) orderByClient(client netip.Addr) []*origin {
	bits := 32
	if client.Is6() {
		bits = 64
	}
	key := []byte(client.String()) // all invalid addresses count as one client
	if prefix, err := client.Prefix(bits); err == nil {
		key = prefix.Addr().AsSlice()
	}
	type weighted struct {
		origin *origin
		weight uint64
	}
	all := make([]weighted, len(p.members))
	for i, m := range p.members {
		h := fnv.New128a()
		_, _ = h.Write(key) // never fails (hash.Hash)
		_, _ = h.Write([]byte(m.endpoint.Address()))
		sum := h.Sum(nil)
		w := uint64(0)
		for _, b := range sum {
			w = (w ^ uint64(b)) * 0x9e3779b97f4a7c15
			w ^= w >> 29
		}
		all[i] = weighted{m, w}
	}
	slices.SortStableFunc(all, func(a, b weighted) int { return cmp.Compare(b.weight, a.weight) })
	out := make([]*origin, len(all))
	for i, w := range all {
		out[i] = w.origin
	}
	return out
}

// roundTrip sends r to up to maxAttempts origins and returns the first response. It retries if the request cannot have
// arrived. It also retries a request without a body and with a safe method (RFC 9110 section 9.2.1) if the connection
// was lost. onFailure is called for each failed attempt. route is nil for shared connections.
func (p *pool) roundTrip(r *http.Request, client netip.Addr, route *privateRoute, onFailure func(reason string)) (*http.Response, error) {
	var err error
	for _, m := range route.order(p.order(time.Now(), client)) {
		attempt := r.WithContext(r.Context())
		target := *r.URL
		target.Scheme, target.Host = urlScheme(m.endpoint), m.endpoint.Address()
		attempt.URL = &target
		var sent *attemptBody
		if r.Body != nil && r.Body != http.NoBody {
			sent = &attemptBody{body: r.Body}
			attempt.Body = sent
		}
		var res *http.Response
		if res, err = p.attempt(route.transport(m, attempt), attempt); err == nil {
			m.recordSuccess()
			route.pin(m)
			return res, nil
		}
		if r.Context().Err() != nil || sent != nil && sent.failed.Load() {
			return nil, err // the client is at fault, not the origin
		}
		reason := m.failureReason(err)
		onFailure(reason)
		p.recordFailure(r.Context(), m, reason, err)
		retryable := isConnectError(err) || sent == nil && isSafeToRetry(r) && (reason == "protocol" || reason == "busy" || reason == "client_cert")
		if !retryable || sent != nil && sent.started.Load() {
			return nil, err
		}
	}
	return nil, err
}

// urlScheme returns the scheme that net/http expects for e.
func urlScheme(e fleet.Endpoint) string {
	if e.Scheme == "h2c" {
		return "http"
	}
	return e.Scheme
}

func isSafeToRetry(r *http.Request) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions) && r.Header.Get("Upgrade") == ""
}

// recordFailure counts a failed attempt against m.
func (p *pool) recordFailure(ctx context.Context, m *origin, reason string, err error) {
	switch {
	case reason == "busy": // the edge's limit, not a fault of the origin
	case isConnectError(err), reason == "client_cert":
		p.eject(ctx, m, reason)
	case m.errors.Add(1) >= maxErrors:
		p.eject(ctx, m, reason)
	}
}

// eject takes m out of rotation, with exponential backoff for consecutive ejections. It logs once per ejection and
// ignores failures during an ejection.
func (p *pool) eject(ctx context.Context, m *origin, reason string) {
	now, until := time.Now(), m.downUntil.Load()
	if until > now.UnixNano() {
		return
	}
	duration := min(baseEjection<<min(m.ejections.Load(), 10), maxEjection)
	if !m.downUntil.CompareAndSwap(until, now.Add(duration).UnixNano()) {
		return
	}
	m.recordOutage(reason, now)
	m.ejections.Add(1)
	m.errors.Store(0)
	p.log.WarnContext(ctx, "ejected failing origin", "tenant", p.host.Tenant, "host", p.host.Name, "origin", m.endpoint.Address(), "reason", reason, "duration", duration.String())
}

// recordSuccess resets the failure state of o after a response.
func (o *origin) recordSuccess() {
	if o.certRequested.Load() {
		o.certRequested.Store(false)
	}
	if o.outage.Load() != nil && !o.unhealthy.Load() {
		o.outage.Store(nil)
	}
	if o.errors.Load() != 0 {
		o.errors.Store(0)
	}
	if o.ejections.Load() != 0 {
		o.ejections.Store(0)
		o.downUntil.Store(0)
	}
}

// countDown returns the number of origins that are down.
func (o *origins) countDown(now time.Time) int {
	o.mu.RLock()
	defer o.mu.RUnlock()
	n := 0
	for _, p := range o.pools {
		for _, m := range p.members {
			if m.isDown(now) {
				n++
			}
		}
	}
	return n
}
