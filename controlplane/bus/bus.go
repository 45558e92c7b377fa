// Package bus runs a member's embedded NATS server, clustered with those of the other members, and the member's
// connection to it. It serves polls and blobs to nodes and receives their reports.
//
// Nodes are authorized by the SPIFFE ID in their certificate and the member's local state, so they can reconnect
// without a quorum. JetStream is only a buffer and may be lost entirely. Without the bus, nodes continue to serve
// traffic and poll over HTTPS.
package bus

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Options configures a Bus.
type Options struct {
	// Dir is the JetStream storage directory.
	Dir     string
	Cluster fleet.ClusterID
	Member  fleet.MemberID
	// Listen and RouteListen are the host:port addresses for nodes and for other members.
	Listen, RouteListen string
	// Source is the member's certificate.
	Source *mtls.Source
	// MemberCA verifies members. ClientCAs verifies members and nodes.
	MemberCA, ClientCAs *x509.CertPool
	// Routes are the initial route addresses of the other members. See SetRoutes.
	Routes []string
	// Admit returns a node's group, or an error to reject the node.
	Admit func(fleet.NodeID) (fleet.GroupName, error)
	// AdmitMember rejects removed members. If nil, all members of the cluster are admitted.
	AdmitMember mtls.Allow
	Telemetry   *observability.Telemetry
}

// accountName is the JetStream-enabled NATS account of nodes and members.
const accountName = "FLEET"

// startTimeout limits the startup of the embedded server.
const startTimeout = 10 * time.Second

// Bus is an embedded server and the member's connection to it.
type Bus struct {
	o      Options
	log    *slog.Logger
	secret string
	conn   *nats.Conn
	js     jetstream.JetStream
	bytes  metric.Int64Counter

	mu     sync.Mutex
	srv    *server.Server
	routes []string
}

// Open starts the server and connects to it.
func Open(o Options) (*Bus, error) {
	raw := make([]byte, 32)
	if _, err := rand.Read(raw); err != nil {
		return nil, fmt.Errorf("open bus: %w", err)
	}
	b := &Bus{
		o: o, log: o.Telemetry.Logger, secret: hex.EncodeToString(raw),
		bytes: o.Telemetry.Counter("edgefleet_bus_bytes_total"),
	}
	for _, addr := range []string{o.Listen, o.RouteListen} {
		if err := checkPortFree(addr); err != nil {
			return nil, err
		}
	}
	if err := b.start(slices.Sorted(slices.Values(o.Routes))); err != nil {
		return nil, err
	}
	conn, err := nats.Connect("", nats.InProcessServer(b), nats.UserInfo(memberUser, b.secret),
		nats.Name("member "+string(o.Member)),
		nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond), nats.ReconnectBufSize(-1),
		nats.ErrorHandler(func(_ *nats.Conn, s *nats.Subscription, err error) {
			b.log.Warn("bus error", "err", err, "subject", subject(s))
		}))
	if err != nil {
		b.stop()
		return nil, fmt.Errorf("connect to the embedded nats server: %w", err)
	}
	b.conn = conn
	if b.js, err = jetstream.New(conn); err != nil {
		b.Close()
		return nil, fmt.Errorf("open jetstream: %w", err)
	}
	return b, nil
}

// checkPortFree tries to bind addr. The NATS server would only log a bind failure.
func checkPortFree(addr string) error {
	ln, err := net.Listen("tcp", addr)
	if errors.Is(err, syscall.EADDRINUSE) {
		return fleet.NewError(fleet.ErrConflict, "nats_listen",
			"address %s is in use by another process: stop it or change nats_listen or nats_route_listen", addr)
	}
	if err != nil {
		return fmt.Errorf("listen on %s: %w", addr, err)
	}
	return ln.Close()
}

func subject(s *nats.Subscription) string {
	if s == nil {
		return ""
	}
	return s.Subject
}

// Conn returns the member's connection, which survives server restarts.
func (b *Bus) Conn() *nats.Conn { return b.conn }

// JetStream returns the member's JetStream context.
func (b *Bus) JetStream() jetstream.JetStream { return b.js }

// ClientAddr returns the address that nodes connect to, or "" while the server restarts.
func (b *Bus) ClientAddr() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.srv == nil || b.srv.Addr() == nil {
		return ""
	}
	return b.srv.Addr().String()
}

// InProcessConn implements nats.InProcessConnProvider for the currently running server.
func (b *Bus) InProcessConn() (net.Conn, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.srv == nil {
		return nil, fmt.Errorf("%w: embedded nats server is stopped", fleet.ErrUnavailable)
	}
	return b.srv.InProcessConn()
}

// SetRoutes clusters the server with the given route addresses, or runs it standalone if there are none. A change
// restarts the server. Clients reconnect automatically, and nodes resend any events that JetStream loses.
func (b *Bus) SetRoutes(routes []string) error {
	routes = slices.Sorted(slices.Values(routes))
	b.mu.Lock()
	same := b.srv != nil && slices.Equal(routes, b.routes)
	b.mu.Unlock()
	if same {
		return nil
	}
	b.stop()
	return b.start(routes)
}

