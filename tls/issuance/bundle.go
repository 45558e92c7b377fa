package issuance

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxBundleCerts and maxBundleKeys limit an upload. A system's whole CA bundle fits.
	maxBundleCerts, maxBundleKeys = 256, 8
	// maxIssuerCandidates limits the signatures that are verified to find the issuer of one certificate.
	maxIssuerCandidates = 8
)

// bundle holds the certificates and private keys of an upload, in no particular order.
type bundle struct {
	certs []*x509.Certificate
	keys  []*pem.Block
}

// add reads the PEM blocks in text. It ignores duplicate certificates, text between blocks such as OpenSSL's bag
// attributes, and unrelated blocks such as EC or DH parameters. field is the request field that errors refer to.
func (b *bundle) add(field, text string) error {
	const begin = "-----BEGIN "
	// Splitting also separates blocks that follow a byte order mark or a file without a final newline.
	for i, part := range strings.Split(text, begin)[1:] {
		block, _ := pem.Decode([]byte(begin + strings.ReplaceAll(part, "\ufeff", "")))
		switch {
		case block == nil:
			return fleet.Invalid(field, "PEM block %d is truncated or corrupt: export the file again", i+1)
		case block.Type == "PKCS7":
			return fleet.Invalid(field,
				"PKCS #7 is not supported: convert the file with 'openssl pkcs7 -print_certs -in FILE -out chain.pem'")
		case strings.HasSuffix(block.Type, "PRIVATE KEY"):
			b.keys = append(b.keys, block)
		case block.Type == "CERTIFICATE":
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return fleet.Invalid(field, "the certificate in PEM block %d cannot be read (%v): remove or replace it",
					i+1, err)
			}
			if !slices.ContainsFunc(b.certs, c.Equal) {
				b.certs = append(b.certs, c)
			}
		}
		if len(b.certs) > maxBundleCerts || len(b.keys) > maxBundleKeys {
			return fleet.NewError(fleet.ErrTooLarge, field,
				"more than %d certificates or %d private keys: upload only the host's "+
					"certificate, its intermediates and its key", maxBundleCerts, maxBundleKeys)
		}
	}
	return nil
}

// clearKeys overwrites the decoded key material.
func (b *bundle) clearKeys() {
	for _, block := range b.keys {
		clear(block.Bytes)
	}
}

// leaf returns the certificate to serve for host, and its private key. Of several usable certificates that match a key,
// it selects the one that expires last.
func (b *bundle) leaf(host fleet.HostName, now time.Time) (*x509.Certificate, crypto.Signer, error) {
	if len(b.certs) == 0 {
		return nil, nil, fleet.Invalid("certificate",
			"there is no certificate: provide it in PEM format, starting with -----BEGIN CERTIFICATE-----")
	}
	if len(b.keys) == 0 {
		return nil, nil, fleet.Invalid("key",
			"there is no private key: provide it in PEM format, starting with -----BEGIN PRIVATE KEY-----")
	}
	keys := make([]crypto.Signer, len(b.keys))
	for i, block := range b.keys {
		var err error
		if keys[i], err = parsePrivateKey(block); err != nil {
			return nil, nil, err
		}
	}
	var rejected error
	byExpiry := func(a, b *x509.Certificate) int { return b.NotAfter.Compare(a.NotAfter) }
	for _, c := range slices.SortedStableFunc(slices.Values(b.certs), byExpiry) {
		i := slices.IndexFunc(keys, func(key crypto.Signer) bool {
			public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
			return ok && public.Equal(c.PublicKey)
		})
		if i < 0 {
			continue
		}
		err := cmp.Or(checkLeaf(c), checkNames(host, c), checkTimes([]*x509.Certificate{c}, now))
		if err == nil {
			return c, keys[i], nil
		}
		rejected = cmp.Or(rejected, err)
	}
	if rejected != nil {
		return nil, nil, rejected
	}
	return nil, nil, fleet.Invalid("key",
		"the private key does not belong to any of the certificates: use the key that signed the certificate request")
}

