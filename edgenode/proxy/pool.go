package proxy

import (
	"cmp"
	"context"
	"errors"
	"hash/fnv"
	"io"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/textproto"
	"slices"
	"sync"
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
	// connectTimeout limits the wait for a connection, and responseTimeout the wait for the response headers.
	connectTimeout, responseTimeout time.Duration
	members                         []*origin
	next                            atomic.Uint64
}

// origin is one server of a pool.
type origin struct {
	endpoint fleet.Endpoint
	// transport holds the connections that all clients share. upgrades holds the HTTP/1.1 connections for requests with
	// an Upgrade header.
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
// reached the origin. It also retries a request without a body and with a safe method (RFC 9110 section 9.2.1) if the
// connection was lost, no connection was free or the client certificate was rejected. onFailure is called for each
// failed attempt. route is nil for shared connections.
func (p *pool) roundTrip(
	r *http.Request, client netip.Addr, route *privateRoute, onFailure func(reason string),
) (*http.Response, error) {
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
		retryable := isConnectError(err) ||
			sent == nil && isSafeToRetry(r) && (reason == "protocol" || reason == "busy" || reason == "client_cert")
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
	return (r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions) &&
		r.Header.Get("Upgrade") == ""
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
	p.log.WarnContext(ctx, "ejected failing origin", "tenant", p.host.Tenant, "host", p.host.Name, "origin",
		m.endpoint.Address(), "reason", reason, "duration", duration.String())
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

// responseTimeoutError is returned when an origin sends nothing for the response timeout after it received a request.
type responseTimeoutError struct{}

func (responseTimeoutError) Error() string { return "timeout awaiting response headers" }
func (responseTimeoutError) Timeout() bool { return true }

// attempt sends r once. It limits the wait for the response, and each informational response restarts that timeout. If
// the host has a connection limit, attempt also limits the wait for a connection.
//
// A gRPC server may send its headers with its first message, at any time. A gRPC call therefore has a response timeout
// only if the host sets ResponseSeconds.
func (p *pool) attempt(t *http.Transport, r *http.Request) (*http.Response, error) {
	// not canceled on return, because reading the response body still needs it
	ctx, cancel := context.WithCancelCause(r.Context())
	w := &watchdog{cancel: cancel}
	if p.host.Forwarding.MaxConnections > 0 {
		w.arm(p.connectTimeout, errBusy)
	}
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { w.arm(0, nil) }}
	if p.host.Forwarding.ResponseSeconds > 0 || !isGRPC(r) {
		trace.WroteRequest = func(httptrace.WroteRequestInfo) { w.arm(p.responseTimeout, responseTimeoutError{}) }
		trace.Got1xxResponse = func(int, textproto.MIMEHeader) error {
			w.extend(p.responseTimeout)
			return nil
		}
	}
	res, err := t.RoundTrip(r.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if expired := w.stop(); expired != nil {
		if err == nil {
			_ = res.Body.Close()
		}
		return nil, expired
	}
	if err == nil && res.StatusCode != http.StatusSwitchingProtocols && r.Body != nil {
		res.Body = cancelOnClose{res.Body, cancel}
	}
	return res, err
}

// cancelOnClose cancels the request when its response body is closed. Otherwise the HTTP/2 transport would wait in
// Close until the request body ends. If the origin ended a stream first, the client would never receive the trailers.
type cancelOnClose struct {
	io.ReadCloser
	cancel context.CancelCauseFunc
}

// Close implements io.Closer.
func (b cancelOnClose) Close() error {
	b.cancel(nil)
	return b.ReadCloser.Close()
}

// watchdog cancels an attempt when its current phase takes too long.
type watchdog struct {
	cancel context.CancelCauseFunc

	mu    sync.Mutex
	timer *time.Timer
	// cause is the error of the current phase, and nil if the phase has no limit.
	cause    error
	deadline time.Time
	expired  error
	stopped  bool
}

// arm starts a phase that fails with cause after d.
func (w *watchdog) arm(d time.Duration, cause error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cause = cause
	w.restart(d)
}

// extend restarts the current phase, if it has a limit.
func (w *watchdog) extend(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.restart(d)
}

func (w *watchdog) restart(d time.Duration) {
	if w.stopped || w.cause == nil {
		return
	}
	w.deadline = time.Now().Add(d)
	if w.timer == nil {
		w.timer = time.AfterFunc(d, w.fire)
	} else {
		w.timer.Reset(d)
	}
}

func (w *watchdog) fire() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.stopped && w.cause != nil && !time.Now().Before(w.deadline) {
		w.expired, w.stopped = w.cause, true
		w.cancel(w.cause)
	}
}

// stop ends the watch. It returns the cause if the watchdog has canceled the attempt.
func (w *watchdog) stop() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	if w.timer != nil {
		w.timer.Stop()
	}
	return w.expired
}