func (b *Bus) start(routes []string) error {
	o, err := b.serverOptions(routes)
	if err != nil {
		return err
	}
	auth := &authenticator{bus: b}
	o.CustomClientAuthentication = auth
	srv, err := server.NewServer(o)
	if err != nil {
		return fmt.Errorf("start nats server: %w", err)
	}
	auth.srv = srv
	srv.SetLogger(&logger{b.log}, false, false)
	go srv.Start()
	if !srv.ReadyForConnections(startTimeout) {
		srv.Shutdown()
		return fmt.Errorf("%w: nats server did not accept connections on %s within %s", fleet.ErrTimeout,
			b.o.Listen, startTimeout)
	}
	if err := enableJetStream(srv); err != nil {
		srv.Shutdown()
		return err
	}
	b.mu.Lock()
	b.srv, b.routes = srv, routes
	b.mu.Unlock()
	return nil
}

func enableJetStream(srv *server.Server) error {
	acc, err := srv.LookupAccount(accountName)
	if err != nil {
		return fmt.Errorf("nats account: %w", err)
	}
	limits := server.JetStreamAccountLimits{MaxMemory: -1, MaxStore: -1, MaxStreams: -1, MaxConsumers: -1}
	if err := acc.EnableJetStream(map[string]server.JetStreamAccountLimits{"": limits}, nil); err != nil {
		return fmt.Errorf("enable jetstream: %w", err)
	}
	return nil
}

func (b *Bus) serverOptions(routes []string) (*server.Options, error) {
	host, port, err := hostPort(b.o.Listen)
	if err != nil {
		return nil, err
	}
	o := &server.Options{
		ServerName: string(b.o.Member), Host: host, Port: port,
		TLS: true, TLSVerify: true, TLSTimeout: 5,
		TLSConfig: mtls.ServerTLS(b.o.Source, b.o.ClientCAs, mtls.AnyOf(b.o.Cluster)),
		JetStream: true, StoreDir: filepath.Join(b.o.Dir, "single"), JetStreamMaxStore: 4 << 30, JetStreamMaxMemory: 64 << 20,
		NoSigs: true, NoSystemAccount: false, SystemAccount: "$SYS",
		Accounts:   []*server.Account{server.NewAccount(accountName), server.NewAccount("$SYS")},
		MaxPayload: 1 << 20, MaxPending: 64 << 20, PingInterval: 20 * time.Second, MaxPingsOut: 2,
		AuthTimeout: 5,
	}
	if len(routes) == 0 {
		return o, nil
	}
	// Standalone and clustered JetStream stores are incompatible, so they use separate directories.
	o.StoreDir = filepath.Join(b.o.Dir, "cluster")
	if err := b.configureCluster(o, routes); err != nil {
		return nil, err
	}
	return o, nil
}

func (b *Bus) configureCluster(o *server.Options, routes []string) error {
	host, port, err := hostPort(b.o.RouteListen)
	if err != nil {
		return err
	}
	// The same TLS configuration accepts and solicits routes. Both ends must be members.
	allow := b.o.AdmitMember
	if allow == nil {
		allow = mtls.MembersOnly(b.o.Cluster)
	}
	tc := mtls.ServerTLS(b.o.Source, b.o.MemberCA, allow)
	client := mtls.ClientTLS(b.o.Source, b.o.MemberCA, mtls.MemberServerName(b.o.Cluster), allow)
	tc.RootCAs, tc.ServerName, tc.GetClientCertificate = client.RootCAs, client.ServerName, client.GetClientCertificate
	o.Cluster = server.ClusterOpts{
		Name: string(b.o.Cluster), Host: host, Port: port, TLSConfig: tc, TLSTimeout: 5, NoAdvertise: true, PoolSize: -1,
	}
	for _, r := range routes {
		u, err := url.Parse("nats://" + r)
		if err != nil {
			return fmt.Errorf("route %q: %w", r, err)
		}
		o.Routes = append(o.Routes, u)
	}
	return nil
}

func hostPort(addr string) (string, int, error) {
	host, p, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, fleet.Invalid("nats_listen", "%q is not host:port", addr)
	}
	port, err := strconv.Atoi(p)
	if err != nil {
		return "", 0, fleet.Invalid("nats_listen", "%q: %q is not a port", addr, p)
	}
	if port == 0 {
		port = server.RANDOM_PORT
	}
	return host, port, nil
}

func (b *Bus) stop() {
	b.mu.Lock()
	srv := b.srv
	b.srv = nil
	b.mu.Unlock()
	if srv != nil {
		srv.Shutdown()
		srv.WaitForShutdown()
	}
}

// Close closes the connection and stops the server.
func (b *Bus) Close() {
	if b.conn != nil {
		b.conn.Close()
	}
	b.stop()
}

// Publish publishes a message on the member's connection.
func (b *Bus) Publish(subject string, data []byte) error {
	if err := b.conn.Publish(subject, data); err != nil {
		return fmt.Errorf("publish on %s: %w", subject, err)
	}
	b.countBytes(context.Background(), outbound, data)
	return nil
}

var inbound, outbound = metric.WithAttributes(attribute.String("direction",
	"in")), metric.WithAttributes(attribute.String("direction", "out"))

func (b *Bus) countBytes(ctx context.Context, direction metric.AddOption, payload []byte) {
	b.bytes.Add(ctx, int64(len(payload)), direction)
}

// Connected returns an error if the member's connection to its embedded server is down.
func (b *Bus) Connected(context.Context) error {
	if s := b.conn.Status(); s != nats.CONNECTED {
		return fmt.Errorf("%w: connection to the embedded nats server is %s", fleet.ErrUnavailable, s)
	}
	return nil
}
