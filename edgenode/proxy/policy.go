package proxy

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"net"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/alpn"
)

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
