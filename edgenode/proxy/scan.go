package proxy

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/admission"
)

// A body that has not ended is inspected again whenever new bytes have waited for a delay. Each inspection covers all
// bytes so far, so that a pause cannot split an attack.
const (
	// streamDelay applies if the request is held and its length is unknown. It is short, because the client may be
	// waiting for a response.
	streamDelay = 25 * time.Millisecond
	// uploadDelay applies where the length is declared, or where the request is not held.
	uploadDelay = time.Second
	// delayPerByte is added for each buffered byte. It keeps repeated inspections at a fraction of one CPU.
	delayPerByte = 10 * time.Microsecond
	// minBuffer is the initial capacity of the buffer. It doubles as bytes arrive, so a declared length reserves nothing.
	minBuffer = 4 << 10
)

// errPaused is returned by scanner.fill when its timer fires first.
var errPaused = errors.New("no body bytes arrived in time")

// scanner cuts a request body into segments for an inspection and passes it on to the transport through a pipe.
//
// If the inspection is enforced, a byte enters the pipe after its segment has passed. Otherwise it enters the pipe at
// once, and the segment is queued. When nothing is left to inspect, the transport reads from the client directly.
type scanner struct {
	inspection *inspection
	body       *body
	reader     *io.PipeReader
	writer     *io.PipeWriter
	// release closes released, after which the request may be sent to the origin.
	release  func()
	released chan struct{}
	// request closes requested, after which the body may be read.
	request   func()
	requested chan struct{}
	done      chan struct{}
	// submitted reports that a segment with body bytes was produced.
	submitted atomic.Bool

	// buf holds the prefix of the body or the current gRPC message. Its capacity is reserved on the ticket.
	buf []byte
	// sent is the number of bytes of buf that were written to the pipe.
	sent int
	// pending is the read in progress into the spare capacity of buf.
	pending chan chunk
}

// startScanner takes over the request body. It owns n from then on.
func (x *exchange) startScanner(ctx context.Context, n *inspection) *scanner {
	s := &scanner{
		inspection: n, body: x.body, released: make(chan struct{}), requested: make(chan struct{}), done: make(chan struct{}),
	}
	s.reader, s.writer = io.Pipe()
	s.release = sync.OnceFunc(func() { close(s.released) })
	s.request = sync.OnceFunc(func() { close(s.requested) })
	x.outbound.source, x.outbound.onFirstRead = io.MultiReader(s.reader, x.body), s.request
	// The first read sends 100 Continue. Unless the request is held, wait for the transport to read, so that the origin
	// decides whether the client sends the body.
	deferred := !n.enforced && expectsContinue(x.r)
	go func() {
		defer close(s.done)
		defer n.release()
		defer s.release()
		if deferred {
			<-s.requested
		}
		err := s.run(ctx)
		if err != nil {
			s.body.fail(err)
		}
		_ = s.writer.CloseWithError(err) // never fails
	}()
	return s
}

func (s *scanner) run(ctx context.Context) (err error) {
	n := s.inspection
	defer n.x.recoverTo(&err)
	if n.x.grpc {
		err = s.scanMessages(ctx)
	} else {
		err = s.scanPrefix(ctx)
	}
	if !errors.Is(err, admission.ErrOverloaded) {
		return err
	}
	// No memory is available for the remainder. The fail policy decides whether it passes.
	if err := n.shed(ctx, err); err != nil {
		return err
	}
	s.forward()
	if s.pending != nil {
		c := <-s.pending
		s.buf, s.sent = c.data, 0
		s.forward()
	}
	return s.body.err()
}

// detach notifies the scanner that the transport no longer reads. s may be nil.
func (s *scanner) detach() {
	if s != nil {
		_ = s.reader.Close() // never fails
		s.request()
	}
}

// wait returns when the scanner has ended. s may be nil.
func (s *scanner) wait() {
	if s != nil {
		<-s.done
	}
}

// needsRemainder reports whether monitoring would miss the body if reading stopped now. s may be nil.
func (s *scanner) needsRemainder() bool {
	return s != nil && !s.inspection.enforced && !s.submitted.Load()
}

