package proxy_test

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/textproto"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// This file has the client and the origin of the differential test. Both play a scenario and record what they receive.

// message is a request or response to send.
type message struct {
	header http.Header
	body   string
	// stream omits Content-Length.
	stream  bool
	trailer http.Header
	// undeclared omits the Trailer header.
	undeclared bool
}

// received is a request or response as it arrived.
type received struct {
	Header  http.Header
	Body    string
	Trailer http.Header
	// Cut reports that the body ended with an error.
	Cut bool
}

type interim struct {
	Status int
	Header http.Header
}

// observation is what both ends saw of one exchange.
type observation struct {
	Method, Target, Host string
	Request              received
	Interim              []interim
	Status               int
	Response             received
}

// progress counts the body bytes that one end has received.
type progress struct {
	n       atomic.Int64
	changed chan struct{}
}

func newProgress() *progress { return &progress{changed: make(chan struct{}, 1)} }

// Write implements io.Writer.
func (p *progress) Write(b []byte) (int, error) {
	p.n.Add(int64(len(b)))
	select {
	case p.changed <- struct{}{}:
	default:
	}
	return len(b), nil
}

func (p *progress) wait(ctx context.Context, n int) error {
	for p.n.Load() < int64(n) {
		select {
		case <-p.changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// play is one run of a scenario.
type play struct {
	scenario
	id string
	// direct reports that the edge is not involved.
	direct bool
	// slow sends each body in pieces, each only after the peer has received the previous piece. A proxy that buffers
	// therefore never finishes.
	slow               bool
	atOrigin, atClient *progress
	// headersRead is closed when the client has the final response's headers.
	headersRead chan struct{}
	// served is closed when the origin's handler has returned.
	served   chan struct{}
	requests atomic.Int32
	seen     observation
}

// sendBody writes body to w, in pieces if p is slow.
func (p *play) sendBody(ctx context.Context, w io.Writer, body string, peer *progress) error {
	size := len(body)
	if p.slow {
		size = len(body)/3 + 1
	}
	for sent := 0; sent < len(body); sent += size {
		if err := peer.wait(ctx, sent); err != nil {
			return err
		}
		if _, err := io.WriteString(w, body[sent:min(len(body), sent+size)]); err != nil {
			return err
		}
	}
	return nil
}

// sendRequestBody paces an echoed body by its echo, and any other by the origin's reads.
func (p *play) sendRequestBody(ctx context.Context, w io.Writer) error {
	if p.echo {
		return p.sendBody(ctx, w, p.request.body, p.atClient)
	}
	return p.sendBody(ctx, w, p.request.body, p.atOrigin)
}

// readBody copies body to w and returns it, or its digest if it is long.
func readBody(body io.Reader, w io.Writer) (text string, cut bool) {
	b, err := io.ReadAll(io.TeeReader(body, w))
	if len(b) > 200 {
		return fmt.Sprintf("%d bytes, SHA-256 %x", len(b), sha256.Sum256(b)), err != nil
	}
	return string(b), err != nil
}

// withValues returns the trailers that were sent, not those that were only declared.
func withValues(trailer http.Header) http.Header {
	trailer = trailer.Clone()
	maps.DeleteFunc(trailer, func(_ string, values []string) bool { return len(values) == 0 })
	return trailer
}

func (m message) declaration() string {
	if m.undeclared {
		return ""
	}
	return strings.Join(slices.Sorted(maps.Keys(m.trailer)), ", ")
}

type flushingWriter struct{ http.ResponseWriter }

// Write implements io.Writer.
func (w flushingWriter) Write(b []byte) (int, error) {
	n, err := w.ResponseWriter.Write(b)
	return n, errors.Join(err, http.NewResponseController(w.ResponseWriter).Flush())
}

// playHeader identifies the play of a request to the origin.
const playHeader = "Play"

// scriptedOrigin serves the plays that are stored in it by ID.
type scriptedOrigin struct{ plays sync.Map }

// ServeHTTP implements http.Handler.
func (o *scriptedOrigin) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	v, ok := o.plays.Load(r.Header.Get(playHeader))
	if !ok {
		w.WriteHeader(http.StatusNoContent) // the request that checks a connection after a play
		return
	}
	p := v.(*play)
	if p.requests.Add(1) > 1 {
		return
	}
	defer close(p.served)
	p.seen.Method, p.seen.Target, p.seen.Host = r.Method, r.RequestURI, r.Host
	p.seen.Request.Header = r.Header.Clone()
	p.seen.Request.Header.Del(playHeader)
	control := http.NewResponseController(w)
	readRequest := func(w io.Writer) {
		p.seen.Request.Body, p.seen.Request.Cut = readBody(r.Body, w)
		p.seen.Request.Trailer = withValues(r.Trailer)
	}
	switch {
	case p.echo:
		_ = control.EnableFullDuplex()
		p.writeHeader(w)
		_ = control.Flush()
		readRequest(flushingWriter{w})
	case p.early:
		w.Header().Set("Connection", "close")
		p.writeHeader(w)
		_, _ = io.WriteString(flushingWriter{w}, p.response.body)
	case p.raw != "":
		readRequest(p.atOrigin)
		if conn, _, err := control.Hijack(); err == nil {
			_, _ = io.WriteString(conn, p.raw)
			_ = conn.Close()
		}
		return
	default:
		readRequest(p.atOrigin)
		p.writeHeader(w)
		p.writeBody(w, r)
	}
	for name, values := range withValues(p.response.trailer) {
		delete(w.Header(), name)
		w.Header()[http.TrailerPrefix+name] = values
	}
}

func (p *play) writeHeader(w http.ResponseWriter) {
	h := w.Header()
	for _, i := range p.interim {
		maps.Copy(h, i.Header)
		w.WriteHeader(i.Status)
		clear(h)
	}
	h["Date"], h["Content-Type"] = nil, nil // net/http would add them
	if !p.response.stream {
		h.Set("Content-Length", strconv.Itoa(len(p.response.body)))
	}
	maps.Copy(h, p.response.header)
	if names := p.response.declaration(); names != "" {
		h.Set("Trailer", names)
	}
	w.WriteHeader(cmp.Or(p.status, http.StatusOK))
}

func (p *play) writeBody(w http.ResponseWriter, r *http.Request) {
	if p.response.stream {
		_ = http.NewResponseController(w).Flush()
	}
	if p.slow && p.response.body != "" {
		_ = http.NewResponseController(w).Flush()
		select {
		case <-p.headersRead:
		case <-r.Context().Done():
		}
	}
	_ = p.sendBody(r.Context(), flushingWriter{w}, p.response.body, p.atClient)
	if p.cut {
		_ = p.atClient.wait(r.Context(), len(p.response.body))
		panic(http.ErrAbortHandler)
	}
}

func (p *play) requestHeader() http.Header {
	h := http.Header{playHeader: {p.id}}
	maps.Copy(h, p.request.header)
	return h
}

func (p *play) readResponse(res *http.Response) {
	close(p.headersRead)
	p.seen.Status, p.seen.Response.Header = res.StatusCode, res.Header
	p.seen.Response.Body, p.seen.Response.Cut = readBody(res.Body, p.atClient)
	p.seen.Response.Trailer = withValues(res.Trailer)
}

func clientTLS() *tls.Config {
	return &tls.Config{ServerName: hostName, RootCAs: testCA().pool(), CurvePreferences: []tls.CurveID{tls.X25519}} // the fastest
}

// overHTTP1 plays the client on a new connection. It writes the request itself, because net/http would normalize it.
func (p *play) overHTTP1(ctx context.Context, addr string) error {
	conn, err := (&tls.Dialer{Config: clientTLS()}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	var writer sync.WaitGroup
	defer writer.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.(*tls.Conn).NetConn().Close() })
	continued := make(chan struct{})
	proceed := sync.OnceFunc(func() { close(continued) })
	if p.request.header.Get("Expect") == "" {
		proceed()
	}
	writer.Go(func() { p.writeHTTP1(ctx, conn, continued) })

	r := bufio.NewReader(conn)
	for {
		res, err := http.ReadResponse(r, &http.Request{Method: p.method}) //nolint:bodyclose // the connection is closed
		if err != nil {
			return err
		}
		if res.StatusCode < http.StatusOK {
			p.seen.Interim = append(p.seen.Interim, interim{res.StatusCode, res.Header})
			proceed()
			continue
		}
		p.readResponse(res)
		if res.Close || p.early || p.seen.Response.Cut || p.raw != "" && p.direct {
			return nil
		}
		writer.Wait()
		return checkReusable(conn, r)
	}
}

// checkReusable fails if a response left bytes on the connection, or if the connection was closed without notice.
func checkReusable(conn net.Conn, r *bufio.Reader) error {
	_, _ = fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", hostName)
	res, err := http.ReadResponse(r, nil)
	if err != nil {
		return fmt.Errorf("next request on the connection: %w", err)
	}
	if res.StatusCode != http.StatusNoContent {
		return fmt.Errorf("next request on the connection: status %d, want 204", res.StatusCode)
	}
	return res.Body.Close()
}

// writeHTTP1 ignores errors: the reader reports them, unless the response came early.
func (p *play) writeHTTP1(ctx context.Context, conn net.Conn, continued <-chan struct{}) {
	m, h := p.request, p.requestHeader()
	chunked := m.stream || m.trailer != nil
	if chunked {
		h.Set("Transfer-Encoding", "chunked")
	} else if m.body != "" {
		h.Set("Content-Length", strconv.Itoa(len(m.body)))
	}
	if names := m.declaration(); names != "" {
		h.Set("Trailer", names)
	}
	var head strings.Builder
	fmt.Fprintf(&head, "%s %s %s\r\nHost: %s\r\n", p.method, p.target, cmp.Or(p.proto, "HTTP/1.1"), p.host)
	_ = h.Write(&head)
	_, _ = io.WriteString(conn, head.String()+"\r\n")
	select {
	case <-continued:
	case <-ctx.Done():
		return
	}
	if !chunked {
		_ = p.sendRequestBody(ctx, conn)
		return
	}
	w := httputil.NewChunkedWriter(conn)
	if p.sendRequestBody(ctx, w) == nil {
		_ = w.Close()
		_ = m.trailer.Write(conn)
		_, _ = io.WriteString(conn, "\r\n")
	}
}

// overHTTP2 plays the client with t.
func (p *play) overHTTP2(ctx context.Context, t *http.Transport, addr string) error {
	var writer sync.WaitGroup
	defer writer.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ctx = httptrace.WithClientTrace(ctx,
		&httptrace.ClientTrace{Got1xxResponse: func(status int, h textproto.MIMEHeader) error {
			p.seen.Interim = append(p.seen.Interim, interim{status, http.Header(h)})
			return nil
		}})
	u, err := url.ParseRequestURI(p.target)
	if err != nil {
		return err
	}
	u.Scheme, u.Host = "https", addr
	m := p.request
	req := &http.Request{Method: p.method, URL: u, Host: p.host, Header: p.requestHeader(), Trailer: m.trailer}
	if req.Header["User-Agent"] == nil {
		req.Header["User-Agent"] = nil // net/http would add one
	}
	if m.body != "" || m.stream {
		r, w := io.Pipe()
		context.AfterFunc(ctx, func() { _ = r.Close() })
		writer.Go(func() { _ = w.CloseWithError(p.sendRequestBody(ctx, w)) })
		req.Body, req.ContentLength = r, int64(len(m.body))
		if m.stream {
			req.ContentLength = -1
		}
	}
	res, err := t.RoundTrip(req.WithContext(ctx))
	if err != nil {
		return err
	}
	p.readResponse(res)
	cancel()
	_ = res.Body.Close()
	return nil
}

func newHTTP2Transport() *http.Transport {
	protocols := &http.Protocols{}
	protocols.SetHTTP2(true)
	return &http.Transport{
		TLSClientConfig: clientTLS(), Protocols: protocols, DisableCompression: true, ExpectContinueTimeout: time.Minute,
	}
}
