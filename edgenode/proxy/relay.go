package proxy

import (
	"net/http"
	"strings"
)

// relayWriter receives an origin's response from httputil.ReverseProxy. It prevents the changes that ReverseProxy and
// net/http would otherwise make to it.
type relayWriter struct {
	http.ResponseWriter
	request *http.Request
	// body is nil if the request has none.
	body *body
}

// Unwrap is for http.ResponseController.
func (w relayWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// WriteHeader implements http.ResponseWriter.
func (w relayWriter) WriteHeader(status int) {
	h := w.Header()
	if status < http.StatusOK {
		w.writeInformational(status)
		return
	}
	if h["Content-Type"] == nil {
		h["Content-Type"] = nil // otherwise net/http guesses one, and may turn an upload into a page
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
	if w.body != nil && expectsContinue(w.request) && (status == http.StatusContinue || w.body.received.Load() == 0 && !w.body.eof.Load()) {
		// net/http sends 100 Continue when the transport first reads the body. That write is not synchronized with
		// other informational responses, so they are dropped until it has happened.
		return
	}
	h := w.Header()
	for _, name := range append(listMembers(h, "Connection"), "Connection", "Keep-Alive", "Proxy-Connection", "Upgrade", "Alt-Svc") {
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
