package proxy

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// clientListener wraps accepted TCP connections in a clientConn.
type clientListener struct{ net.Listener }

// Accept implements net.Listener.
func (l clientListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if tcp, ok := c.(*net.TCPConn); ok {
		return &clientConn{TCPConn: tcp}, err
	}
	return c, err
}

// clientConn fails permanently after a write times out, because nothing can follow a partial write. Close then resets
// the connection. With a graceful close, a client that reads one byte at a time could pin megabytes of kernel buffers
// indefinitely.
type clientConn struct {
	*net.TCPConn
	timedOut atomic.Bool
	// onClose is set before the connection is served. It may be nil.
	onClose func()
}

// Close implements net.Conn.
func (c *clientConn) Close() error {
	if c.onClose != nil {
		c.onClose()
	}
	return c.TCPConn.Close()
}

// Write implements net.Conn.
func (c *clientConn) Write(b []byte) (int, error) {
	if c.timedOut.Load() {
		return 0, os.ErrDeadlineExceeded
	}
	n, err := c.TCPConn.Write(b)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.timedOut.Store(true)
		_ = c.SetLinger(0) // fails only on a closed connection
	}
	return n, err
}

// recorder is a ResponseWriter that records the status and sets a deadline for each write.
type recorder struct {
	http.ResponseWriter
	control  *http.ResponseController
	progress time.Duration
	sockets  *sockets
	// begin is called once, right before the final status is sent.
	begin func(status int)
	// status is the final status, or 0 until it is sent.
	status int
	// webSocket reports that the requested upgrade is WebSocket rather than another protocol.
	webSocket bool
}

// Unwrap returns the underlying writer for http.ResponseController.
func (w *recorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// WriteHeader implements http.ResponseWriter.
func (w *recorder) WriteHeader(status int) {
	// Informational responses precede the final response. 101 is final.
	if status >= 200 || status == http.StatusSwitchingProtocols {
		w.recordStatus(status)
	}
	w.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w *recorder) Write(b []byte) (int, error) {
	w.recordStatus(http.StatusOK)
	w.setDeadline()
	return w.ResponseWriter.Write(b)
}

// FlushError is for http.ResponseController. There is no deadline between flushes, because a stream may be idle.
func (w *recorder) FlushError() error {
	w.recordStatus(http.StatusOK)
	w.setDeadline()
	defer w.clearDeadline()
	return w.control.Flush()
}

// Hijack is for http.ResponseController; httputil.ReverseProxy calls it when an origin has accepted an upgrade.
func (w *recorder) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, rw, err := w.control.Hijack()
	if err != nil {
		return nil, nil, err
	}
	w.recordStatus(http.StatusSwitchingProtocols)
	// httputil reads from the connection only, so bytes that arrived together with the request would be lost.
	buffered := io.LimitReader(rw, int64(rw.Reader.Buffered()))
	return w.sockets.add(&socket{
		Conn: conn, reader: io.MultiReader(buffered, conn), progress: w.progress, webSocket: w.webSocket,
	}), rw, nil
}

func (w *recorder) recordStatus(status int) {
	if w.status == 0 {
		w.status = status
		w.begin(status)
	}
}

// setDeadline and clearDeadline ignore errors. They fail only on a closed connection, where the write fails too.
func (w *recorder) setDeadline()   { _ = w.control.SetWriteDeadline(time.Now().Add(w.progress)) }
func (w *recorder) clearDeadline() { _ = w.control.SetWriteDeadline(time.Time{}) }

// tenantShare is how many requests a tenant may have in progress per unit of the node's free capacity.
const tenantShare = 9

// inProgress shares Limits.Concurrent between clients and tenants. A request may last indefinitely, so one client's
// slow requests or one tenant's slow origin could otherwise use the whole limit.
//
// Each share is relative to the free capacity. A single client can use half of the node and a single tenant nine
// tenths. Several busy clients or tenants still leave room for others.
type inProgress struct {
	mu      sync.Mutex
	tenants map[fleet.TenantID]int
	clients map[netip.Prefix]int
}

// enter counts the request. It returns a *rejection instead if its client or tenant is over its share.
func (x *exchange) enter() error {
	p, client := x.proxy, rules.ClientNetwork(x.client.Addr())
	free := p.limits.Concurrent - int(p.active.Load()) + 1 // not counting this request
	c := &p.inProgress
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.clients[client] > free:
		return x.newRejection("client_concurrency", http.StatusTooManyRequests)
	case c.tenants[x.host.Tenant] > tenantShare*free:
		return x.newRejection("overload", http.StatusServiceUnavailable)
	}
	c.clients[client]++
	c.tenants[x.host.Tenant]++
	x.entered = true
	return nil
}

// leave undoes enter.
func (x *exchange) leave() {
	if !x.entered {
		return
	}
	c := &x.proxy.inProgress
	c.mu.Lock()
	defer c.mu.Unlock()
	decrement(c.clients, rules.ClientNetwork(x.client.Addr()))
	decrement(c.tenants, x.host.Tenant)
}

func decrement[K comparable](counts map[K]int, key K) {
	if counts[key]--; counts[key] == 0 {
		delete(counts, key)
	}
}
