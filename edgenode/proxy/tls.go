package proxy

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/alpn"
)

// tlsConfig returns the configuration for client connections: TLS 1.3, and TLS 1.2 with AEAD suites and forward
// secrecy.
func (p *Proxy) tlsConfig() *tls.Config {
	c := &tls.Config{
		MinVersion: tls.VersionTLS12,
		// For TLS 1.2; the suites of TLS 1.3 are not configurable.
		CipherSuites: []uint16{
			tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
			tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
			tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
		},
		CurvePreferences: []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256, tls.CurveP384},
		NextProtos:       []string{"h2", "http/1.1"},
		GetCertificate:   timed(p, p.certificate),
	}
	c.WrapSession, c.UnwrapSession = p.tickets.wrap, p.tickets.unwrap
	c.GetConfigForClient = timed(p, p.configFor(c))
	return c
}

// timed wraps a handshake callback and records its duration. The metric shows whether certificate renewals or
// configuration changes delay handshakes.
func timed[T any](p *Proxy, choose func(*tls.ClientHelloInfo) (T, error)) func(*tls.ClientHelloInfo) (T, error) {
	return func(h *tls.ClientHelloInfo) (T, error) {
		start := time.Now()
		v, err := choose(h)
		p.metrics.certificate.Record(context.WithoutCancel(h.Context()), time.Since(start).Seconds())
		return v, err
	}
}

// errUnknownName has the same text as the corresponding crypto/tls error.
var errUnknownName = errors.New("no certificates configured")

// unrecognizedName is a record with the fatal alert unrecognized_name (RFC 8446 sections 5.1 and 6).
const unrecognizedName = "\x15\x03\x03\x00\x02\x02\x70"

// rejectUnknownName aborts a TLS 1.3 handshake for a name without a certificate. crypto/tls would first perform the key
// exchange, the most expensive step, and sends only internal_error for earlier rejections.
func (p *Proxy) rejectUnknownName(h *tls.ClientHelloInfo) error {
	if !slices.Contains(h.SupportedVersions, tls.VersionTLS13) {
		return nil
	}
	if c, err := p.certificate(h); c != nil || err != nil {
		return err
	}
	_, err := h.Conn.Write([]byte(unrecognizedName))
	return errors.Join(errUnknownName, err, h.Conn.Close())
}

func (p *Proxy) certificate(h *tls.ClientHelloInfo) (*tls.Certificate, error) {
	c, err := p.options.Certificates.GetCertificate(h)
	if c == nil {
		reason := "unknown_name"
		if h.ServerName == "" {
			reason = "no_name"
		}
		p.metrics.handshakeFailed(context.WithoutCancel(h.Context()), reason)
		p.recordMissingCertificate(h.ServerName)
	}
	return c, err
}

// connection is the state of a client connection. It is written during the handshake and read by later requests.
type connection struct {
	// policy is the state.Host.ClientPolicy under which the client certificate was verified.
	policy string
	routes privateRoutes
}

type connectionKey struct{}

// withConnection is the http.Server.ConnContext hook.
func withConnection(ctx context.Context, conn net.Conn) context.Context {
	c := &connection{}
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	if client, ok := conn.(*clientConn); ok {
		client.onClose = c.routes.close
	}
	return context.WithValue(ctx, connectionKey{}, c)
}

// connectionOf returns the connection state in ctx. It never returns nil.
func connectionOf(ctx context.Context) *connection {
	if c, ok := ctx.Value(connectionKey{}).(*connection); ok {
		return c
	}
	return &connection{}
}

// configFor returns the tls.Config.GetConfigForClient hook. Hosts with stricter requirements than base get a separate
// configuration. The requirements are looked up once per handshake.
func (p *Proxy) configFor(base *tls.Config) func(*tls.ClientHelloInfo) (*tls.Config, error) {
	return func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		name, ok := canonicalHost(hello.ServerName)
		if ok && alpn.IsChallenge(hello) {
			return p.alpnChallengeConfig(hello, name)
		}
		if err := p.rejectUnknownName(hello); err != nil || !ok {
			return nil, err
		}
		host := p.snapshot().Host(name)
		if host == nil || host.ClientPolicy == "" && host.MinVersion <= base.MinVersion {
			return nil, nil //nolint:nilnil // crypto/tls continues with base
		}
		c := base.Clone()
		c.GetConfigForClient = nil
		c.MinVersion = max(c.MinVersion, host.MinVersion)
		if host.ClientPolicy != "" {
			connectionOf(hello.Context()).policy = host.ClientPolicy
			enableClientAuth(c, host)
		}
		return c, nil
	}
}

// alpnChallengeConfig returns the configuration that responds to a CA's TLS-ALPN-01 challenge. If name has no pending
// challenge, the configuration has no certificate and the handshake fails.
func (p *Proxy) alpnChallengeConfig(hello *tls.ClientHelloInfo, name fleet.HostName) (*tls.Config, error) {
	c := p.snapshot().Validations[name]
	if c == nil {
		p.metrics.handshakeFailed(context.WithoutCancel(hello.Context()), "no_challenge")
		return &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{alpn.Protocol}}, nil
	}
	return alpn.Config(c), nil
}

