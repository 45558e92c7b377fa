// Package sample parses a user-supplied HTTP request, either in wire format or as a curl command line. It does no I/O.
package sample

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// MaxBytes is the maximum size of a request in bytes.
const MaxBytes = 512 << 10

// Request is a user-supplied HTTP request.
type Request struct {
	// Method is the HTTP method.
	Method string `json:"method" maxLength:"64" example:"GET"`
	// Scheme is the URL scheme. The default is https.
	Scheme string `json:"scheme,omitempty" enum:",https,http" doc:"URL scheme; defaults to https"`
	// Proto is the HTTP version. The default is HTTP/1.1.
	Proto string `json:"proto,omitempty" enum:",HTTP/1.1,HTTP/2.0" doc:"HTTP version; defaults to HTTP/1.1"`
	// Host is the value of the Host header.
	Host string `json:"host" maxLength:"300" example:"shop.example.com"`
	// Instance is the application instance. The default is the instance of the host.
	Instance string `json:"instance,omitempty" maxLength:"63" doc:"application instance; defaults to that of the host"`
	// URI is the path and query.
	URI string `json:"uri" maxLength:"65536" doc:"path and query" example:"/?q=x"`
	// Header maps each header name to its values.
	Header http.Header `json:"header,omitempty"`
	// Body is the request body, base64-encoded.
	Body []byte `json:"body,omitempty" doc:"request body, base64-encoded"`
	// PreservePath is true if the origin receives the path with its dot segments. It is always true if the host enables
	// it.
	PreservePath bool `json:"preserve_path,omitempty" doc:"the origin receives the path with its dot segments; always true if the host sets it"`
}

// Validate checks r and fills in defaults.
func (r *Request) Validate() error {
	if r.Method == "" {
		r.Method = http.MethodGet
	}
	if r.Scheme == "" {
		r.Scheme = "https"
	}
	if r.Proto == "" {
		r.Proto = "HTTP/1.1"
	}
	if r.URI == "" {
		r.URI = "/"
	}
	switch {
	case r.Host == "":
		return fleet.Invalid("host", "the request has no host: add a Host header or specify the host")
	case len(r.Body) > MaxBytes:
		return fleet.NewError(fleet.ErrTooLarge, "body", "the body has %d bytes; the limit is %d", len(r.Body), MaxBytes)
	case !strings.HasPrefix(r.URI, "/") && r.URI != "*" ||
		strings.ContainsFunc(r.URI, func(c rune) bool { return c <= ' ' || c == 0x7f }):
		return fleet.Invalid("uri",
			"invalid path %.80q: it must start with '/' and contain no spaces or control characters", r.URI)
	}
	return nil
}

// Parse parses r into points like a node that inspects the first bodyLimit bytes of a body.
func (r Request) Parse(bodyLimit int) *request.Request { return r.ParseFrom(netip.Addr{}, bodyLimit) }

// ParseFrom is like Parse but sets the client address.
func (r Request) ParseFrom(client netip.Addr, bodyLimit int) *request.Request {
	in := request.Input{
		Method: r.Method, Scheme: r.Scheme, Proto: r.Proto, Host: r.Host, URI: r.URI, Header: r.Header, Body: r.Body,
		ClientIP: client, Instance: r.Instance,
	}
	in.PreservePath = r.PreservePath
	if in.Header == nil {
		in.Header = http.Header{}
	}
	if len(in.Body) > bodyLimit {
		in.Body, in.Truncated = in.Body[:bodyLimit], true
	}
	return request.Parse(in, request.Limits{})
}

// Raw parses a request in wire format. Lines may end with a bare newline. Without a Content-Length, the body extends to
// the end of b.
func Raw(b []byte) (Request, error) {
	if len(b) > MaxBytes {
		return Request{}, fleet.NewError(fleet.ErrTooLarge, "request", "the request has more than %d bytes", MaxBytes)
	}
	head, body := split(b)
	r, err := http.ReadRequest(bufio.NewReader(io.MultiReader(bytes.NewReader(head), strings.NewReader("\r\n\r\n"),
		bytes.NewReader(body))))
	if err != nil {
		if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
			err = errors.New("unexpected end of input")
		}
		return Request{}, fleet.Invalid("request",
			"invalid HTTP request: %v; expected a line such as GET /?q=x HTTP/1.1, then headers, an empty line and the body",
			err)
	}
	out := Request{Method: r.Method, Scheme: "https", Proto: "HTTP/1.1", Host: r.Host, URI: r.RequestURI, Header: r.Header}
	if r.ProtoMajor == 2 {
		out.Proto = "HTTP/2.0"
	}
	if r.URL.IsAbs() {
		out.Scheme, out.URI = r.URL.Scheme, r.URL.RequestURI()
	}
	switch {
	case len(r.TransferEncoding) > 0:
		if out.Body, err = io.ReadAll(r.Body); err != nil {
			return Request{}, fleet.Invalid("request", "invalid chunked body: %v", err)
		}
	case r.ContentLength >= 0 && r.Header.Get("Content-Length") != "":
		if int64(len(body)) < r.ContentLength {
			return Request{}, fleet.Invalid("request",
				"the body has %d bytes but Content-Length is %d: remove the header to use the rest of the file as the body",
				len(body), r.ContentLength)
		}
		out.Body = body[:r.ContentLength]
	default:
		out.Body = body
	}
	return out, nil
}

// split splits a request at its first empty line.
func split(b []byte) (head, body []byte) {
	for _, sep := range []string{"\r\n\r\n", "\n\n"} {
		if head, body, found := bytes.Cut(b, []byte(sep)); found && !bytes.Contains(head, []byte("\n\n")) {
			return head, body
		}
	}
	return bytes.TrimRight(b, "\r\n"), nil
}

// fromURL sets the scheme, host and URI from a URL.
func (r *Request) fromURL(text string) error {
	if !strings.Contains(text, "://") {
		text = "http://" + text // as curl does
	}
	u, err := url.Parse(text)
	blank := strings.ContainsFunc(text, func(c rune) bool { return c <= ' ' || c == 0x7f })
	if err != nil || blank || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return fleet.Invalid("url", "%.200q is not an absolute URL such as https://shop.example.com/?q=x", text)
	}
	r.Scheme, r.Host, r.URI = u.Scheme, u.Host, u.RequestURI()
	return nil
}

// setContentLength sets Content-Length for a non-empty body, as a client would.
func (r *Request) setContentLength() {
	if len(r.Body) > 0 && r.Header.Get("Content-Length") == "" {
		r.Header.Set("Content-Length", strconv.Itoa(len(r.Body)))
	}
}
