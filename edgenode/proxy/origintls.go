package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// tlsConfig returns the TLS configuration for an origin. The certificate is verified against the configured server name
// if there is one, otherwise against the origin's hostname, or against the protected hostname if the origin is an IP
// address.
func (o *origins) tlsConfig(h *state.Host, e fleet.Endpoint, certRequested *atomic.Bool) *tls.Config {
	c := &tls.Config{ServerName: e.Host, RootCAs: o.roots, MinVersion: tls.VersionTLS12}
	if e.CA != "" {
		pool, err := fleet.ParseCAs("origin", e.CA)
		if err != nil {
			pool = x509.NewCertPool() // validated when the host was loaded; trust nothing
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
	if slices.Contains(certAlerts, alert) || o.certRequested.Load() && (reason == "protocol" || alert == "tls: handshake failure") {
		return "client_cert"
	}
	return reason
}
