// Package mtls implements the identities of members and nodes: private CAs, keys, certificate signing requests, and TLS
// configurations that authenticate and authorize peers.
//
// An identity is a single SPIFFE ID in a URI SAN (see fleet.ParseSPIFFE). Member addresses are never verified; clients
// verify MemberServerName instead. The package makes no network calls and takes the issuance time as an argument.
// Issued and revoked certificates are tracked in the replicated state, not here. Identity files may be replaced while a
// process runs. If they are unreadable, the last valid pair stays in use.
package mtls

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"net/netip"
	"net/url"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	nodeCertLifetime   = 24 * time.Hour
	memberCertLifetime = 365 * 24 * time.Hour
	serverCertLifetime = 365 * 24 * time.Hour
	// backdate is subtracted from NotBefore to tolerate peers whose clocks are slightly behind.
	backdate = 5 * time.Minute
	// maxServerHosts is the maximum number of names and addresses in an API certificate.
	maxServerHosts = 64
)

// CA is a private certificate authority and its key. Members, nodes and the API use separate CAs, so a certificate of
// one kind is never valid as another.
type CA struct {
	cert   *x509.Certificate
	key    *ecdsa.PrivateKey
	keyDER []byte
}

// NewCA creates a self-signed CA.
func NewCA(name string, now time.Time, lifetime time.Duration) (*CA, error) {
	key, err := NewKey()
	if err != nil {
		return nil, fmt.Errorf("create CA: %w", err)
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: name, Organization: []string{"Edgefleet"}},
		NotBefore:             now.Add(-backdate),
		NotAfter:              now.Add(lifetime),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create CA: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("create CA: %w", err)
	}
	return newCA(cert, key)
}

