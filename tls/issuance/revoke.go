package issuance

import (
	"context"
	"errors"
	"fmt"

	"github.com/mholt/acmez/v3/acme"

	"github.com/edgefleet/edgefleet/fleet"
)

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
		return fleet.NewError(fleet.ErrNotFound, "account", "no account exists with the CA at %s: revoke the certificate at the CA that issued it", i.opts.Directory)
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
