package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"time"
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

// timed records the duration of a handshake callback. Certificate renewals and configuration changes must not delay it.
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
