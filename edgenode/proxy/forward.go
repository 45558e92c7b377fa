package proxy

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet/request"
)

// bufferSize is the size of the buffers used to copy bodies.
const bufferSize = 32 << 10

// forward sends the request to an origin and its response to the client.
func (x *exchange) forward() {
	x.edgeLatency = time.Since(x.start) - time.Duration(x.waited.Load())
	x.filterUpgrade()
	pool := x.proxy.origins.pool(x.host)
	route := x.route(pool)
	if x.private = route != nil; x.private {
		defer route.release()
	}
	reverse := httputil.ReverseProxy{
		Rewrite: x.rewrite,
		Transport: roundTripper(func(r *http.Request) (*http.Response, error) {
			res, err := pool.roundTrip(r, x.client.Addr(), route, x.countOriginError)
			if err != nil || !x.inspectResponse {
				return res, err
			}
			return x.screenResponse(r.Context(), res)
		}),
		FlushInterval: -1,
		BufferPool:    x.proxy.buffers,
		ErrorHandler:  x.handleForwardError,
		ErrorLog:      slog.NewLogLogger(serverLog{x.proxy.metrics}, slog.LevelInfo),
	}
	reverse.ModifyResponse = func(res *http.Response) error {
		dropNotModifiedBody(res)
		if res.ContentLength == 0 {
			// Flushing would send the headers without END_STREAM. A gRPC client accepts a status in the headers only if
			// they end the stream ("Trailers-Only" in gRPC's PROTOCOL-HTTP2.md).
			reverse.FlushInterval = 0
		}
		return x.modifyResponse(res)
	}
	if x.grpc {
		defer x.endRejectedCall()
	}
	reverse.ServeHTTP(relayWriter{x.w, x.r, x.body}, x.r)
}

// endRejectedCall ends a gRPC call with a status if a message was rejected after the response had begun. ReverseProxy
// would reset the stream.
func (x *exchange) endRejectedCall() {
	err := x.body.err()
	if err == nil || x.r.Context().Err() != nil {
		return
	}
	switch v := recover(); {
	case v == nil:
	case v != http.ErrAbortHandler: //nolint:errorlint // net/http compares the panic value in the same way
		panic(v)
	default:
		if r := x.rejectionOf(err); r != nil {
			setGRPCStatus(x.w.Header(), http.TrailerPrefix, r.status, x.id)
		}
	}
}

// rewrite prepares the outbound request. httputil has already removed hop-by-hop headers and the client's forwarding
// headers.
func (x *exchange) rewrite(pr *httputil.ProxyRequest) {
	out := pr.Out
	x.setPath(out.URL)
	// Forward the query as it was inspected. httputil drops the parameters that url.ParseQuery rejects.
	out.URL.RawQuery = pr.In.URL.RawQuery
	// outboundBody fills in the values when the body ends.
	out.Trailer = pr.In.Trailer
	if len(out.Trailer) > 0 {
		out.TransferEncoding = []string{"chunked"} // on HTTP/1.1, only the chunked coding carries trailers
	}
	for name := range out.Header {
		if isEdgeHeader(name) {
			delete(out.Header, name)
		}
	}
	client := x.client.Addr().String()
	out.Header.Set("X-Forwarded-For", client)
	out.Header.Set("X-Forwarded-Host", pr.In.Host)
	out.Header.Set("X-Forwarded-Proto", x.scheme)
	out.Header.Set("Forwarded", forwardedHeader(x.client.Addr(), pr.In.Host, x.scheme))
	out.Header.Set("X-Request-Id", x.id)
	version := strconv.Itoa(pr.In.ProtoMajor)
	if pr.In.ProtoMajor == 1 {
		version += "." + strconv.Itoa(pr.In.ProtoMinor)
	}
	out.Header["Via"] = append(out.Header["Via"], version+" "+x.proxy.via)
	out.Header[loopHeader] = append(out.Header[loopHeader], x.proxy.loop)
	if x.inspectResponse {
		out.Header.Set("Accept-Encoding", inspectableEncoding(pr.In.Header))
	}
	x.setClientCertHeader(out.Header)
}

// isEdgeHeader reports whether only the edge may set the header. Underscores count as hyphens, because CGI-style
// servers map X-Forwarded-For and X_Forwarded_For to the same variable.
func isEdgeHeader(name string) bool {
	name = strings.ToLower(strings.ReplaceAll(name, "_", "-"))
	return strings.HasPrefix(name, "x-forwarded-") || name == "forwarded" || name == "x-real-ip" || name == "x-request-id" ||
		name == "client-cert" || name == "client-cert-chain"
}

// forwardedHeader returns the value of the Forwarded header (RFC 7239). The host is quoted because it may have a port.
// It is a valid hostname and needs no escaping.
func forwardedHeader(client netip.Addr, host, scheme string) string {
	node := client.String()
	if client.Is6() {
		node = `"[` + node + `]"`
	}
	return "for=" + node + `;host="` + host + `";proto=` + scheme
}

