package proxy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxAttempts is the maximum number of origins tried per request.
	maxAttempts = 3
	// maxResponseHeaderBytes limits the headers of a response, unless Limits.HeaderBytes is larger.
	maxResponseHeaderBytes = 256 << 10
)

// origins holds one connection pool per protected host. Connections are therefore never shared between tenants,
// verified certificate names or sets of allowed addresses.
type origins struct {
	ownAddrs []netip.Addr
	roots    *x509.CertPool
	resolver *net.Resolver
	limits   Limits
	log      *slog.Logger

	mu    sync.RWMutex
	pools map[fleet.HostName]*pool
}

func newOrigins(o Options, l Limits, log *slog.Logger) *origins {
	return &origins{
		ownAddrs: slices.Clone(o.OwnAddresses), roots: o.OriginRoots, resolver: o.Resolver,
		limits: l, log: log, pools: map[fleet.HostName]*pool{},
	}
}

// pool returns the pool for h, replacing it if the configuration of h has changed.
func (o *origins) pool(h *state.Host) *pool {
	o.mu.RLock()
	p := o.pools[h.Name]
	o.mu.RUnlock()
	if p != nil && p.matches(h) {
		return p
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if p = o.pools[h.Name]; p != nil && p.matches(h) {
		return p
	}
	if p != nil {
		p.close()
	}
	p = o.newPool(h)
	o.pools[h.Name] = p
	return p
}

// sweep closes the pools of hosts that were removed from s or reconfigured.
func (o *origins) sweep(s *state.Snapshot) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for name, p := range o.pools {
		if h := s.Hosts[name]; h == nil || !p.matches(h) {
			p.close()
			delete(o.pools, name)
		}
	}
}

func (o *origins) close() { o.sweep(&state.Snapshot{}) }

func (o *origins) newPool(h *state.Host) *pool {
	p := &pool{host: *h, log: o.log, connectTimeout: o.connectTimeout(h), responseTimeout: o.limits.ResponseTimeout}
	if n := h.Forwarding.ResponseSeconds; n > 0 {
		p.responseTimeout = time.Duration(n) * time.Second
	}
	for _, e := range h.Origins {
		m := &origin{endpoint: e}
		m.newTransport = func() *http.Transport { return o.transport(&p.host, e, &m.certRequested) }
		m.transport, m.upgrades = m.newTransport(), http1Only(m.newTransport())
		p.members = append(p.members, m)
	}
	return p
}

// matches reports whether p was built from a configuration equivalent to h. It lets connections outlive the frequent
// snapshot updates.
func (p *pool) matches(h *state.Host) bool {
	return p.host.Tenant == h.Tenant && p.host.Forwarding.Equal(h.Forwarding) && p.host.OriginCerts.Equal(h.OriginCerts) &&
		slices.Equal(p.host.Origins, h.Origins) && slices.Equal(p.host.AllowedOrigins, h.AllowedOrigins)
}

func (p *pool) close() {
	for _, m := range p.members {
		m.transport.CloseIdleConnections()
		m.upgrades.CloseIdleConnections()
	}
}

// transport returns a transport for one origin. It sets certRequested when the origin requests a client certificate.
// Proxies and transparent compression are disabled, so bytes pass unchanged.
func (o *origins) transport(h *state.Host, e fleet.Endpoint, certRequested *atomic.Bool) *http.Transport {
	dialer := o.dialer(slices.Clone(h.AllowedOrigins), o.connectTimeout(h))
	address := e.Address()
	protocols := &http.Protocols{}
	protocols.SetHTTP1(e.Scheme != "h2c")
	protocols.SetHTTP2(e.Scheme == "https")
	protocols.SetUnencryptedHTTP2(e.Scheme == "h2c")
	return &http.Transport{
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			conn, err := dialer.DialContext(ctx, network, address)
			if err != nil {
				return nil, &dialError{err}
			}
			return newOriginConn(conn), nil
		},
		TLSClientConfig:        o.tlsConfig(h, e, certRequested),
		TLSHandshakeTimeout:    o.connectTimeout(h),
		Protocols:              protocols,
		MaxConnsPerHost:        h.Forwarding.MaxConnections,
		DisableCompression:     true,
		MaxIdleConnsPerHost:    64,
		IdleConnTimeout:        90 * time.Second,
		ExpectContinueTimeout:  time.Second,
		MaxResponseHeaderBytes: int64(max(maxResponseHeaderBytes, o.limits.HeaderBytes)),
		WriteBufferSize:        32 << 10,
		ReadBufferSize:         32 << 10,
	}
}

// connectTimeout returns the timeout for dialing an origin of h, which also applies to the TLS handshake.
func (o *origins) connectTimeout(h *state.Host) time.Duration {
	if n := h.Forwarding.ConnectSeconds; n > 0 {
		return time.Duration(n) * time.Second
	}
	return o.limits.DialTimeout
}

// dialer returns a dialer that validates each address after name resolution. This prevents DNS rebinding into the
// edge's network.
func (o *origins) dialer(allowed []netip.Prefix, timeout time.Duration) *net.Dialer {
	return &net.Dialer{
		Timeout:  timeout,
		Resolver: o.resolver,
		ControlContext: func(_ context.Context, _, address string, _ syscall.RawConn) error {
			a, err := netip.ParseAddrPort(address)
			if err != nil {
				return fmt.Errorf("dial: %w", err)
			}
			return fleet.CheckOriginAddr(a.Addr(), allowed, o.ownAddrs)
		},
	}
}

