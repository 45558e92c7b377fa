package consensus

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// handshakeTimeout limits the TLS handshake of an inbound connection.
	handshakeTimeout = 3 * time.Second
	// maxHandshakes limits concurrent handshakes. Further connections wait in the listen backlog.
	maxHandshakes = 256
	// acceptBackoff is the delay after a failed Accept, for example when file descriptors are exhausted.
	acceptBackoff = 50 * time.Millisecond
	// rejectionLogInterval rate-limits the logging of rejected connections so that a port scan cannot flood the log.
	rejectionLogInterval = time.Second
)

// streamLayer carries Raft over mutual TLS. Raft only sees connections whose peer authenticated as a member. The layer
// tracks all connections because Raft's transport leaves them open when it closes.
type streamLayer struct {
	listener       net.Listener
	advertise      advertisedAddr
	server, client *tls.Config
	log            *slog.Logger
	onReject       func()

	ready     chan net.Conn
	slots     chan struct{}
	done      chan struct{}
	wg        sync.WaitGroup
	closeOnce sync.Once

	mu            sync.Mutex
	open          map[net.Conn]struct{}
	closed        bool
	lastRejection time.Time
}

// advertisedAddr is the address that peers dial. It may contain a hostname.
type advertisedAddr string

func (advertisedAddr) Network() string  { return "tcp" }
func (a advertisedAddr) String() string { return string(a) }

// listen binds the Raft port and starts accepting connections.
func listen(o Options, onReject func()) (*streamLayer, error) {
	l, err := net.Listen("tcp", o.Bind)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fleet.NewError(fleet.ErrConflict, "raft_listen",
			"raft_listen: address %s is in use by another process: stop it or change raft_listen", o.Bind)
	}
	if err != nil {
		return nil, fleet.Invalid("bind", "listen for members on %s: %v", o.Bind, err)
	}
	s := &streamLayer{
		listener: l, advertise: advertisedAddr(o.Advertise), server: o.ServerTLS, client: o.ClientTLS,
		log: o.Telemetry.Logger, onReject: onReject,
		ready: make(chan net.Conn), slots: make(chan struct{}, maxHandshakes), done: make(chan struct{}),
		open: make(map[net.Conn]struct{}),
	}
	if s.advertise == "" {
		if ip := l.Addr().(*net.TCPAddr).IP; ip.IsUnspecified() {
			return nil, errors.Join(fleet.Invalid("advertise",
				"an advertise address is required when listening on all interfaces (%s)", o.Bind), l.Close())
		}
		s.advertise = advertisedAddr(l.Addr().String())
	}
	s.wg.Go(s.serve)
	return s, nil
}

// serve accepts connections until the listener closes. Handshakes run concurrently so that an idle client cannot block
// others.
func (s *streamLayer) serve() {
	for {
		select {
		case s.slots <- struct{}{}:
		case <-s.done:
			return
		}
		conn, err := s.listener.Accept()
		if err != nil {
			<-s.slots
			select {
			case <-s.done:
				return
			case <-time.After(acceptBackoff):
				continue
			}
		}
		s.wg.Go(func() {
			defer func() { <-s.slots }()
			s.admit(conn)
		})
	}
}

// admit authenticates an inbound connection and passes it to Raft.
func (s *streamLayer) admit(raw net.Conn) {
	conn, err := s.handshake(raw, tls.Server(raw, s.server), true, handshakeTimeout)
	if err != nil {
		s.reject(raw.RemoteAddr(), err)
		return
	}
	select {
	case s.ready <- conn:
	case <-s.done:
		// Close closes conn.
	}
}

func (s *streamLayer) reject(from net.Addr, err error) {
	s.onReject()
	s.mu.Lock()
	now := time.Now()
	quiet := s.closed || now.Sub(s.lastRejection) < rejectionLogInterval
	if !quiet {
		s.lastRejection = now
	}
	s.mu.Unlock()
	if !quiet {
		s.log.WarnContext(context.Background(), "rejected unauthenticated raft connection", "remote",
			from.String(), "err", err)
	}
}

