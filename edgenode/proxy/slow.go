package proxy

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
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