// modifyResponse adjusts the headers of an origin's response.
func (x *exchange) modifyResponse(res *http.Response) error {
	x.fromOrigin = true
	// Alt-Svc would let clients bypass the edge.
	res.Header.Del("Alt-Svc")
	for _, h := range x.headers {
		res.Header.Set(h[0], h[1])
	}
	res.Header.Set("X-Request-Id", x.id)
	return nil
}

func (x *exchange) countOriginError(reason string) {
	x.proxy.metrics.originErrors.Add(x.r.Context(), 1, byReason(reason))
}

// handleForwardError responds to a request that has no usable origin response.
func (x *exchange) handleForwardError(w http.ResponseWriter, _ *http.Request, err error) {
	_, withheld := errors.AsType[*rejection](err)
	switch bodyErr := x.body.err(); {
	case x.w.status != 0: // an upgrade failed after the connection was hijacked
	case withheld:
		x.reject(err)
	case bodyErr != nil:
		x.reject(bodyErr)
	case x.r.Context().Err() != nil:
		x.abandon()
	default:
		_, status := classifyOriginError(err)
		writePage(w, x.r, status, x.id)
	}
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// bufferPool recycles the buffers used to copy bodies.
type bufferPool struct{ pool sync.Pool }

func newBufferPool() *bufferPool {
	return &bufferPool{sync.Pool{New: func() any { return new([bufferSize]byte) }}}
}

// Get implements httputil.BufferPool.
func (p *bufferPool) Get() []byte { return p.pool.Get().(*[bufferSize]byte)[:] }

// Put implements httputil.BufferPool.
func (p *bufferPool) Put(b []byte) { p.pool.Put((*[bufferSize]byte)(b)) }

// setPath sets the path that the origin receives (ADR 30). By default, net/url would re-encode a path that contains an
// unexpected byte, and turn an encoded slash into a slash.
func (x *exchange) setPath(out *url.URL) {
	path, _, _ := strings.Cut(requestTarget(x.r), "?")
	if !strings.HasPrefix(path, "/") {
		return
	}
	if !x.host.Forwarding.PreservePath {
		l := request.Locate(path)
		out.Path, out.RawPath = l.Readings[0], l.Forward
		return
	}
	l := request.LocateLiteral(path)
	out.Path, out.RawPath = l.Readings[0], l.Forward
	// Opaque is sent byte for byte, so two kinds of path cannot use it. net/url would read a leading // as an
	// authority. An origin might cut the path at a # and so see a different path than the rules did.
	if !strings.HasPrefix(path, "//") && !strings.Contains(path, "#") {
		out.Opaque = path
	}
}

// relayWriter receives an origin's response from httputil.ReverseProxy. It prevents the changes that ReverseProxy and
// net/http would otherwise make to it.
type relayWriter struct {
	http.ResponseWriter
	request *http.Request
	// body is nil if the request has none.
	body *body
}

// Unwrap returns the underlying writer for http.ResponseController.
func (w relayWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// WriteHeader implements http.ResponseWriter.
func (w relayWriter) WriteHeader(status int) {
	h := w.Header()
	if status < http.StatusOK {
		w.writeInformational(status)
		return
	}
	if h["Content-Type"] == nil {
		h["Content-Type"] = nil // otherwise net/http sniffs the type, and may serve an uploaded file as HTML
	}
	trailers := listMembers(h, "Trailer")
	if len(trailers) > 0 && w.request.Proto == "HTTP/1.1" && w.request.Method != http.MethodHead {
		h.Del("Content-Length") // only the chunked coding carries trailers
	}
	w.ResponseWriter.WriteHeader(status)
	// net/http reads trailers from the same map, and would repeat a header of the same name among them.
	for _, name := range trailers {
		h.Del(name)
	}
}

// writeInformational forwards a 1xx response, which ReverseProxy does not filter.
func (w relayWriter) writeInformational(status int) {
	if !w.request.ProtoAtLeast(1, 1) {
		return // the client would take it for the final response (RFC 9110 section 15.2)
	}
	if w.body != nil && expectsContinue(w.request) && (status == http.StatusContinue ||
		w.body.received.Load() == 0 && !w.body.eof.Load()) {
		// net/http sends 100 Continue when the transport first reads the body. That write is not synchronized with
		// other informational responses, so they are dropped until it has happened.
		return
	}
	h := w.Header()
	for _, name := range append(listMembers(h, "Connection"), "Connection", "Keep-Alive", "Proxy-Connection",
		"Upgrade", "Alt-Svc") {
		h.Del(name)
	}
	w.ResponseWriter.WriteHeader(status)
}

// listMembers returns the members of a field whose value is a comma-separated list of tokens.
func listMembers(h http.Header, name string) []string {
	return strings.FieldsFunc(strings.Join(h[name], ","), func(r rune) bool { return r == ',' || r == ' ' || r == '\t' })
}

// dropNotModifiedBody removes the Content-Length of a 304 response, which describes the cached content (RFC 9110
// section 8.6). Go's HTTP/2 client, here and in front of the edge, would report the absent body as truncated.
func dropNotModifiedBody(res *http.Response) {
	if res.StatusCode == http.StatusNotModified {
		_ = res.Body.Close() // it is empty
		res.Body, res.ContentLength = http.NoBody, 0
		res.Header.Del("Content-Length")
	}
}
