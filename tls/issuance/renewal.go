package issuance

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/edgefleet/edgefleet/fleet"
)

// Window is the renewal window that a CA suggests through ACME Renewal Information (ARI, RFC 9773).
type Window struct {
	Start, End time.Time
	// Explanation is the optional URL of a page that explains the window.
	Explanation string
	// NextCheck is when the CA should be polled again, or zero if it did not specify a time.
	NextCheck time.Time
}

// Renewal fetches the suggested renewal window for a certificate. ok is false if the CA does not support ARI. CA and
// network errors are a *Problem.
func (i *Issuer) Renewal(ctx context.Context, chain []byte) (w Window, ok bool, err error) {
	leaf, err := parseLeaf(chain)
	if err != nil {
		return Window{}, false, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	f := &flow{issuer: i}
	ctx = context.WithValue(ctx, flowKey{}, f)
	if _, err := i.getDirectory(ctx); err != nil {
		return Window{}, false, f.classifyError(ctx, err)
	}
	info, err := i.client.GetRenewalInfo(ctx, leaf)
	switch {
	case errors.Is(err, acme.ErrUnsupported):
		return Window{}, false, nil
	case err != nil:
		return Window{}, false, f.classifyError(ctx, err)
	}
	w = Window{
		Start: info.SuggestedWindow.Start.UTC(), End: info.SuggestedWindow.End.UTC(),
		Explanation: sanitize(info.ExplanationURL),
	}
	if info.RetryAfter != nil {
		w.NextCheck = info.RetryAfter.UTC()
	}
	return w, true, nil
}

// problemUntrusted is the Problem type for an untrusted chain. ACME does not define it.
const problemUntrusted = "untrusted"

// CheckReplacement returns a *Problem if the current chain, old, verifies against roots and its replacement, chain,
// does not. Such a replacement would break clients. Nil roots means the system roots.
//
// Any replacement is accepted if old has expired or does not verify, as with a private CA unknown to this member.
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
		return &Problem{
			Type: problemUntrusted,
			Detail: sanitize(fmt.Sprintf("the new certificate chain is untrusted, but the current chain is trusted: %v",
				err)), OrderEnded: true, err: err,
		}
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

// Revoke revokes a certificate using the account that ordered it (RFC 8555 section 7.6). It is idempotent. CA and
// network errors are a *Problem. It returns fleet.ErrNotFound if there is no account with the CA.
func (i *Issuer) Revoke(ctx context.Context, chain []byte, reason fleet.RevocationReason) error {
	leaf, err := parseLeaf(chain)
	if err != nil {
		return err
	}
	if err := reason.Validate(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	f := &flow{issuer: i}
	ctx = context.WithValue(ctx, flowKey{}, f)
	account, ok, err := f.loadAccount(ctx)
	if err != nil {
		return err
	}
	if !ok {
		return fleet.NewError(fleet.ErrNotFound, "account",
			"no account exists with the CA at %s: revoke the certificate at the CA that issued it", i.opts.Directory)
	}
	if _, err := i.getDirectory(ctx); err != nil {
		return f.classifyError(ctx, err)
	}
	err = i.client.RevokeCertificate(ctx, account, leaf, nil, reason.Code())
	var p acme.Problem
	if err == nil || errors.As(err, &p) && p.Type == acme.ProblemTypeAlreadyRevoked {
		return nil
	}
	return fmt.Errorf("revoke the certificate with serial %s: %w", leaf.SerialNumber.Text(16), f.classifyError(ctx, err))
}
