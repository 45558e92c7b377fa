package issuance

import (
	"crypto/x509"
	"fmt"
	"time"
)

// problemUntrusted is the Problem type for an untrusted chain. ACME does not define it.
const problemUntrusted = "untrusted"

// CheckReplacement returns a *Problem if replacing the current chain old with chain would break clients, because old
// verifies against roots and chain does not. Nil roots means the system roots. If old has expired or does not verify
// either, as with a private CA unknown to this member, any replacement is accepted.
func CheckReplacement(old, chain []byte, roots *x509.CertPool, now time.Time) error {
	oldCerts, err := parseChain(old)
	if err != nil || !now.Before(oldCerts[0].NotAfter) || verify(oldCerts, roots) != nil {
		return nil
	}
	newCerts, err := parseChain(chain)
	if err != nil {
		return err
	}
	if err := verify(newCerts, roots); err != nil {
		return &Problem{Type: problemUntrusted, Detail: sanitize(fmt.Sprintf("the new certificate chain is untrusted, but the current chain is trusted: %v", err)), OrderEnded: true, err: err}
	}
	return nil
}

// verify checks that chain leads to one of roots using only its own intermediates. It verifies at the midpoint of the
// leaf's lifetime, so clock skew does not affect the result.
func verify(chain []*x509.Certificate, roots *x509.CertPool) error {
	leaf, intermediates := chain[0], x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	middle := leaf.NotBefore.Add(leaf.NotAfter.Sub(leaf.NotBefore) / 2)
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, CurrentTime: middle})
	return err
}
