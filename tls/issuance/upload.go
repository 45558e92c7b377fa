package issuance

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxUploadText is the maximum size of each PEM text of an upload, in bytes.
	maxUploadText = 256 << 10
	// maxUploadChain is the maximum length of a stored chain.
	maxUploadChain = 8
	// minRSABits and maxRSABits limit RSA key sizes. Browsers reject shorter keys, and Go rejects longer keys.
	minRSABits, maxRSABits = 2048, 8192
	// An upload gets a warning if it expires within expiryWarning or if its lifetime exceeds maxPublicLifetime.
	// Browsers enforce maxPublicLifetime for public CAs.
	expiryWarning, maxPublicLifetime = 14 * 24 * time.Hour, 398 * 24 * time.Hour
)

// Upload is a validated certificate provided by a customer.
type Upload struct {
	// Chain is the PEM chain, leaf first, without surrounding text or a trailing root. Key is PKCS #8 DER, which the
	// caller must encrypt and then clear.
	Chain string
	Key   []byte
	Leaf
	// Warnings lists reasons why clients may reject the certificate.
	Warnings []string
}

// CheckUpload validates an uploaded certificate and key against each other, the host and browser requirements. Both
// texts are PEM, and either may contain the key and certificates in any order. The key selects the leaf, and signatures
// determine the chain. Errors are fleet.ErrInvalid or fleet.ErrTooLarge and never quote the key. roots are the roots
// that browsers trust; nil means the system roots.
func CheckUpload(host fleet.HostName, chainPEM, keyPEM string, roots *x509.CertPool, now time.Time) (Upload, error) {
	if size := max(len(chainPEM), len(keyPEM)); size > maxUploadText {
		return Upload{}, fleet.NewError(fleet.ErrTooLarge, "certificate",
			"PEM text of %d bytes; the limit is %d: remove unrelated certificates", size, maxUploadText)
	}
	var b bundle
	defer b.clearKeys()
	if err := cmp.Or(b.add("certificate", chainPEM), b.add("key", keyPEM)); err != nil {
		return Upload{}, err
	}
	leaf, key, err := b.leaf(host, now)
	if err != nil {
		return Upload{}, err
	}
	certs := b.chain(leaf, roots, now)
	if err := cmp.Or(checkTimes(certs, now), checkAlgorithms(certs)); err != nil {
		return Upload{}, err
	}
	if certs, err = trimChain(certs, roots, now); err != nil {
		return Upload{}, err
	}
	u := Upload{Warnings: warnings(certs, roots, now)}
	var chain bytes.Buffer
	for _, c := range certs {
		_ = pem.Encode(&chain, &pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}) // writes to a bytes.Buffer cannot fail
	}
	u.Chain = chain.String()
	if len(u.Chain) > maxChain {
		return Upload{}, fleet.NewError(fleet.ErrTooLarge, "chain",
			"certificate chain of %d bytes; the limit is %d: remove unneeded certificates", len(u.Chain), maxChain)
	}
	if u.Leaf, err = Describe([]byte(u.Chain)); err != nil {
		return Upload{}, err
	}
	if u.Key, err = x509.MarshalPKCS8PrivateKey(key); err != nil {
		return Upload{}, fleet.Invalid("key", "the private key cannot be stored")
	}
	return u, nil
}

// checkLeaf rejects leaf certificates that browsers do not accept.
func checkLeaf(leaf *x509.Certificate) error {
	if leaf.IsCA {
		return fleet.Invalid("certificate",
			"the certificate that matches the private key (%.80s) is a CA certificate: upload the host's certificate and key",
			leaf.Subject)
	}
	if bytes.Equal(leaf.RawIssuer, leaf.RawSubject) && leaf.CheckSignature(leaf.SignatureAlgorithm,
		leaf.RawTBSCertificate, leaf.Signature) == nil {
		return fleet.Invalid("certificate",
			"the certificate is self-signed, which browsers reject: upload a certificate issued by a CA")
	}
	server := len(leaf.ExtKeyUsage)+len(leaf.UnknownExtKeyUsage) == 0
	for _, usage := range leaf.ExtKeyUsage {
		server = server || usage == x509.ExtKeyUsageServerAuth || usage == x509.ExtKeyUsageAny
	}
	if !server {
		return fleet.Invalid("certificate",
			"the certificate's extended key usage lacks serverAuth: upload a server certificate")
	}
	switch key := leaf.PublicKey.(type) {
	case *rsa.PublicKey:
		if bits := key.N.BitLen(); bits < minRSABits || bits > maxRSABits {
			return fleet.Invalid("key", "the RSA key has %d bits: use %d to %d bits, or preferably ECDSA with P-256",
				bits, minRSABits, maxRSABits)
		}
	case *ecdsa.PublicKey:
		if key.Curve != elliptic.P256() && key.Curve != elliptic.P384() {
			return fleet.Invalid("key", "browsers do not support ECDSA keys on curve %s: use P-256 or P-384",
				key.Curve.Params().Name)
		}
	case ed25519.PublicKey:
		return fleet.Invalid("key", "browsers do not support Ed25519 keys in certificates: use ECDSA with P-256")
	default:
		return fleet.Invalid("key",
			"browsers do not support the certificate's key type: use ECDSA with P-256 or P-384, or RSA with at least %d bits",
			minRSABits)
	}
	return nil
}

