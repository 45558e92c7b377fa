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
		return "refused_address", http.StatusBadGateway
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
	return strings.HasSuffix(err.Error(), "TLS handshake timeout") || errors.As(err, &verify) || errors.As(err, &record) || errors.As(err, &alert) ||
		(errors.As(err, &opErr) && opErr.Op == "remote error")
}
