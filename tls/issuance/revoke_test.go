package issuance_test

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"testing"

	"github.com/caddyserver/certmagic"

	"github.com/edgefleet/edgefleet/fleet"
)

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
		if err := newIssuer(t, e, ca.Directory, ca.Roots, storage).Revoke(t.Context(), chain, fleet.RevokeKeyCompromise); err != nil {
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
