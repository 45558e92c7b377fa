package proxy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxDiscardBytes is the largest unread remainder of an HTTP/1 body that is discarded to keep the connection open.
	// net/http uses the same limit.
	maxDiscardBytes = 256 << 10
	// discardWait limits how long the end of a response waits for the remainder of the request body.
	discardWait = 100 * time.Millisecond
)

var errBodyTooLarge = errors.New("request body over the limit")

// body reads a request body from the client. It limits the total size and the duration of each read, and records why
// reading failed, so that the origin is not blamed for it. It is safe for concurrent use.
type body struct {
	// request is the server's own request. The server fills in its trailers when the body ends.
	request *http.Request
	control *http.ResponseController
	limit   int64

	readMu   sync.Mutex
	received atomic.Int64
	started  atomic.Bool
	eof      atomic.Bool
	failed   atomic.Pointer[error]

	mu sync.Mutex
	// timeout limits one read. Zero means no limit.
	timeout time.Duration
	// deadline is the deadline of the read in progress or of the read that failed. Otherwise it is zero.
	deadline time.Time
	// finished is set when the handler returns. After that, a deadline would apply to the connection's next request.
	finished bool
}

// Read implements io.Reader.
func (b *body) Read(p []byte) (int, error) {
	b.readMu.Lock()
	defer b.readMu.Unlock()
	if b.eof.Load() {
		return 0, io.EOF
	}
	if err := b.err(); err != nil {
		return 0, err
	}
	if !b.setDeadline(true) {
		return 0, http.ErrBodyReadAfterClose
	}
	b.started.Store(true)
	n, err := b.request.Body.Read(p)
	if err == nil || errors.Is(err, io.EOF) {
		b.setDeadline(false)
	}
	if b.received.Add(int64(n)) > b.limit {
		n, err = 0, errBodyTooLarge
	}
	if errors.Is(err, io.EOF) {
		b.eof.Store(true)
	} else if err != nil {
		b.fail(err)
	}
	return n, err
}

// setDeadline starts or stops the timeout of one read. It reports false if the handler has returned.
func (b *body) setDeadline(reading bool) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.finished || b.timeout == 0 {
		return !b.finished
	}
	b.deadline = time.Time{}
	if reading {
		b.deadline = time.Now().Add(b.timeout)
	}
	_ = b.control.SetReadDeadline(b.deadline) // fails only on a closed connection, where the read fails too
	return true
}

// allowSilence removes the read timeout, including that of a read in progress.
func (b *body) allowSilence() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.finished && b.timeout != 0 {
		b.timeout, b.deadline = 0, time.Time{}
		_ = b.control.SetReadDeadline(time.Time{}) // as above
	}
}

// finish marks the handler as returned and sets the final read deadline. The deadline applies to a read in progress and
// to the server's own reads.
func (b *body) finish(deadline time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.finished = true
	if !b.eof.Load() {
		_ = b.control.SetReadDeadline(deadline) // as above
	}
}

// fail records why the body cannot be forwarded. Only the first error is kept.
func (b *body) fail(err error) { b.failed.CompareAndSwap(nil, &err) }

// err returns why the body cannot be forwarded, or nil. b may be nil.
func (b *body) err() error {
	if b == nil {
		return nil
	}
	var err error
	if f := b.failed.Load(); f != nil {
		err = *f
	}
	// On a timeout the HTTP/1 server cancels the request's context before the read returns.
	if (err == nil || errors.Is(err, context.Canceled)) && b.isOverdue() {
		return os.ErrDeadlineExceeded
	}
	return err
}

func (b *body) isOverdue() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return !b.deadline.IsZero() && !time.Now().Before(b.deadline)
}

// trailer returns the request's trailers if the body has ended, and nil otherwise.
func (b *body) trailer() http.Header {
	if !b.eof.Load() {
		return nil
	}
	return b.request.Trailer
}

// hasLongRemainder reports whether more than maxDiscardBytes may still arrive.
func (b *body) hasLongRemainder() bool {
	length := b.request.ContentLength
	return !b.eof.Load() && (length < 0 || length-b.received.Load() > maxDiscardBytes)
}

// outboundBody is the request body as the transport reads it.
type outboundBody struct {
	source io.Reader
	body   *body
	// trailer belongs to the outbound request. The server's map is not shared, because the server writes it while the
	// transport may be reading it.
	trailer http.Header
	// onFirstRead, if set, is called before the first read.
	onFirstRead func()
}