// enableClientAuth makes c request client certificates. A session resumes only under the policy that verified its
// certificate.
func enableClientAuth(c *tls.Config, host *state.Host) {
	c.ClientCAs, c.ClientAuth = host.ClientCAs, tls.VerifyClientCertIfGiven
	if host.ClientAuth == fleet.ClientAuthRequired {
		c.ClientAuth = tls.RequireAndVerifyClientCert
	}
	mark := []byte("edgefleet-policy:" + host.ClientPolicy)
	wrap, unwrap := c.WrapSession, c.UnwrapSession
	c.WrapSession = func(cs tls.ConnectionState, s *tls.SessionState) ([]byte, error) {
		s.Extra = append(s.Extra, mark)
		return wrap(cs, s)
	}
	c.UnwrapSession = func(ticket []byte, cs tls.ConnectionState) (*tls.SessionState, error) {
		s, err := unwrap(ticket, cs)
		if err != nil || s == nil || !slices.ContainsFunc(s.Extra, func(e []byte) bool { return string(e) == string(mark) }) {
			return nil, err
		}
		return s, nil
	}
}

// connectionAllows reports whether a request for x.host may use its connection, which was established for sni. Clients
// reuse a connection for every name in its certificate (RFC 9113 section 9.1.1), and open a new connection after a 421.
//
// A client certificate is valid for the hosts of the same tenant that have the same policy. The current policy is
// compared, so a stricter policy also applies to open connections.
func (x *exchange) connectionAllows(name, sni fleet.HostName) bool {
	h, state := x.host, x.r.TLS
	if state.Version < h.MinVersion {
		return false
	}
	policy := connectionOf(x.r.Context()).policy
	if name == sni {
		return h.ClientPolicy == "" || h.ClientPolicy == policy
	}
	other := x.snapshot.Host(sni)
	return other != nil && other.Tenant == h.Tenant && h.ClientPolicy == policy
}

// setClientCertHeader forwards the verified client certificate (RFC 9440). rewrite has removed any value sent by the
// client.
func (x *exchange) setClientCertHeader(h http.Header) {
	state := x.r.TLS
	if x.host.ClientPolicy == "" || state == nil || len(state.VerifiedChains) == 0 {
		return
	}
	h.Set("Client-Cert", ":"+base64.StdEncoding.EncodeToString(state.PeerCertificates[0].Raw)+":")
}

const (
	// rereportInterval is how often a host without a certificate is reported while clients keep requesting it.
	rereportInterval = time.Minute
	// minNotifyInterval is the minimum time between two calls of Options.OnMissingCertificate.
	minNotifyInterval = 5 * time.Second
	// maxReportedHosts limits the size of missingCertTracker.reportedAt.
	maxReportedHosts = 4096
)

// missingCertTracker tracks hosts that received a TLS handshake but have no certificate. Only configured hosts are
// tracked, so clients cannot fill it with invented names.
type missingCertTracker struct {
	mu sync.Mutex
	// reportedAt is when each host was last added to pending.
	reportedAt map[fleet.HostName]time.Time
	pending    []fleet.HostName
	notifiedAt time.Time
}

// add records a host and reports whether Options.OnMissingCertificate should be called.
func (m *missingCertTracker) add(h fleet.HostName, now time.Time) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if last, ok := m.reportedAt[h]; ok && now.Sub(last) < rereportInterval || len(m.pending) >= fleet.MaxMissingCertificates {
		return false
	}
	if len(m.reportedAt) >= maxReportedHosts && !m.evictExpired(now) {
		return false
	}
	if m.reportedAt == nil {
		m.reportedAt = map[fleet.HostName]time.Time{}
	}
	m.reportedAt[h] = now
	m.pending = append(m.pending, h)
	if now.Sub(m.notifiedAt) < minNotifyInterval {
		return false
	}
	m.notifiedAt = now
	return true
}

// evictExpired deletes expired entries and reports whether there is room for another.
func (m *missingCertTracker) evictExpired(now time.Time) bool {
	for h, last := range m.reportedAt {
		if now.Sub(last) >= rereportInterval {
			delete(m.reportedAt, h)
		}
	}
	return len(m.reportedAt) < maxReportedHosts
}

func (m *missingCertTracker) take() []fleet.HostName {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := m.pending
	m.pending = nil
	slices.Sort(out)
	return out
}

// MissingCertificates returns the hosts without a certificate that clients requested since the last call, up to the
// size limit of a report.
func (p *Proxy) MissingCertificates() []fleet.HostName { return p.missingCerts.take() }

// recordMissingCertificate records a handshake without a certificate if name belongs to a configured host.
func (p *Proxy) recordMissingCertificate(name string) {
	canonical, ok := canonicalHost(name)
	s := p.options.Snapshot()
	if !ok || s == nil {
		return
	}
	h := s.Host(canonical)
	if h != nil && p.missingCerts.add(h.Name, time.Now()) && p.options.OnMissingCertificate != nil {
		p.options.OnMissingCertificate()
	}
}
