package issuance_test

import (
	"context"
	"crypto/elliptic"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/issuance"
	"github.com/edgefleet/edgefleet/tls/issuance/pebble"
	"github.com/edgefleet/edgefleet/tls/issuance/pebbletest"
)

func TestRenewal_WindowAndReplaces(t *testing.T) {
	e, ca := setupPebble(t, 0)
	i := newIssuer(t, e, ca.Directory, ca.Roots, &certmagic.FileStorage{Path: t.TempDir()})
	chain, _, err := order(t, i, "renewed.example.com", fleet.ChallengeDNS01)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := issuance.Describe(chain)
	if err != nil {
		t.Fatal(err)
	}
	w, ok, err := i.Renewal(t.Context(), chain)
	if err != nil || !ok || !w.End.After(w.Start) || w.Start.Before(leaf.NotBefore) || w.End.After(leaf.NotAfter) ||
		!w.NextCheck.After(time.Now()) {
		t.Fatalf("Renewal() = %+v, %v, %v", w, ok, err)
	}
	var saved []string
	for n, want := range []int{1, 1} { // an already replaced certificate is renewed without the replaces field
		_, csr, _, err := issuance.NewKeyAndCSR("renewed.example.com")
		if err != nil {
			t.Fatal(err)
		}
		r := request("renewed.example.com", csr, fleet.ChallengeDNS01)
		r.Replaces = string(chain)
		r.Save = func(_ context.Context, submitted bool, url string) error {
			if !submitted {
				t.Error("Save called with submitted = false")
			}
			saved = append(saved, url)
			return nil
		}
		if _, err := i.Issue(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		if got := ca.Replaced(); got != want {
			t.Errorf("renewal %d: %d orders replaced a certificate, want %d", n, got, want)
		}
	}
	if len(saved) != 4 || saved[0] != "" || !strings.Contains(saved[1], "my-order") {
		t.Errorf("saved %q", saved)
	}
	if _, _, err := i.Renewal(t.Context(), []byte("x")); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("invalid chain: %v", err)
	}
}

func TestIssue_ExternalAccountBinding(t *testing.T) {
	const key = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"
	ca := pebbletest.Start(t, pebble.Options{
		Resolver: "127.0.0.1:1", HTTPPort: 1, ExternalAccounts: map[string]string{"kid-1": key},
	})
	for _, tc := range []struct {
		name, wantErr string
		account       *issuance.ExternalAccount
	}{
		{"none", "acme.external_account_id", nil},
		{"wrong key", "", &issuance.ExternalAccount{KeyID: "kid-1", MACKey: strings.Repeat("A", 64)}},
		{"malformed key", "base64url", &issuance.ExternalAccount{KeyID: "kid-1", MACKey: "not base64!"}},
		{"valid key reaches the blocked name", "rejectedIdentifier", &issuance.ExternalAccount{KeyID: "kid-1", MACKey: key}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			i, err := issuance.New(issuance.Options{
				Directory: ca.Directory, Roots: ca.Roots, Storage: &certmagic.FileStorage{Path: t.TempDir()},
				Challenges: &fakeEdge{}, ExternalAccount: tc.account, Telemetry: observability.Discard(),
			})
			if err != nil {
				t.Fatal(err)
			}
			_, _, err = order(t, i, "www.blocked.example", fleet.ChallengeDNS01)
			if err == nil || !strings.Contains(err.Error(), tc.wantErr) ||
				tc.wantErr == "" && strings.Contains(err.Error(), "rejectedIdentifier") {
				t.Error(err)
			}
		})
	}
}

func TestCheckReplacement(t *testing.T) {
	key := func() issued { return issued{key: ecKey(t, elliptic.P256())} }
	root := sign(t, "root", key().key, nil, nil)
	intermediate := sign(t, "between", key().key, &root, nil)
	leaf := sign(t, "a.example.com", key().key, &intermediate, nil)
	private := sign(t, "private", key().key, nil, nil)
	other := sign(t, "a.example.com", key().key, &private, nil)
	roots := x509.NewCertPool()
	roots.AddCert(root.cert)
	good := leaf.pem() + intermediate.pem()
	for _, tc := range []struct {
		name       string
		old, chain string
		now        time.Time
		rejected   bool
	}{
		{name: "both trusted", old: good, chain: good},
		{name: "missing intermediate", old: good, chain: leaf.pem(), rejected: true},
		{name: "untrusted CA", old: good, chain: other.pem(), rejected: true},
		{name: "both untrusted", old: other.pem(), chain: other.pem()},
		{name: "only new trusted", old: leaf.pem(), chain: good},
		{name: "old expired", old: good, chain: other.pem(), now: uploadNow.Add(100 * 24 * time.Hour)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.now.IsZero() {
				tc.now = uploadNow
			}
			err := issuance.CheckReplacement([]byte(tc.old), []byte(tc.chain), roots, tc.now)
			var p *issuance.Problem
			if rejected := errors.As(err, &p) && p.Reason() == fleet.ReasonCAUntrusted &&
				p.OrderEnded; rejected != tc.rejected || !rejected && err != nil {
				t.Errorf("rejected = %v: %v", rejected, err)
			}
		})
	}
}

func TestRevoke(t *testing.T) {
	e, ca := setupPebble(t, 0)
	storage := &certmagic.FileStorage{Path: t.TempDir()}
	i := newIssuer(t, e, ca.Directory, ca.Roots, storage)
	chain, _, err := order(t, i, "stolen.example.com", fleet.ChallengeDNS01)
	if err != nil {
		t.Fatal(err)
	}
	block, _ := pem.Decode(chain)
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	if status, _ := ca.Status(t, leaf.SerialNumber); status != "Valid" {
		t.Fatalf("status = %s, want Valid", status)
	}
	// Revoke twice, as the next leader would after a failover.
	for range 2 {
		if err := newIssuer(t, e, ca.Directory, ca.Roots, storage).Revoke(t.Context(), chain,
			fleet.RevokeKeyCompromise); err != nil {
			t.Fatal(err)
		}
	}
	if status, reason := ca.Status(t, leaf.SerialNumber); status != "Revoked" || reason != 1 {
		t.Errorf("status = %s, reason %d, want Revoked, reason 1", status, reason)
	}

	if err := i.Revoke(t.Context(), chain, "bored"); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("unknown reason: %v", err)
	}
	noAccount := newIssuer(t, e, ca.Directory, ca.Roots, &certmagic.FileStorage{Path: t.TempDir()})
	if err := noAccount.Revoke(t.Context(), chain, fleet.RevokeKeyCompromise); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("without an account: %v", err)
	}
}
