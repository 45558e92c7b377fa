package issuance

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/mholt/acmez/v3/acme"

	"github.com/edgefleet/edgefleet/fleet"
)

// storedAccount is the stored form of an ACME account. The key is stored before registration, so an account whose URL
// was never stored can be recovered from its key.
type storedAccount struct {
	Key      []byte `json:"key"` // PKCS #8 DER
	Location string `json:"location,omitempty"`
	Orders   string `json:"orders,omitempty"`
}

// accountStorageKey returns the storage key of the account with this CA.
func (i *Issuer) accountStorageKey() string {
	name := strings.NewReplacer("https://", "", "http://", "", ":", "_", "/", "_", "?", "_").Replace(i.opts.Directory)
	return "acme/" + name + "/account.key"
}

// account loads the ACME account, registering it first if necessary.
func (f *flow) account(ctx context.Context) (acme.Account, error) {
	i := f.issuer
	if a, ok, err := f.loadAccount(ctx); err != nil || ok {
		return a, err
	}
	if err := i.opts.Storage.Lock(ctx, i.accountStorageKey()); err != nil {
		return acme.Account{}, f.fail(fmt.Errorf("lock ACME account: %w", err))
	}
	defer func() { _ = i.opts.Storage.Unlock(context.WithoutCancel(ctx), i.accountStorageKey()) }() // the lease expires if unlocking fails
	a, ok, err := f.loadAccount(ctx)
	if err != nil || ok {
		return a, err
	}
	if a.PrivateKey == nil {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			return a, f.fail(fmt.Errorf("generate ACME account key: %w", err))
		}
		if err := f.storeAccount(ctx, acme.Account{PrivateKey: key}); err != nil {
			return a, err
		}
		a.PrivateKey = key
	}
	if a, err = f.register(ctx, a.PrivateKey); err != nil {
		return a, err
	}
	return a, f.storeAccount(ctx, a)
}

// register creates the ACME account for key, or returns the existing account.
func (f *flow) register(ctx context.Context, key crypto.Signer) (acme.Account, error) {
	i := f.issuer
	a := acme.Account{PrivateKey: key, TermsOfServiceAgreed: true}
	if i.opts.Email != "" {
		a.Contact = []string{"mailto:" + i.opts.Email}
	}
	d, err := i.getDirectory(ctx)
	if err != nil {
		return a, err
	}
	switch e := i.opts.ExternalAccount; {
	case e != nil:
		if err := a.SetExternalAccountBinding(ctx, i.client, acme.EAB{KeyID: e.KeyID, MACKey: e.MACKey}); err != nil {
			return a, f.fail(fleet.Invalid("acme.external_account",
				"invalid external account binding: the MAC key must be base64url-encoded: %v", err))
		}
	case d.Meta != nil && d.Meta.ExternalAccountRequired:
		return a, f.fail(fleet.Invalid("acme.external_account",
			"the CA at %s requires an external account binding: set acme.external_account_id and "+
				"acme.external_account_key_file to the credentials from the CA", i.opts.Directory))
	}
	a, err = i.client.NewAccount(ctx, a)
	if err != nil {
		return a, fmt.Errorf("register account: %w", err)
	}
	return a, nil
}

// loadAccount loads the stored account and reports whether it is known to be registered. If only the key was stored, it
// returns that key and false.
func (f *flow) loadAccount(ctx context.Context) (acme.Account, bool, error) {
	b, err := f.issuer.opts.Storage.Load(ctx, f.issuer.accountStorageKey())
	if errors.Is(err, fs.ErrNotExist) {
		return acme.Account{}, false, nil
	}
	if err != nil {
		return acme.Account{}, false, f.fail(fmt.Errorf("load ACME account: %w", err))
	}
	defer clear(b)
	var s storedAccount
	err = fleet.DecodeStrict(b, &s)
	var key any
	if err == nil {
		key, err = x509.ParsePKCS8PrivateKey(s.Key)
	}
	signer, ok := key.(*ecdsa.PrivateKey)
	if err != nil || !ok {
		return acme.Account{}, false, f.fail(fleet.NewError(fleet.ErrCorrupt, "account",
			"the stored ACME account for %s is corrupt", f.issuer.opts.Directory))
	}
	return acme.Account{
		Status: acme.StatusValid, PrivateKey: signer, Location: s.Location, Orders: s.Orders,
	}, s.Location != "", nil
}

func (f *flow) storeAccount(ctx context.Context, a acme.Account) error {
	der, err := x509.MarshalPKCS8PrivateKey(a.PrivateKey)
	if err != nil {
		return f.fail(fmt.Errorf("encode ACME account key: %w", err))
	}
	b, err := json.Marshal(storedAccount{Key: der, Location: a.Location, Orders: a.Orders})
	clear(der)
	if err != nil {
		return f.fail(fmt.Errorf("encode ACME account: %w", err))
	}
	defer clear(b)
	if err := f.issuer.opts.Storage.Store(ctx, f.issuer.accountStorageKey(), b); err != nil {
		return f.fail(fmt.Errorf("store ACME account: %w", err))
	}
	f.issuer.setAccountURL(a.Location)
	return nil
}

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
