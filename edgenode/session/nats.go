package session

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Bus is the message bus that a session uses. Its methods may be called at any time and fail immediately while it is
// disconnected.
type Bus interface {
	// Run maintains the connection until ctx is done and then returns nil.
	Run(ctx context.Context, h Handlers) error
	// SetServers sets the host:port addresses for subsequent connections.
	SetServers(addresses []string)
	// Request sends a request on subject and waits for the reply.
	Request(ctx context.Context, subject string, body []byte) (Reply, error)
	// Publish sends a message without waiting for an acknowledgment.
	Publish(subject string, body []byte) error
	// PublishEvent stores a message in the event stream and waits for the acknowledgment. Messages are deduplicated by
	// id.
	PublishEvent(ctx context.Context, subject, id string, payload []byte) error
}

// Handlers are the callbacks of a running bus. They must not block.
type Handlers struct {
	// Subjects are the subjects to subscribe to. Message receives their messages.
	Subjects []string
	Message  func(subject string, body []byte)
	// Connected is called with true on connect and false on disconnect.
	Connected func(up bool)
}

// Reply is the response to a request.
type Reply struct {
	Header nats.Header
	Data   []byte
}

var errNotConnected = fleet.NewError(fleet.ErrUnavailable, "nats", "not connected to a member")

// natsBus implements Bus over NATS with mutual TLS.
type natsBus struct {
	options Options

	mu      sync.Mutex
	servers []string
	conn    *nats.Conn
	js      jetstream.JetStream
	// known is closed when servers is first set.
	known chan struct{}
}

func newNATSBus(o Options) *natsBus { return &natsBus{options: o, known: make(chan struct{})} }

// SetServers implements Bus.
func (b *natsBus) SetServers(addresses []string) {
	if len(addresses) == 0 {
		return
	}
	urls := make([]string, 0, len(addresses))
	for _, a := range addresses {
		urls = append(urls, "tls://"+a)
	}
	b.mu.Lock()
	if b.servers == nil {
		close(b.known)
	}
	b.servers = urls
	conn := b.conn
	b.mu.Unlock()
	if conn != nil {
		_ = conn.SetServerPool(urls) // fails only for a closed connection, and the next connection uses b.servers
	}
}

// Run implements Bus. The NATS client reconnects automatically, and Run replaces a connection that the client has
// closed.
func (b *natsBus) Run(ctx context.Context, h Handlers) error {
	select {
	case <-ctx.Done():
		return nil
	case <-b.known:
	}
	for {
		err := b.runConnection(ctx, h)
		if ctx.Err() != nil {
			return nil
		}
		b.options.Telemetry.Logger.WarnContext(ctx, "NATS connection closed", "err", err)
		if !retry.Sleep(ctx, jitter(maxReconnectWait)) {
			return nil
		}
	}
}

// runConnection maintains one connection until it is closed permanently.
func (b *natsBus) runConnection(ctx context.Context, h Handlers) error {
	closed := make(chan struct{})
	// Report a connect only once the connection is usable, or the first poll would fall back to HTTPS.
	usable, connected := make(chan struct{}), h.Connected
	ready := sync.OnceFunc(func() { close(usable) })
	defer ready()
	h.Connected = func(up bool) { <-usable; connected(up) }
	conn, err := b.connect(ctx, h, closed)
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return fmt.Errorf("open jetstream: %w", err)
	}
	for _, subject := range h.Subjects {
		sub, err := conn.Subscribe(subject, func(m *nats.Msg) { h.Message(m.Subject, m.Data) })
		if err == nil {
			err = sub.SetPendingLimits(maxPendingMessages, maxPendingBytes)
		}
		if err != nil {
			return fmt.Errorf("subscribe %s: %w", subject, err)
		}
	}
	b.setConn(conn, js)
	defer b.setConn(nil, nil)
	ready()
	select {
	case <-ctx.Done():
		h.Connected(false)
		return nil
	case <-closed:
		return errors.Join(errNotConnected, conn.LastError())
	}
}

