package proxy

import (
	"errors"
	"net"
	"sync"
	"time"
)

// writeErrorDelay limits how long an originConn withholds a write error.
const writeErrorDelay = time.Second

// originConn is a connection to an origin that withholds a write error until the reader is done.
//
// An origin may respond before it has read the request body, and then close the connection (RFC 9112 section 9.5). The
// next write fails, and net/http's transport would return that error instead of the response that has already arrived.
type originConn struct {
	net.Conn
	// finish closes done, after the connection was closed or a read has failed.
	finish func()
	done   chan struct{}
}

func newOriginConn(conn net.Conn) *originConn {
	c := &originConn{Conn: conn, done: make(chan struct{})}
	c.finish = sync.OnceFunc(func() { close(c.done) })
	return c
}

// Write implements net.Conn.
func (c *originConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if err != nil {
		select {
		case <-c.done:
		case <-time.After(writeErrorDelay):
		}
	}
	return n, err
}

// Read implements net.Conn.
func (c *originConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		c.finish()
	}
	return n, err
}

// Close implements net.Conn.
func (c *originConn) Close() error {
	c.finish()
	return c.Conn.Close()
}

// CloseWrite lets an upgraded connection be closed in one direction.
func (c *originConn) CloseWrite() error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}
	return errors.ErrUnsupported
}