// scanPrefix inspects the first Limits.InspectBytes of the body.
func (s *scanner) scanPrefix(ctx context.Context) error {
	n := s.inspection
	limit, length := n.x.proxy.limits.InspectBytes, s.body.request.ContentLength
	// Read one extra byte to distinguish a body of exactly the limit from a longer body. It also lets the read of a
	// shorter body reach EOF.
	size := limit + 1
	if length >= 0 {
		size = int(min(length+1, int64(size)))
	}
	timer := time.NewTimer(s.delay())
	defer timer.Stop()
	for armed, stalled := true, false; ; {
		err := s.fill(ctx, size, timer.C)
		switch {
		case errors.Is(err, errPaused):
			armed = false
			if err := s.submit(ctx, segment{body: s.buf, open: true, stalled: stalled}); errors.Is(err, errIncomplete) {
				// If the length is declared, the rest of the body will follow. Otherwise the client may be waiting for
				// a response, so inspect the body once more if it stays paused.
				if stalled = !stalled && length < 0; stalled {
					timer.Reset(uploadDelay)
				}
			} else if err != nil {
				return err
			}
		case errors.Is(err, io.EOF), len(s.buf) > limit:
			return s.submit(ctx, segment{
				body: s.buf[:min(len(s.buf), limit)], truncated: len(s.buf) > limit, trailer: s.trailer(err),
			})
		case err != nil:
			return s.abort(ctx, err)
		case !armed || length >= 0: // an upload of declared length is inspected early only if it stalls
			armed, stalled = true, false
			timer.Reset(s.delay())
		}
	}
}

func (s *scanner) trailer(readErr error) http.Header {
	if !errors.Is(readErr, io.EOF) {
		return nil
	}
	return s.body.trailer()
}

func (s *scanner) delay() time.Duration {
	delay := uploadDelay
	if s.inspection.enforced && s.body.request.ContentLength < 0 {
		delay = streamDelay
	}
	return delay + time.Duration(len(s.buf))*delayPerByte
}

// abort handles a failed read. Bytes that were forwarded without being held are still inspected.
func (s *scanner) abort(ctx context.Context, err error) error {
	if !s.inspection.enforced && !errors.Is(err, admission.ErrOverloaded) {
		_ = s.submit(ctx, segment{body: s.buf, truncated: true}) // only an enforced inspection fails
	}
	return err
}

// fill reads once, extending buf to at most size bytes. After errPaused the read continues, and the next call waits
// for the same read.
func (s *scanner) fill(ctx context.Context, size int, pause <-chan time.Time) error {
	n := s.inspection
	if s.pending == nil {
		if err := s.grow(size); err != nil {
			return err
		}
		spare, pending := s.buf[len(s.buf):min(cap(s.buf), size)], make(chan chunk, 1)
		s.pending = pending
		go func() { // ends at the latest when body.finish interrupts the read
			count, err := s.body.Read(spare)
			pending <- chunk{spare[:count], err}
		}()
	}
	start := time.Now()
	defer func() { n.x.addWait(time.Since(start), n.enforced) }()
	select {
	case c := <-s.pending:
		s.buf, s.pending = s.buf[:len(s.buf)+len(c.data)], nil
		if !n.enforced {
			s.forward()
		}
		return c.err
	case <-pause:
		return errPaused
	case <-n.ticket.Evicted():
		return n.ticket.Err()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// grow makes room in a full buffer, reserving the memory first.
func (s *scanner) grow(size int) error {
	if len(s.buf) < cap(s.buf) {
		return nil
	}
	capacity := min(size, max(minBuffer, 2*cap(s.buf)))
	if err := s.inspection.ticket.Reserve(capacity - cap(s.buf)); err != nil {
		return err
	}
	s.buf = append(make([]byte, 0, capacity), s.buf...)
	return nil
}

// submit passes a segment to the inspection. If the inspection is enforced and the segment passes, submit forwards the
// buffer. Unless the segment is open, the inspection takes ownership of the buffer.
func (s *scanner) submit(ctx context.Context, seg segment) error {
	n := s.inspection
	if !seg.open {
		seg.reserved = cap(s.buf)
		s.submitted.Store(true)
	}
	if n.enforced {
		if err := n.inspect(ctx, seg); err != nil {
			return err
		}
		s.forward()
		n.ticket.Release(seg.reserved)
	} else {
		n.enqueue(ctx, seg)
	}
	if !seg.open {
		s.buf, s.sent = nil, 0
	}
	return nil
}

// forward writes the unsent part of the buffer to the transport. A closed pipe is not an error: the exchange has ended.
func (s *scanner) forward() {
	s.release()
	if s.sent < len(s.buf) {
		_, _ = s.writer.Write(s.buf[s.sent:])
		s.sent = len(s.buf)
	}
}
