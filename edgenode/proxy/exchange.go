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
	// scheme is the client's: https, or http on the plain listener.
	scheme string
	grpc   bool

	// host is nil until the request is routed. name is the name that the client used, which differs for a wildcard.
	host *state.Host
	name fleet.HostName
	// header is the request header as it was received. Forwarding edits r.Header.
	header http.Header
	// body, outbound and scanner are nil if the request has no body. scanner is also nil if it is not inspected.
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
	// took is the remaining time until the request was forwarded, and 0 if it was not.
	took time.Duration
	// fromOrigin reports that an origin responded, and private that it did so on a connection of this client alone.
	fromOrigin, private bool
}

// handler makes an http.Handler of serve: it numbers, limits, counts and fences requests.
func (p *Proxy) handler(serve func(*exchange)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := p.newExchange(w, r)
		defer x.end() //nolint:contextcheck // the exchange carries its request and so its context
		if p.active.Add(1) > int64(p.limits.Concurrent) {
			x.refuse("overload", http.StatusServiceUnavailable) //nolint:contextcheck // as above
			return
		}
		serve(x)
	})
}

func (p *Proxy) newExchange(w http.ResponseWriter, r *http.Request) *exchange {
	x := &exchange{proxy: p, id: newRequestID(), start: time.Now(), snapshot: p.snapshot(), r: r, scheme: "http", grpc: isGRPC(r)}
	if r.TLS != nil {
		x.scheme = "https"
	}
	if a, err := netip.ParseAddrPort(r.RemoteAddr); err == nil {
		x.client = p.clientOf(a, r.Header)
	}
	control := http.NewResponseController(w)
	x.w = &recorder{ResponseWriter: w, control: control, progress: p.limits.ProgressTimeout, sockets: &p.sockets, begin: x.begin}
	x.w.unlimit() // the server's own write timeout must not end a stream
	return x
}

// newRequestID returns 128 random bits in hex.
func newRequestID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails: it ends the process instead
	return hex.EncodeToString(b[:])
}

// begin is called right before the final status is sent.
func (x *exchange) begin(status int) {
	if x.proxy.draining.Load() && status != http.StatusSwitchingProtocols {
		// On HTTP/1 the last answer of the connection; on HTTP/2 net/http makes it a GOAWAY.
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
		x.w.Header().Set("Connection", "close") // tells the client to stop sending (RFC 9112 section 9.5)
	}
}

// end runs when the handler returns or panics. A panic costs this request alone.
func (x *exchange) end() {
	var abort bool
	if v := recover(); v != nil {
		abort = x.recovered(v)
	}
	status := x.w.status
	if abort || status == 0 {
		status = statusClientGone
	}
	x.report(status)
	whole := time.Since(x.start)
	x.finishBody(!abort && status != http.StatusSwitchingProtocols)
	x.w.limit() // for what the server still has to flush
	p := x.proxy
	if x.host != nil && status >= http.StatusInternalServerError {
		p.counters.of(x.host.Tenant).errors.Add(1)
	}
	p.metrics.request(x.r.Context(), status, whole.Seconds())
	p.vitals.answered(status, cmp.Or(x.took, whole-time.Duration(x.waited.Load())), x.took > 0, x.fromOrigin)
	x.leave()
	p.active.Add(-1)
	if abort {
		panic(http.ErrAbortHandler)
	}
}

// recovered answers 500 if nothing was answered yet, and reports whether the connection has to be cut instead. The
// panic's value may hold request data and is not logged.
func (x *exchange) recovered(v any) (abort bool) {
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
		x.panicked()
	}
	x.proxy.log.ErrorContext(x.r.Context(), "panic in request", "request_id", x.id, "type", fmt.Sprintf("%T", v), "stack", string(debug.Stack()))
}

// panicked tells that something of the host's tenant is at fault.
func (x *exchange) panicked() {
	x.proxy.counters.of(x.host.Tenant).panics.Add(1)
	x.proxy.vitals.panics.Add(1)
	if f := x.proxy.options.OnPanic; f != nil {
		f(x.host)
	}
}

// abandon ends a request whose client went away. Without it, net/http would send an empty 200.
func (x *exchange) abandon() { panic(http.ErrAbortHandler) }

// target is the path and query as the client wrote them; the origin gets the same.
func target(r *http.Request) string {
	if r.URL.IsAbs() {
		return r.URL.RequestURI()
	}
	return r.RequestURI
}