// dialError is a failure to connect. Nothing was sent, so the request can be retried on another origin.
type dialError struct{ err error }

func (e *dialError) Error() string { return "dial origin: " + e.err.Error() }
func (e *dialError) Unwrap() error { return e.err }

// attemptBody is the request body of one attempt. It ignores Close, which the transport calls when it gets no
// connection, so that the next attempt can use the body.
type attemptBody struct {
	body interface {
		Read(p []byte) (int, error)
	}
	started, failed atomic.Bool
}

// Read implements io.Reader.
func (b *attemptBody) Read(p []byte) (int, error) {
	b.started.Store(true)
	n, err := b.body.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		b.failed.Store(true)
	}
	return n, err
}

// Close implements io.Closer.
func (b *attemptBody) Close() error { return nil }

// isConnectError reports whether err occurred before the request could be sent.
func isConnectError(err error) bool {
	var dial *dialError
	return errors.As(err, &dial) || isTLSError(err)
}

// classifyOriginError returns the metric label and the response status for a failed attempt.
func classifyOriginError(err error) (reason string, status int) {
	var (
		dial    *dialError
		dns     *net.DNSError
		timeout interface{ Timeout() bool }
	)
	switch {
	case errors.Is(err, errBusy):
		return "busy", http.StatusServiceUnavailable
	case errors.Is(err, fleet.ErrInvalid):
		return "forbidden_address", http.StatusBadGateway
	case errors.As(err, &timeout) && timeout.Timeout():
		return "timeout", http.StatusGatewayTimeout
	case errors.As(err, &dns):
		return "dns", http.StatusBadGateway
	case errors.As(err, &dial):
		return "dial", http.StatusBadGateway
	case isTLSError(err):
		return "tls", http.StatusBadGateway
	}
	return "protocol", http.StatusBadGateway
}

// isTLSError reports whether the handshake with an origin failed.
func isTLSError(err error) bool {
	var (
		verify *tls.CertificateVerificationError
		record tls.RecordHeaderError
		alert  tls.AlertError
		opErr  *net.OpError
	)
	// net/http does not export the type of its handshake timeout.
	return strings.HasSuffix(err.Error(), "TLS handshake timeout") || errors.As(err, &verify) ||
		errors.As(err, &record) || errors.As(err, &alert) ||
		(errors.As(err, &opErr) && opErr.Op == "remote error")
}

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

// tlsConfig returns the TLS configuration for an origin. The certificate is verified against the configured server name
// if there is one, otherwise against the origin's hostname, or against the protected hostname if the origin is an IP
// address.
func (o *origins) tlsConfig(h *state.Host, e fleet.Endpoint, certRequested *atomic.Bool) *tls.Config {
	c := &tls.Config{ServerName: e.Host, RootCAs: o.roots, MinVersion: tls.VersionTLS12}
	if e.CA != "" {
		pool, err := fleet.ParseCAs("origin", e.CA)
		if err != nil {
			pool = x509.NewCertPool() // not expected, because the CA was validated when the host was loaded; trust nothing
		}
		c.RootCAs = pool
	}
	cert := h.OriginCerts.Lookup(e)
	if cert == nil {
		cert = &tls.Certificate{} // send no certificate
	}
	// Ignore the acceptable CAs in the request, because many origins list none or the wrong ones.
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		certRequested.Store(true)
		return cert, nil
	}
	_, err := netip.ParseAddr(e.Host)
	switch {
	case e.ServerName != "":
		c.ServerName = e.ServerName
	case err != nil:
	case strings.HasPrefix(string(h.Name), "*."):
		// A wildcard is not a valid SNI value, so none is sent. The certificate must contain the wildcard literally.
		verifyWildcard(c, string(h.Name))
	default:
		c.ServerName = string(h.Name)
	}
	return c
}

// verifyWildcard makes c verify the peer's certificate against a wildcard name instead of the address in c.ServerName.
func verifyWildcard(c *tls.Config, name string) {
	roots := c.RootCAs
	c.InsecureSkipVerify = true
	c.VerifyConnection = func(cs tls.ConnectionState) error {
		chain := x509.NewCertPool()
		for _, cert := range cs.PeerCertificates[1:] {
			chain.AddCert(cert)
		}
		if _, err := cs.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: chain, DNSName: name}); err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: cs.PeerCertificates, Err: err}
		}
		return nil
	}
}

// certAlerts are the alerts (RFC 8446 section 6.2) with which an origin rejects a missing or invalid client
// certificate. The standard library does not export their codes.
var certAlerts = []string{
	"tls: certificate required", "tls: bad certificate", "tls: unsupported certificate", "tls: revoked certificate",
	"tls: expired certificate", "tls: unknown certificate", "tls: unknown certificate authority", "tls: access denied",
}

// failureReason returns the metric label for a failed attempt. An origin that rejects the client certificate sends an
// alert or just closes the connection. In TLS 1.3 the client's handshake is already complete by then, and the alert may
// be lost.
func (o *origin) failureReason(err error) string {
	reason, _ := classifyOriginError(err)
	alert := ""
	if opErr, ok := errors.AsType[*net.OpError](err); ok && opErr.Op == "remote error" {
		alert = opErr.Err.Error()
	}
	if slices.Contains(certAlerts, alert) ||
		o.certRequested.Load() && (reason == "protocol" || alert == "tls: handshake failure") {
		return "client_cert"
	}
	return reason
}
