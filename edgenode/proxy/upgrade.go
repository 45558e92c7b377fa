package proxy

import (
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// filterUpgrade reduces the Upgrade header to the one protocol that the origin may switch to, or removes it.
// httputil.ReverseProxy rejects a 101 response that names any other protocol.
func (x *exchange) filterUpgrade() {
	protocol := selectUpgrade(x.r, x.host.Forwarding.UpgradeProtocols)
	x.r.Header.Del("Http2-Settings")
	x.r.Header.Del("Upgrade")
	if protocol != "" {
		x.r.Header.Set("Upgrade", protocol)
		x.w.webSocket = isWebSocket(protocol)
	}
}

// selectUpgrade returns the first protocol offered by r that is WebSocket or in allowed. It returns "" if there is none,
// or if r also offers a protocol that would tunnel HTTP requests past the rules.
func selectUpgrade(r *http.Request, allowed []string) string {
	if r.ProtoMajor != 1 || r.ProtoMinor == 0 { // RFC 9110 section 7.8: Upgrade is ignored in HTTP/1.0
		return ""
	}
	selected := ""
	for _, line := range r.Header["Upgrade"] {
		for protocol := range strings.SplitSeq(line, ",") {
			protocol = strings.Trim(protocol, " \t")
			if fleet.IsHTTPUpgrade(protocol) {
				return ""
			}
			handshake := isWebSocket(protocol) && r.Method == http.MethodGet && r.ContentLength == 0
			listed := slices.ContainsFunc(allowed, func(a string) bool { return strings.EqualFold(a, protocol) })
			if selected == "" && (handshake || listed) {
				selected = protocol
			}
		}
	}
	return selected
}

func isWebSocket(protocol string) bool { return strings.EqualFold(protocol, "websocket") }

// http1Only restricts an unused transport to HTTP/1.1.
func http1Only(t *http.Transport) *http.Transport {
	t.Protocols = new(http.Protocols)
	t.Protocols.SetHTTP1(true)
	return t
}

// transportFor returns the shared transport for r. Upgrades need HTTP/1.1, but net/http selects it automatically only
// for WebSocket.
func (o *origin) transportFor(r *http.Request) *http.Transport {
	if r.Header.Get("Upgrade") != "" {
		return o.upgrades
	}
	return o.transport
}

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