// handshake tracks the connection and completes the TLS handshake within timeout. It closes the connection on failure.
func (s *streamLayer) handshake(raw net.Conn, tlsConn *tls.Conn, inbound bool, timeout time.Duration) (net.Conn, error) {
	conn := &trackedConn{Conn: tlsConn, layer: s, inbound: inbound}
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil, errors.Join(net.ErrClosed, raw.Close())
	}
	s.open[conn] = struct{}{}
	s.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := tlsConn.HandshakeContext(ctx); err != nil {
		// Only the handshake error matters.
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// recheck closes connections whose peer is no longer authorized.
func (s *streamLayer) recheck() {
	s.mu.Lock()
	open := slices.Collect(maps.Keys(s.open))
	s.mu.Unlock()
	for _, c := range open {
		conn := c.(*trackedConn)
		state := conn.Conn.(*tls.Conn).ConnectionState()
		verify := s.client.VerifyConnection
		if conn.inbound {
			verify = s.server.VerifyConnection
		}
		if !state.HandshakeComplete || verify == nil {
			continue
		}
		if err := verify(state); err != nil {
			s.reject(conn.RemoteAddr(), err)
			_ = conn.NetConn().Close() // the reader closes the TLS layer
		}
	}
}

// Dial implements raft.StreamLayer.
func (s *streamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	start := time.Now()
	raw, err := net.DialTimeout("tcp", string(address), timeout)
	if err != nil {
		return nil, err
	}
	return s.handshake(raw, tls.Client(raw, s.client), false, timeout-time.Since(start))
}

// Accept implements net.Listener.
func (s *streamLayer) Accept() (net.Conn, error) {
	select {
	case conn := <-s.ready:
		return conn, nil
	case <-s.done:
		return nil, net.ErrClosed
	}
}

// Addr implements net.Listener. It returns the advertised address.
func (s *streamLayer) Addr() net.Addr { return s.advertise }

// Close implements net.Listener. It closes the listener and all connections and waits for its goroutines.
func (s *streamLayer) Close() error {
	var err error
	s.closeOnce.Do(func() {
		close(s.done)
		err = s.listener.Close()
		s.mu.Lock()
		s.closed = true
		open := s.open
		s.open = nil
		s.mu.Unlock()
		for conn := range open {
			// An error means that the connection is already broken.
			_ = conn.(*trackedConn).NetConn().Close()
		}
	})
	s.wg.Wait()
	return err
}

// trackedConn removes itself from its streamLayer on Close.
type trackedConn struct {
	net.Conn
	layer *streamLayer
	// inbound is true if the peer dialed.
	inbound bool
}

// NetConn returns the underlying TCP connection, which can be closed without waiting for the peer.
func (c *trackedConn) NetConn() net.Conn { return c.Conn.(*tls.Conn).NetConn() }

// Close implements net.Conn.
func (c *trackedConn) Close() error {
	c.layer.mu.Lock()
	delete(c.layer.open, c)
	c.layer.mu.Unlock()
	return c.Conn.Close()
}

// networkTransport is a raft.NetworkTransport whose pipelines cannot deadlock.
//
// hashicorp/raft 1.7.3 and 1.8.0 stop reading a pipeline's responses after the first failure. If another request is
// sent before the sender notices, the transport blocks on the unread response and the sender blocks on the transport.
// The follower then receives heartbeats but no entries for the rest of the term. Two such followers halt a three-member
// cluster.
type networkTransport struct{ *raft.NetworkTransport }

// AppendEntriesPipeline implements raft.Transport.
func (n networkTransport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	p, err := n.NetworkTransport.AppendEntriesPipeline(id, target)
	if err != nil {
		return nil, err
	}
	return newPipeline(p), nil
}

var errBrokenPipeline = errors.New("an earlier request in the pipeline failed")

// pipeline drains all responses of the wrapped pipeline and forwards them up to and including the first failure.
type pipeline struct {
	raft.AppendPipeline
	responses chan raft.AppendFuture
	broken    atomic.Bool
	closed    chan struct{}
	closeOnce sync.Once
}

func newPipeline(p raft.AppendPipeline) *pipeline {
	out := &pipeline{AppendPipeline: p, responses: make(chan raft.AppendFuture), closed: make(chan struct{})}
	go out.drain()
	return out
}

// drain consumes responses until Close.
func (p *pipeline) drain() {
	for {
		var response raft.AppendFuture
		select {
		case response = <-p.AppendPipeline.Consumer():
		case <-p.closed:
			return
		}
		if p.broken.Load() {
			continue // Raft has stopped reading
		}
		if response.Error() != nil || !response.Response().Success {
			p.broken.Store(true)
		}
		select {
		case p.responses <- response:
		case <-p.closed:
			return
		}
	}
}

// AppendEntries implements raft.AppendPipeline. It fails after a failed response, which makes Raft create a new
// pipeline.
func (p *pipeline) AppendEntries(req *raft.AppendEntriesRequest, res *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if p.broken.Load() {
		return nil, errBrokenPipeline
	}
	return p.AppendPipeline.AppendEntries(req, res)
}

// Consumer implements raft.AppendPipeline.
func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.responses }

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	p.closeOnce.Do(func() { close(p.closed) })
	return p.AppendPipeline.Close()
}
