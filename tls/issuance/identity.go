package issuance

import (
	"context"

	"github.com/edgefleet/edgefleet/fleet"
)

// Identity returns the identity that CAA records must authorize. The domains come from the CA's directory, or from
// Options.CAA if the directory lists none or is unreachable, and may be empty. The account URI (RFC 8657) is set once
// an account exists.
func (i *Issuer) Identity(ctx context.Context) (fleet.CAIdentity, error) {
	id := fleet.CAIdentity{Domains: i.opts.CAA}
	f := &flow{issuer: i}
	d, err := i.getDirectory(ctx)
	switch {
	case err != nil && len(i.opts.CAA) == 0:
		return id, f.classifyError(ctx, err)
	case err == nil && d.Meta != nil && len(d.Meta.CAAIdentities) > 0:
		id.Domains = d.Meta.CAAIdentities
	}
	i.mu.Lock()
	id.Account = i.accountURL
	i.mu.Unlock()
	if id.Account == "" {
		a, _, err := f.loadAccount(ctx)
		if err != nil {
			return id, err
		}
		id.Account = a.Location
		i.setAccountURL(a.Location)
	}
	return id, nil
}

// setAccountURL caches the URL of the ACME account.
func (i *Issuer) setAccountURL(location string) {
	i.mu.Lock()
	i.accountURL = location
	i.mu.Unlock()
}