// parsePrivateKey parses a PKCS #8, PKCS #1 or SEC 1 key. Its errors never quote the key.
func parsePrivateKey(block *pem.Block) (crypto.Signer, error) {
	if block.Type == "ENCRYPTED PRIVATE KEY" || block.Headers["DEK-Info"] != "" {
		return nil, fleet.Invalid("key",
			"the private key is encrypted: decrypt it first, for example with 'openssl pkey -in FILE -out "+
				"FILE.plain'; Edgefleet encrypts it before storing it")
	}
	var key any
	var err error
	switch block.Type {
	case "RSA PRIVATE KEY":
		key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
	case "EC PRIVATE KEY":
		key, err = x509.ParseECPrivateKey(block.Bytes)
	default:
		key, err = x509.ParsePKCS8PrivateKey(block.Bytes)
	}
	signer, ok := key.(crypto.Signer)
	if err != nil || !ok {
		return nil, fleet.Invalid("key", "the private key cannot be read: provide it as PKCS #8, PKCS #1 or SEC 1")
	}
	return signer, nil
}

// chain returns leaf followed by its issuers in order, and omits all other certificates.
//
// It prefers a path to one of roots (nil means the system roots), then a path to an uploaded root. A valid cross-signed
// certificate above that path is kept, because older clients may need it. If neither path exists, the result may
// contain an expired or weakly signed issuer, so that the caller can report the cause.
func (b *bundle) chain(leaf *x509.Certificate, roots *x509.CertPool, now time.Time) []*x509.Certificate {
	intermediates, uploadedRoots := x509.NewCertPool(), x509.NewCertPool()
	for _, c := range b.certs {
		if isRoot(c) {
			uploadedRoots.AddCert(c)
		} else {
			intermediates.AddCert(c)
		}
	}
	chain, verified := []*x509.Certificate{leaf}, false
	for _, pool := range []*x509.CertPool{roots, uploadedRoots} {
		if paths, err := leaf.Verify(x509.VerifyOptions{
			Roots: pool, Intermediates: intermediates, CurrentTime: now,
		}); err == nil {
			path := slices.MaxFunc(paths, func(a, b []*x509.Certificate) int { return len(a) - len(b) })
			chain, verified = path[:max(1, len(path)-1)], true
			break
		}
	}
	usable := func(c *x509.Certificate) bool {
		return checkTimes([]*x509.Certificate{c}, now) == nil && (isRoot(c) || !isWeakSignature(c.SignatureAlgorithm))
	}
	for len(chain) < maxUploadChain && !isRoot(chain[len(chain)-1]) {
		issuers := b.issuers(chain)
		i := slices.IndexFunc(issuers, func(c *x509.Certificate) bool { return usable(c) && !isRoot(c) })
		if i < 0 {
			i = slices.IndexFunc(issuers, usable)
		}
		if i < 0 && (verified || len(issuers) == 0) {
			break
		}
		chain = append(chain, issuers[max(i, 0)])
	}
	return chain
}

// issuers returns the CA certificates that signed the last certificate of chain, except those that would form a cycle.
func (b *bundle) issuers(chain []*x509.Certificate) []*x509.Certificate {
	last := chain[len(chain)-1]
	var named []*x509.Certificate
	for _, c := range b.certs {
		cyclic := func(o *x509.Certificate) bool {
			return bytes.Equal(o.RawSubjectPublicKeyInfo, c.RawSubjectPublicKeyInfo) ||
				!isRoot(c) && bytes.Equal(o.RawSubject, c.RawIssuer)
		}
		if c.IsCA && bytes.Equal(c.RawSubject, last.RawIssuer) && !slices.ContainsFunc(chain, cyclic) {
			named = append(named, c)
		}
	}
	named = named[:min(len(named), maxIssuerCandidates)]
	return slices.DeleteFunc(named, func(c *x509.Certificate) bool { return last.CheckSignatureFrom(c) != nil })
}
