package mtls

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	pemCertificate = "CERTIFICATE"
	pemRequest     = "CERTIFICATE REQUEST"
	pemKey         = "PRIVATE KEY"
	// maxPEM is the maximum size of a PEM certificate or request. Those created here are under 1 KiB.
	maxPEM = 16 << 10
)

// NewKey generates an ECDSA P-256 key.
func NewKey() (*ecdsa.PrivateKey, error) {
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate key: %w", err)
	}
	return k, nil
}

// EncodeKey encodes k as PEM-wrapped PKCS #8.
func EncodeKey(k *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(k)
	if err != nil {
		return nil, fmt.Errorf("encode key: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: pemKey, Bytes: der}), nil
}

// ParseKey parses the output of EncodeKey.
func ParseKey(b []byte) (*ecdsa.PrivateKey, error) {
	der, err := decodeSinglePEM(b, pemKey)
	if err != nil {
		return nil, err
	}
	parsed, err := x509.ParsePKCS8PrivateKey(der)
	key, ok := parsed.(*ecdsa.PrivateKey)
	if err != nil || !ok {
		return nil, fleet.NewError(fleet.ErrCorrupt, "identity", "the stored key is corrupt or is not an ECDSA key")
	}
	return key, nil
}

// CSR returns a PEM certificate signing request for k. It contains no names, because the CA uses only the public key.
func CSR(k crypto.Signer) ([]byte, error) {
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, k)
	if err != nil {
		return nil, fmt.Errorf("create signing request: %w", err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: pemRequest, Bytes: der}), nil
}

// ParseCSR verifies the signature of a signing request and returns its public key. All other fields are ignored.
func ParseCSR(b []byte) (crypto.PublicKey, error) {
	der, err := decodeSinglePEM(b, pemRequest)
	if err != nil {
		return nil, err
	}
	r, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, fleet.Invalid("csr", "the signing request is malformed: %v", err)
	}
	// Check the key first, because verifying a signature from a huge RSA key is a denial-of-service vector.
	if err := checkKey(r.PublicKey); err != nil {
		return nil, err
	}
	if err := r.CheckSignature(); err != nil {
		return nil, fleet.Invalid("csr", "the signing request is not signed by its own key")
	}
	return r.PublicKey, nil
}

// SPKI returns the hex-encoded SHA-256 of the subject public key info.
func SPKI(pub crypto.PublicKey) (string, error) {
	der, err := x509.MarshalPKIXPublicKey(pub)
	if err != nil {
		return "", fmt.Errorf("encode public key: %w", err)
	}
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:]), nil
}

// PoolFromPEM returns a pool of exactly the given certificates. Each argument must contain one or more PEM
// certificates.
func PoolFromPEM(certs ...[]byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	for i, b := range certs {
		rest := b
		found := 0
		for {
			var block *pem.Block
			if block, rest = pem.Decode(rest); block == nil {
				break
			}
			cert, err := x509.ParseCertificate(block.Bytes)
			if block.Type != pemCertificate || err != nil {
				return nil, fleet.Invalid("ca", "block %d of trust bundle %d is not a certificate", found+1, i+1)
			}
			pool.AddCert(cert)
			found++
		}
		if found == 0 || len(bytes.TrimSpace(rest)) > 0 {
			return nil, fleet.Invalid("ca", "trust bundle %d is empty or contains data other than PEM certificates", i+1)
		}
	}
	return pool, nil
}

// ServerChain concatenates a leaf and its CA certificate. API listeners send both so that PinnedTLS can find the CA.
func ServerChain(leafPEM, caPEM []byte) []byte {
	chain := append(bytes.TrimSpace(bytes.Clone(leafPEM)), '\n')
	return append(append(chain, bytes.TrimSpace(caPEM)...), '\n')
}

// checkKey accepts only key types that are strong enough and cheap to verify.
func checkKey(pub crypto.PublicKey) error {
	switch k := pub.(type) {
	case *ecdsa.PublicKey:
		if k.Curve == elliptic.P256() || k.Curve == elliptic.P384() {
			return nil
		}
	case ed25519.PublicKey:
		return nil
	}
	return fleet.Invalid("csr", "unsupported key type: use ECDSA P-256, ECDSA P-384 or Ed25519")
}

func parseCertificate(b []byte) (*x509.Certificate, error) {
	der, err := decodeSinglePEM(b, pemCertificate)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fleet.Invalid("certificate", "the certificate is malformed: %v", err)
	}
	return cert, nil
}

// decodeSinglePEM decodes exactly one PEM block of the given type.
func decodeSinglePEM(b []byte, kind string) ([]byte, error) {
	name := strings.ToLower(kind)
	if len(b) > maxPEM {
		return nil, fleet.NewError(fleet.ErrTooLarge, "pem", "the %s is %d bytes; the limit is %d", name, len(b), maxPEM)
	}
	block, rest := pem.Decode(b)
	if block == nil || block.Type != kind || len(bytes.TrimSpace(rest)) > 0 {
		return nil, fleet.Invalid("pem", "expected exactly one %s in PEM", name)
	}
	return block.Bytes, nil
}

// validDNSName reports whether s is a lowercase name with at least one label, such as localhost.
func validDNSName(s string) bool {
	if len(s) > 253 {
		return false
	}
	for l := range strings.SplitSeq(s, ".") {
		if fleet.ValidateID("label", l) != nil {
			return false
		}
	}
	return true
}
