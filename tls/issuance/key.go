package issuance

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxChain is the maximum size of a PEM chain, in bytes.
const maxChain = 64 << 10

// NewKeyAndCSR generates a P-256 key and a certificate signing request for host. The key is PKCS #8 DER and must be
// encrypted before it is stored. spki is the hex-encoded SHA-256 of the subject public key info.
func NewKeyAndCSR(host fleet.HostName) (keyPKCS8, csrDER []byte, spki string, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, "", fmt.Errorf("generate key for %s: %w", host, err)
	}
	if keyPKCS8, err = x509.MarshalPKCS8PrivateKey(key); err != nil {
		return nil, nil, "", fmt.Errorf("encode key for %s: %w", host, err)
	}
	csrDER, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{string(host)}}, key)
	if err != nil {
		return nil, nil, "", fmt.Errorf("create signing request for %s: %w", host, err)
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		return nil, nil, "", fmt.Errorf("encode public key for %s: %w", host, err)
	}
	return keyPKCS8, csrDER, digest(public), nil
}

func parseCSR(host fleet.HostName, der []byte) (*x509.CertificateRequest, error) {
	csr, err := x509.ParseCertificateRequest(der)
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return nil, fleet.Invalid("csr", "certificate signing request for %s: %v", host, err)
	}
	if len(csr.DNSNames) != 1 || csr.DNSNames[0] != string(host) ||
		len(csr.IPAddresses)+len(csr.EmailAddresses)+len(csr.URIs) > 0 || csr.Subject.CommonName != "" {
		return nil, fleet.Invalid("csr", "the certificate signing request must name only %s", host)
	}
	return csr, nil
}

// Leaf summarizes a leaf certificate.
type Leaf struct {
	NotBefore, NotAfter time.Time
	// Serial is the hex-encoded serial number.
	Serial string
	// Issuer is the distinguished name of the CA.
	Issuer string
	// SPKI is the hex-encoded SHA-256 of the subject public key info.
	SPKI string
}

// Describe summarizes the leaf of a PEM chain. It returns fleet.ErrInvalid if the chain is malformed.
func Describe(chain []byte) (Leaf, error) {
	c, err := parseLeaf(chain)
	if err != nil {
		return Leaf{}, err
	}
	return Leaf{
		NotBefore: c.NotBefore, NotAfter: c.NotAfter, Serial: c.SerialNumber.Text(16), Issuer: c.Issuer.String(),
		SPKI: digest(c.RawSubjectPublicKeyInfo),
	}, nil
}

// parseLeaf returns the leaf of chain. It parses every certificate, so a corrupt chain is caught before it is served.
func parseLeaf(chain []byte) (*x509.Certificate, error) {
	all, err := parseChain(chain)
	if err != nil {
		return nil, err
	}
	return all[0], nil
}

// parseChain returns at least one certificate, leaf first.
func parseChain(chain []byte) ([]*x509.Certificate, error) {
	if len(chain) > maxChain {
		return nil, fleet.NewError(fleet.ErrTooLarge, "chain", "certificate chain of %d bytes; the limit is %d",
			len(chain), maxChain)
	}
	var all []*x509.Certificate
	for rest := chain; ; {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			break
		}
		if block.Type != "CERTIFICATE" {
			return nil, fleet.Invalid("chain", "certificate chain contains an unexpected %q block", block.Type)
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fleet.Invalid("chain", "certificate chain: %v", err)
		}
		all = append(all, c)
	}
	if len(all) == 0 {
		return nil, fleet.Invalid("chain", "certificate chain is empty")
	}
	return all, nil
}

func digest(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}
