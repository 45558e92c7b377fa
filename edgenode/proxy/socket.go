package proxy

import (
	"encoding/binary"
	"io"
	"net"
	"sync"
	"time"
)

// goingAway is a WebSocket close frame with status 1001 (RFC 6455 sections 5.5.1 and 7.4.1).
var goingAway = []byte{0x88, 0x02, 0x03, 0xe9}

// goAwayTimeout limits the time to send goingAway.
const goAwayTimeout = time.Second

// sockets tracks upgraded connections for draining, because net/http does not track hijacked connections.
type sockets struct {
	mu     sync.Mutex
	open   map[*socket]struct{}
	closed bool
}

func (s *sockets) add(c *socket) *socket {
	c.owner = s
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed { // already drained; the first read or write fails
		c.closed = true
		_ = c.Conn.Close()
		return c
	}
	if s.open == nil {
		s.open = map[*socket]struct{}{}
	}
	s.open[c] = struct{}{}
	return c
}

func (s *sockets) remove(c *socket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, c)
}

// goAway closes all connections. WebSocket clients that are at a frame boundary receive a close frame first.
func (s *sockets) goAway() {
	s.mu.Lock()
	s.closed = true
	open := make([]*socket, 0, len(s.open))
	for c := range s.open {
		open = append(open, c)
	}
	s.mu.Unlock()
	var wg sync.WaitGroup
	for _, c := range open {
		wg.Go(c.goAway)
	}
	wg.Wait()
}

// socket is the client's side of an upgraded connection.
type socket struct {
	net.Conn
	progress time.Duration
	owner    *sockets
	reader   io.Reader
	// webSocket reports that the connection carries WebSocket frames. Other protocols are closed without a close frame.
	webSocket bool

	mu     sync.Mutex
	frames frameTracker
	closed bool
}

// Read reads from the client.
func (c *socket) Read(b []byte) (int, error) { return c.reader.Read(b) }

// Write forwards the origin's bytes to the client.
func (c *socket) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return 0, net.ErrClosed
	}
	if err := c.SetWriteDeadline(time.Now().Add(c.progress)); err != nil {
		return 0, err
	}
	n, err := c.Conn.Write(b)
	c.frames.advance(b[:n])
	return n, err
}

// Close implements net.Conn.
func (c *socket) Close() error {
	c.owner.remove(c)
	return c.Conn.Close()
}

func (c *socket) goAway() {
	// A blocked write holds the lock until this deadline.
	_ = c.SetWriteDeadline(time.Now().Add(goAwayTimeout))
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.webSocket && c.frames.atBoundary() && !c.closed {
		_, _ = c.Conn.Write(goingAway) // best effort: the connection ends either way
	}
	c.closed = true
	_ = c.Close()
}

// frameTracker follows a stream of WebSocket frames (RFC 6455 section 5.2) to find the frame boundaries.
type frameTracker struct {
	header    [14]byte
	headerLen int
	// payload is the number of bytes that remain of the current frame's payload.
	payload uint64
	// closed reports that a close frame has started. No frame may follow it.
	closed bool
}

func (f *frameTracker) atBoundary() bool { return f.headerLen == 0 && f.payload == 0 && !f.closed }

func (f *frameTracker) advance(b []byte) {
	for len(b) > 0 {
		if f.payload > 0 {
			n := min(f.payload, uint64(len(b)))
			f.payload -= n
			b = b[n:]
			continue
		}
		f.header[f.headerLen] = b[0]
		f.headerLen++
		b = b[1:]
		if f.headerLen >= 2 && f.headerLen == f.headerSize() {
			f.closed = f.closed || f.header[0]&0x0f == 0x8
			f.payload = f.payloadSize()
			f.headerLen = 0
		}
	}
}

// headerSize returns the size of the current frame header. It needs the first two bytes.
func (f *frameTracker) headerSize() int {
	n := 2
	switch f.header[1] & 0x7f {
	case 126:
		n += 2
	case 127:
		n += 8
	}
	if f.header[1]&0x80 != 0 {
		n += 4 // masking key
	}
	return n
}

func (f *frameTracker) payloadSize() uint64 {
	switch size := f.header[1] & 0x7f; size {
	case 126:
		return uint64(binary.BigEndian.Uint16(f.header[2:]))
	case 127:
		return binary.BigEndian.Uint64(f.header[2:])
	default:
		return uint64(size)
	}
}