func checkNames(host fleet.HostName, leaf *x509.Certificate) error {
	if err := leaf.VerifyHostname(string(host)); err != nil {
		return fleet.Invalid("certificate", "the certificate is for %.300q, not for %s", leaf.DNSNames, host)
	}
	return nil
}

func checkTimes(certs []*x509.Certificate, now time.Time) error {
	const layout = "2006-01-02 15:04:05 UTC"
	for i, c := range certs {
		switch {
		case !now.Before(c.NotAfter):
			return fleet.Invalid("certificate",
				"certificate %d of the chain (%.80s) expired at %s: obtain a new certificate", i+1, c.Subject,
				c.NotAfter.UTC().Format(layout))
		case now.Before(c.NotBefore):
			return fleet.Invalid("certificate",
				"certificate %d of the chain (%.80s) is not valid before %s: upload it after that time", i+1, c.Subject,
				c.NotBefore.UTC().Format(layout))
		}
	}
	return nil
}

// isWeakSignature reports whether browsers no longer accept a.
func isWeakSignature(a x509.SignatureAlgorithm) bool {
	switch a { //nolint:exhaustive // all other algorithms are accepted
	case x509.MD2WithRSA, x509.MD5WithRSA, x509.SHA1WithRSA, x509.DSAWithSHA1, x509.ECDSAWithSHA1, x509.DSAWithSHA256,
		x509.UnknownSignatureAlgorithm:
		return true
	}
	return false
}

// isRoot reports whether c is a self-issued CA certificate.
func isRoot(c *x509.Certificate) bool { return c.IsCA && bytes.Equal(c.RawIssuer, c.RawSubject) }

// checkAlgorithms rejects a chain with a signature that browsers no longer verify.
func checkAlgorithms(certs []*x509.Certificate) error {
	for i, c := range certs {
		if isWeakSignature(c.SignatureAlgorithm) && !isRoot(c) {
			return fleet.Invalid("certificate",
				"certificate %d of the chain (%.80s) is signed with %s, which browsers reject: have it reissued with SHA-256",
				i+1, c.Subject, c.SignatureAlgorithm)
		}
	}
	return nil
}

// isTrusted reports whether the chain verifies against roots.
func isTrusted(certs []*x509.Certificate, roots *x509.CertPool, now time.Time) bool {
	pool := x509.NewCertPool()
	for _, c := range certs[1:] {
		pool.AddCert(c)
	}
	_, err := certs[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: pool, CurrentTime: now})
	return err == nil
}

// trimChain removes a trailing root and rejects a lone leaf that does not verify.
func trimChain(certs []*x509.Certificate, roots *x509.CertPool, now time.Time) ([]*x509.Certificate, error) {
	if isRoot(certs[len(certs)-1]) {
		return certs[:len(certs)-1], nil
	}
	if len(certs) == 1 && !isTrusted(certs, roots, now) {
		return nil, fleet.Invalid("certificate",
			"the chain is incomplete: the certificate was issued by %.80s; add that CA's intermediate certificate "+
				"(its fullchain file), or its root if it is a private CA", certs[0].Issuer)
	}
	return certs, nil
}

// warnings returns the reasons why clients may reject an otherwise valid chain.
func warnings(certs []*x509.Certificate, roots *x509.CertPool, now time.Time) []string {
	var out []string
	if !isTrusted(certs, roots, now) {
		out = append(out,
			fmt.Sprintf("the chain leads to %.80s, which browsers do not trust: clients that connect directly will see a "+
				"warning; this is fine behind another CDN that trusts it", certs[len(certs)-1].Issuer))
	}
	leaf := certs[0]
	if remaining := leaf.NotAfter.Sub(now); remaining < expiryWarning {
		out = append(out,
			fmt.Sprintf("the certificate expires in %d days and is not renewed automatically: upload a replacement before then",
				int(remaining/(24*time.Hour))))
	}
	if leaf.NotAfter.Sub(leaf.NotBefore) > maxPublicLifetime {
		out = append(out,
			"the certificate is valid for more than 398 days: browsers reject such certificates from public CAs")
	}
	return out
}

// UploadWarnings returns the warnings of CheckUpload for a stored chain.
func UploadWarnings(chain string, roots *x509.CertPool, now time.Time) []string {
	var b bundle
	if err := b.add("certificate", chain); err != nil || len(b.certs) == 0 {
		return nil
	}
	return warnings(b.certs, roots, now)
}

// KeyType returns a readable name for the leaf's key type, such as "RSA 2048".
func KeyType(chain []byte) string {
	leaf, err := parseLeaf(chain)
	if err != nil {
		return ""
	}
	switch key := leaf.PublicKey.(type) {
	case *rsa.PublicKey:
		return fmt.Sprintf("RSA %d", key.N.BitLen())
	case *ecdsa.PublicKey:
		return "ECDSA " + key.Curve.Params().Name
	}
	return leaf.PublicKeyAlgorithm.String()
}

// Names returns the DNS names of the leaf certificate.
func Names(chain []byte) []string {
	leaf, err := parseLeaf(chain)
	if err != nil {
		return nil
	}
	return leaf.DNSNames
}