// Read implements io.Reader.
func (b *outboundBody) Read(p []byte) (int, error) {
	if f := b.onFirstRead; f != nil {
		b.onFirstRead = nil
		f()
	}
	n, err := b.source.Read(p)
	if errors.Is(err, io.EOF) {
		for name, values := range b.body.trailer() {
			if !isEdgeHeader(name) {
				b.trailer[name] = values
			}
		}
	}
	return n, err
}

// Close implements io.Closer. The body is released in exchange.finishBody.
func (*outboundBody) Close() error { return nil }

func (x *exchange) maxBodyBytes() int64 {
	return cmp.Or(x.host.Forwarding.MaxBodyBytes, x.proxy.limits.BodyBytes)
}

// openBody prepares the request body for inspection and forwarding. If a request is rejected before this call, net/http
// handles its unread body.
func (x *exchange) openBody() {
	if seconds := x.host.Forwarding.IdleSeconds; seconds > 0 {
		x.w.progress = time.Duration(seconds) * time.Second
	}
	r := x.r
	x.r = r.WithContext(r.Context()) // a shallow copy: the server keeps using its own request
	if r.ContentLength == 0 {
		return
	}
	x.body = &body{request: r, control: x.w.control, limit: x.maxBodyBytes()}
	if !x.grpc { // a gRPC call has its own deadline, and HTTP/2 pings detect a dead client
		x.body.timeout = x.w.progress
	}
	// Without full duplex, the HTTP/1 server discards the remainder of the body when the response begins (RFC 9110
	// section 7.5).
	_ = x.w.control.EnableFullDuplex() // supported by both of net/http's servers
	x.outbound = &outboundBody{source: x.body, body: x.body, trailer: http.Header{}}
	for name := range r.Trailer {
		if !isEdgeHeader(name) {
			x.outbound.trailer[name] = nil
		}
	}
	x.r.Body, x.r.Trailer = x.outbound, x.outbound.trailer
}

// finishBody releases the request body when the handler returns. responded is false if the response was aborted or the
// connection was hijacked.
func (x *exchange) finishBody(responded bool) {
	b := x.body
	if b == nil {
		if x.r.ContentLength != 0 { // the server discards the body
			_ = x.w.control.SetReadDeadline(time.Now().Add(x.w.progress))
		}
		return
	}
	unrequested := expectsContinue(x.r) && !b.started.Load()
	x.scanner.detach()
	if responded && !unrequested && !b.eof.Load() && b.err() == nil {
		x.awaitRemainder()
	}
	b.finish(time.Now())
	if x.r.ProtoMajor == 1 && !b.eof.Load() {
		closeAfterResponse(x.w.ResponseWriter)
	}
}

// awaitRemainder reads the remainder of a body after an early response, so that monitoring can inspect it. On HTTP/1
// the remainder must also be consumed before the handler returns, or net/http cannot reuse a full-duplex connection.
func (x *exchange) awaitRemainder() {
	b, header := x.body, x.w.Header()
	discard := x.r.ProtoMajor == 1 && header.Get("Connection") != "close"
	if !discard && !x.scanner.needsRemainder() {
		return
	}
	limit := discardWait
	if discard && header.Get("Content-Length") != "" && x.w.FlushError() == nil {
		limit = x.w.progress // the client has the whole response, so waiting delays nothing
	}
	done := make(chan struct{})
	go func() { // ends at the latest when body.finish interrupts the read
		defer close(done)
		x.scanner.wait()
		if discard {
			_, _ = io.CopyN(io.Discard, b, maxDiscardBytes+1)
		}
	}()
	timeout := time.NewTimer(limit)
	defer timeout.Stop()
	select {
	case <-done:
	case <-timeout.C:
	}
}

// closeAfterResponse makes the HTTP/1 server close the connection gracefully, even if the response headers were sent.
// Exceeding a MaxBytesReader is the only way that net/http offers for this.
func closeAfterResponse(w http.ResponseWriter) {
	_, _ = http.MaxBytesReader(w, io.NopCloser(strings.NewReader("x")), 0).Read(make([]byte, 1))
}

func expectsContinue(r *http.Request) bool { return r.Header.Get("Expect") != "" }
