package proxy

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// exchange is one request and its response. The handler's goroutine sets its fields before an inspection starts.
// Inspections run on other goroutines, and change only the fields that are synchronized.
type exchange struct {
	proxy    *Proxy
	id       string
	start    time.Time
	snapshot *state.Snapshot
	client   netip.AddrPort
	w        *recorder
	r        *http.Request
	// scheme is the scheme that the client used: https, or http on the plain listener.
	scheme string
	grpc   bool

	// host is nil until the request is routed. name is the name that the client used, which differs from host.Name for
	// a wildcard host.
	host *state.Host
	name fleet.HostName
	// header is the request header as it was received. Forwarding edits r.Header.
	header http.Header
	// body, outbound and scanner are nil if the request has no body. scanner is also nil if the body is not inspected.
	body     *body
	outbound *outboundBody
	scanner  *scanner

	// entered reports that the request is counted in Proxy.inProgress.
	entered bool
	// mode is the filtering mode after the tenant's rules, and source the IP list that the client is on.
	mode   fleet.Mode
	source rules.Source
	// enforced reports that the request is held for inspection, and inspectResponse that the response is inspected.
	enforced, inspectResponse bool
	// headers are added to the response by the tenant's rules.
	headers [][2]string

	headOnce   sync.Once
	parsedHead *request.Request
	// rateKeys are the rate-limit keys that the request was counted under.
	rateKeys map[rateKey]struct{}
	findings findings
	// shed reports that the request was counted as uninspected.
	shed atomic.Bool

	// waited is the time spent waiting for the client or a rate limit, in nanoseconds.
	waited atomic.Int64
	// edgeLatency is the time until the request was forwarded, excluding waited. It is 0 if the request was not
	// forwarded.
	edgeLatency time.Duration
	// fromOrigin reports that an origin responded. private reports that the request used a privateRoute.
	fromOrigin, private bool
}

// handler wraps serve with request IDs, the concurrency limit, metrics and panic recovery.
func (p *Proxy) handler(serve func(*exchange)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := p.newExchange(w, r)
		defer x.end() //nolint:contextcheck // the exchange carries the request's context
		if p.active.Add(1) > int64(p.limits.Concurrent) {
			x.respondError("overload", http.StatusServiceUnavailable) //nolint:contextcheck // as above
			return
		}
		serve(x)
	})
}

func (p *Proxy) newExchange(w http.ResponseWriter, r *http.Request) *exchange {
	x := &exchange{
		proxy: p, id: newRequestID(), start: time.Now(), snapshot: p.snapshot(), r: r, scheme: "http", grpc: isGRPC(r),
	}
	if r.TLS != nil {
		x.scheme = "https"
	}
	if a, err := netip.ParseAddrPort(r.RemoteAddr); err == nil {
		x.client = p.clientAddr(a, r.Header)
	}
	control := http.NewResponseController(w)
	x.w = &recorder{
		ResponseWriter: w, control: control, progress: p.limits.ProgressTimeout, sockets: &p.sockets, begin: x.begin,
	}
	x.w.clearDeadline() // the server's own write timeout must not end a stream
	return x
}

// newRequestID returns 128 random bits in hex.
func newRequestID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails (it crashes the process instead)
	return hex.EncodeToString(b[:])
}

// begin sets the final response headers and reports the status. It is called right before the final status is sent.
func (x *exchange) begin(status int) {
	if x.proxy.draining.Load() && status != http.StatusSwitchingProtocols {
		// This closes an HTTP/1 connection after the response. On HTTP/2, net/http sends GOAWAY.
		x.w.Header().Set("Connection", "close")
	}
	if x.host != nil && x.scheme == "https" && x.host.HSTS != "" {
		x.w.Header().Set("Strict-Transport-Security", x.host.HSTS)
	}
	x.prepareBody(status)
	x.report(status)
}

// prepareBody handles a request body that is still open when the response begins.
func (x *exchange) prepareBody(status int) {
	switch b := x.body; {
	case b == nil || b.eof.Load():
	case status < http.StatusMultipleChoices:
		if x.r.ContentLength < 0 { // a full-duplex stream, in which either side may be silent
			b.allowSilence()
		}
	case x.r.ProtoMajor == 1 && (b.err() != nil || b.hasLongRemainder() && !x.private):
		x.w.Header().Set("Connection", "close") // signals the client to stop sending (RFC 9112 section 9.5)
	}
}

// end runs when the handler returns or panics. A panic affects only this request.
func (x *exchange) end() {
	var abort bool
	if v := recover(); v != nil {
		abort = x.handlePanic(v)
	}
	status := x.w.status
	if abort || status == 0 {
		status = statusClientGone
	}
	x.report(status)
	elapsed := time.Since(x.start)
	x.finishBody(!abort && status != http.StatusSwitchingProtocols)
	x.w.setDeadline() // applies to the server's final flush
	p := x.proxy
	if x.host != nil && status >= http.StatusInternalServerError {
		p.counters.forTenant(x.host.Tenant).errors.Add(1)
	}
	p.metrics.recordRequest(x.r.Context(), status, elapsed.Seconds())
	p.health.record(status, cmp.Or(x.edgeLatency, elapsed-time.Duration(x.waited.Load())), x.edgeLatency > 0, x.fromOrigin)
	x.leave()
	p.active.Add(-1)
	if abort {
		panic(http.ErrAbortHandler)
	}
}

// handlePanic responds with 500 if the response has not begun, and otherwise reports that the connection must be
// aborted. The panic value may contain request data and is not logged.
func (x *exchange) handlePanic(v any) (abort bool) {
	if err, ok := v.(error); ok && errors.Is(err, http.ErrAbortHandler) {
		return true
	}
	x.logPanic(v)
	if x.w.status != 0 {
		return true
	}
	writePage(x.w, x.r, http.StatusInternalServerError, x.id)
	return false
}

// recoverTo is deferred by the goroutines of an inspection. It turns a panic into a rejection with status 500.
func (x *exchange) recoverTo(err *error) {
	if v := recover(); v != nil {
		x.logPanic(v)
		*err = &rejection{status: http.StatusInternalServerError}
	}
}

func (x *exchange) logPanic(v any) {
	x.proxy.metrics.panics.Add(x.r.Context(), 1)
	if x.host != nil {
		x.countPanic()
	}
	x.proxy.log.ErrorContext(x.r.Context(), "panic in request", "request_id", x.id, "type", fmt.Sprintf("%T", v),
		"stack", string(debug.Stack()))
}

// countPanic attributes a panic to the host's tenant.
func (x *exchange) countPanic() {
	x.proxy.counters.forTenant(x.host.Tenant).panics.Add(1)
	x.proxy.health.panics.Add(1)
	if f := x.proxy.options.OnPanic; f != nil {
		f(x.host)
	}
}

// abandon ends a request whose client has disconnected. Without it, net/http would send an empty 200.
func (x *exchange) abandon() { panic(http.ErrAbortHandler) }

// requestTarget returns the path and query as the client sent them.
func requestTarget(r *http.Request) string {
	if r.URL.IsAbs() {
		return r.URL.RequestURI()
	}
	return r.RequestURI
}
