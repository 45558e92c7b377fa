package datadir_test

import (
	"crypto/ed25519"
	"errors"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/datadir"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

func TestRenew_AtHalfLifetime(t *testing.T) {
	const day = 24 * time.Hour
	dir := datadir.Dir{Root: t.TempDir(), Member: "m1", Advertise: "127.0.0.1"}
	if _, err := dir.RequireEmpty("init"); err != nil {
		t.Fatal(err)
	}
	kek, err := keyring.NewKEK()
	if err != nil {
		t.Fatal(err)
	}
	recovery, _, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	rec, err := keys.Generate("c-1", "edge.example", kek, recovery, now)
	if err != nil {
		t.Fatal(err)
	}
	k, err := keys.Open(rec, kek)
	if err != nil {
		t.Fatal(err)
	}
	if err := dir.IssueCertificates(rec.ID, "", k, now); err != nil {
		t.Fatal(err)
	}
	identity, err := dir.LoadIdentity(datadir.NewMembership(rec.Cluster, dir.Member))
	if err != nil {
		t.Fatal(err)
	}
	sources := []*mtls.Source{identity.Source, identity.APISource}
	first := []time.Time{sources[0].Certificate().Leaf.NotAfter, sources[1].Certificate().Leaf.NotAfter}

	if err := dir.Renew(identity, k, now.Add(180*day)); err != nil {
		t.Fatal(err)
	}
	for i, src := range sources {
		if got := src.Certificate().Leaf.NotAfter; !got.Equal(first[i]) {
			t.Errorf("certificate %d was renewed before half of its lifetime: %s", i, got)
		}
	}
	if err := dir.Renew(identity, nil, now.Add(190*day)); !errors.Is(err, fleet.ErrSealed) {
		t.Errorf("without the key-encryption key: %v", err)
	}
	if err := dir.Renew(identity, k, now.Add(190*day)); err != nil {
		t.Fatal(err)
	}
	for i, src := range sources {
		if got := src.Certificate().Leaf.NotAfter; got.Sub(first[i]).Round(day) != 190*day {
			t.Errorf("certificate %d expires at %s, want 190 days after %s", i, got, first[i])
		}
	}
	if uris := sources[0].Certificate().Leaf.URIs; len(uris) != 1 || uris[0].String() != fleet.MemberSPIFFE(rec.ID, "m1") {
		t.Errorf("identity %v", uris)
	}
	if err := sources[1].Certificate().Leaf.VerifyHostname(dir.Advertise); err != nil {
		t.Error(err)
	}
}