const (
	maxPendingMessages = 256
	maxPendingBytes    = 16 << 20
	minReconnectWait   = 200 * time.Millisecond
	maxReconnectWait   = 5 * time.Second
)

func (b *natsBus) connect(ctx context.Context, h Handlers, closed chan<- struct{}) (*nats.Conn, error) {
	o := b.options
	b.mu.Lock()
	servers := b.servers
	b.mu.Unlock()
	config := mtls.ClientTLS(o.Source, o.MemberRoots, mtls.MemberServerName(o.Cluster), mtls.MembersOnly(o.Cluster))
	options := nats.GetDefaultOptions()
	options.Servers = servers
	for _, set := range []nats.Option{
		nats.Name(string(o.Node)), nats.Secure(config), nats.CustomInboxPrefix(o.Node.InboxPrefix()),
		nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1),
		// A lagging member may briefly reject a node that it does not know yet.
		nats.IgnoreAuthErrorAbort(),
		// Manifest sets provide the member addresses that are reachable from this node.
		nats.IgnoreDiscoveredServers(),
		// Disable buffering: a stale report is worse than none, and the spool resends events.
		nats.ReconnectBufSize(-1),
		nats.Timeout(requestTimeout), nats.PingInterval(max(5*time.Second, o.HeartbeatInterval)), nats.MaxPingsOutstanding(2),
		nats.CustomReconnectDelay(reconnectDelay),
		nats.ConnectHandler(func(*nats.Conn) { h.Connected(true) }),
		nats.ReconnectHandler(func(*nats.Conn) { h.Connected(true) }),
		nats.DisconnectErrHandler(func(_ *nats.Conn, err error) {
			h.Connected(false)
			if ctx.Err() == nil {
				o.Telemetry.Logger.WarnContext(ctx, "NATS connection lost", "err", err)
			}
		}),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			o.Telemetry.Logger.WarnContext(ctx, "NATS error", "err", err)
		}),
		nats.ClosedHandler(func(*nats.Conn) { close(closed) }),
	} {
		if err := set(&options); err != nil {
			return nil, fmt.Errorf("configure nats: %w", err)
		}
	}
	conn, err := options.Connect()
	if err != nil {
		return nil, fmt.Errorf("connect nats: %w", err)
	}
	return conn, nil
}

// reconnectDelay returns the jittered backoff after all servers have been tried.
func reconnectDelay(attempts int) time.Duration {
	wait := minReconnectWait << min(attempts, 5)
	return rand.N(min(wait, maxReconnectWait)) + minReconnectWait/2
}

func (b *natsBus) setConn(conn *nats.Conn, js jetstream.JetStream) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.conn, b.js = conn, js
}

// live returns the connection, or an error if it is down, so callers fall back to HTTPS without waiting for a timeout.
func (b *natsBus) live() (*nats.Conn, jetstream.JetStream, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.conn == nil || !b.conn.IsConnected() {
		return nil, nil, errNotConnected
	}
	return b.conn, b.js, nil
}

// Request implements Bus.
func (b *natsBus) Request(ctx context.Context, subject string, body []byte) (Reply, error) {
	conn, _, err := b.live()
	if err != nil {
		return Reply{}, err
	}
	m, err := conn.RequestWithContext(ctx, subject, body)
	if err != nil {
		return Reply{}, err
	}
	return Reply{Header: m.Header, Data: m.Data}, nil
}

// Publish implements Bus.
func (b *natsBus) Publish(subject string, body []byte) error {
	conn, _, err := b.live()
	if err != nil {
		return err
	}
	return conn.Publish(subject, body)
}

// PublishEvent implements Bus.
func (b *natsBus) PublishEvent(ctx context.Context, subject, id string, payload []byte) error {
	_, js, err := b.live()
	if err != nil {
		return err
	}
	_, err = js.PublishMsg(ctx, &nats.Msg{Subject: subject, Data: payload}, jetstream.WithMsgID(id))
	return err
}
