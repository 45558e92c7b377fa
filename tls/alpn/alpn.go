// Package alpn implements the server side of the ACME TLS-ALPN-01 challenge (RFC 8737). It recognizes a CA's validation
// handshake and creates the validation certificate. The package is stateless: the caller decides which names have a
// pending challenge.
package alpn

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"math/big"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Protocol is the ALPN protocol that a CA negotiates for validation.
const Protocol = "acme-tls/1"

// certLifetime is the lifetime of a validation certificate. CAs do not check it.
const certLifetime = 24 * time.Hour

// oidACMEIdentifier is id-pe-acmeIdentifier.
var oidACMEIdentifier = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 7, 1, 31}

// IsChallenge reports whether h is a validation handshake, which offers Protocol and no other protocol.
func IsChallenge(h *tls.ClientHelloInfo) bool {
	return len(h.SupportedProtos) == 1 && h.SupportedProtos[0] == Protocol
}

// Certificate creates the self-signed validation certificate for host from the key authorization. Its private key is
// single-use and stays in memory.
func Certificate(host fleet.HostName, keyAuthorization string) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate validation key for %s: %w", host, err)
	}
	digest := sha256.Sum256([]byte(keyAuthorization))
	value, err := asn1.Marshal(digest[:])
	if err != nil {
		return nil, fmt.Errorf("encode key authorization for %s: %w", host, err)
	}
	now := time.Now()
	c := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "ACME challenge"}, DNSNames: []string{string(host)},
		NotBefore: now.Add(-certLifetime), NotAfter: now.Add(certLifetime), KeyUsage: x509.KeyUsageDigitalSignature,
		ExtraExtensions: []pkix.Extension{{Id: oidACMEIdentifier, Critical: true, Value: value}},
	}
	der, err := x509.CreateCertificate(rand.Reader, c, c, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create validation certificate for %s: %w", host, err)
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}

// Config returns the TLS configuration for a validation handshake that presents c.
func Config(c *tls.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, NextProtos: []string{Protocol}, Certificates: []tls.Certificate{*c},
		SessionTicketsDisabled: true,
	}
}