// LoadCA restores a CA from the output of CertPEM and KeyDER.
func LoadCA(certPEM, keyDER []byte) (*CA, error) {
	cert, err := parseCertificate(certPEM)
	if err != nil {
		return nil, fmt.Errorf("load CA: %w", err)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(keyDER)
	if err != nil {
		return nil, fleet.NewError(fleet.ErrCorrupt, "ca", "the key of CA %s is not in PKCS #8 format",
			cert.Subject.CommonName)
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok || !key.PublicKey.Equal(cert.PublicKey) {
		return nil, fleet.NewError(fleet.ErrCorrupt, "ca", "the key of CA %s does not match its certificate",
			cert.Subject.CommonName)
	}
	if !cert.IsCA {
		return nil, fleet.NewError(fleet.ErrCorrupt, "ca", "certificate %s is not a CA certificate", cert.Subject.CommonName)
	}
	return newCA(cert, key)
}

func newCA(cert *x509.Certificate, key *ecdsa.PrivateKey) (*CA, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode CA key: %w", err)
	}
	return &CA{cert: cert, key: key, keyDER: der}, nil
}

// CertPEM returns the CA certificate in PEM format.
func (c *CA) CertPEM() []byte { return encodeCertificate(c.cert.Raw) }

// KeyDER returns the private key in PKCS #8 format. The caller must encrypt it before storing or sending it.
func (c *CA) KeyDER() []byte { return bytes.Clone(c.keyDER) }

// Pool returns a pool that contains only this CA.
func (c *CA) Pool() *x509.CertPool {
	p := x509.NewCertPool()
	p.AddCert(c.cert)
	return p
}

// Fingerprint returns the hex-encoded SHA-256 of the CA certificate. Join tokens pin this value.
func (c *CA) Fingerprint() string { return fingerprint(c.cert) }

// NotAfter returns the expiry time of the CA. No certificate that it signs expires later.
func (c *CA) NotAfter() time.Time { return c.cert.NotAfter }

// String returns the name of the CA without its key.
func (c *CA) String() string { return "certificate authority " + c.cert.Subject.CommonName }

// GoString is like String, for the %#v verb.
func (c *CA) GoString() string { return c.String() }

// SignNode issues a client-only node certificate that is valid for 24 hours.
func (c *CA) SignNode(cluster fleet.ClusterID, n fleet.NodeID, pub crypto.PublicKey, now time.Time) ([]byte, error) {
	if err := fleet.ValidateID("node", n); err != nil {
		return nil, err
	}
	return c.signIdentity(cluster, fleet.NodeSPIFFE(cluster, n), pub, now, &x509.Certificate{
		Subject:     pkix.Name{CommonName: string(n)},
		NotAfter:    now.Add(nodeCertLifetime),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
}

// SignMember issues a member certificate for client and server use that is valid for one year.
func (c *CA) SignMember(cluster fleet.ClusterID, m fleet.MemberID, pub crypto.PublicKey, now time.Time) ([]byte, error) {
	return c.SignJoined(cluster, m, "", pub, now)
}

// SignJoined is like SignMember but also records the member's join token ID in the certificate. The token ID
// distinguishes the member from a later member that reuses its ID.
func (c *CA) SignJoined(
	cluster fleet.ClusterID, m fleet.MemberID, join fleet.TokenID, pub crypto.PublicKey, now time.Time,
) ([]byte, error) {
	if err := fleet.ValidateID("member", m); err != nil {
		return nil, err
	}
	return c.signIdentity(cluster, fleet.MemberSPIFFE(cluster, m), pub, now, &x509.Certificate{
		Subject:     pkix.Name{CommonName: string(m), SerialNumber: string(join)},
		NotAfter:    now.Add(memberCertLifetime),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
		DNSNames:    []string{MemberServerName(cluster)},
	})
}

// SignServer issues an API server certificate for the given names and addresses that is valid for one year.
func (c *CA) SignServer(hosts []string, pub crypto.PublicKey, now time.Time) ([]byte, error) {
	if len(hosts) == 0 || len(hosts) > maxServerHosts {
		return nil, fleet.Invalid("hosts", "the API certificate has %d names: specify 1 to %d", len(hosts), maxServerHosts)
	}
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "edgefleet api"},
		NotAfter:    now.Add(serverCertLifetime),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, h := range hosts {
		if a, err := netip.ParseAddr(h); err == nil {
			template.IPAddresses = append(template.IPAddresses, a.Unmap().WithZone("").AsSlice())
		} else if validDNSName(h) {
			template.DNSNames = append(template.DNSNames, h)
		} else {
			return nil, fleet.Invalid("hosts", "%q is neither a DNS name nor an IP address", h)
		}
	}
	return c.sign(template, pub, now)
}

// MemberServerName returns the DNS name in every member certificate. Clients verify it instead of addresses, which can
// change.
func MemberServerName(c fleet.ClusterID) string {
	return "member." + string(c) + ".edgefleet.internal"
}

func (c *CA) signIdentity(
	cluster fleet.ClusterID, spiffe string, pub crypto.PublicKey, now time.Time, template *x509.Certificate,
) ([]byte, error) {
	if err := fleet.ValidateID("cluster", cluster); err != nil {
		return nil, err
	}
	id, err := url.Parse(spiffe)
	if err != nil {
		return nil, fmt.Errorf("sign certificate: %w", err)
	}
	template.URIs = []*url.URL{id}
	return c.sign(template, pub, now)
}

// sign completes template with the fields common to all leaves and signs it. NotAfter is capped at the CA's expiry,
// because a longer-lived leaf would fail verification later with a less obvious cause.
func (c *CA) sign(template *x509.Certificate, pub crypto.PublicKey, now time.Time) ([]byte, error) {
	if err := checkKey(pub); err != nil {
		return nil, err
	}
	if !now.Before(c.cert.NotAfter) {
		return nil, fleet.NewError(fleet.ErrUnavailable, "ca",
			"%s expired at %s and cannot sign certificates: rotate it", c, c.cert.NotAfter.UTC().Format(time.RFC3339))
	}
	template.NotBefore = now.Add(-backdate)
	if template.NotAfter.After(c.cert.NotAfter) {
		template.NotAfter = c.cert.NotAfter
	}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.BasicConstraintsValid = true
	der, err := x509.CreateCertificate(rand.Reader, template, c.cert, pub, c.key)
	if err != nil {
		return nil, fmt.Errorf("sign certificate: %w", err)
	}
	return encodeCertificate(der), nil
}

func fingerprint(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.Raw)
	return hex.EncodeToString(sum[:])
}

func encodeCertificate(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: pemCertificate, Bytes: der})
}
