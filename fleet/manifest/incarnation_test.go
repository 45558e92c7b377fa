package manifest_test

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

func statement(keys ...ed25519.PublicKey) manifest.Incarnation {
	i := manifest.Incarnation{Cluster: "c1", Number: 2, Time: time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC)}
	for _, k := range keys {
		i.ManifestKeys = append(i.ManifestKeys, k)
	}
	return i
}

func TestVerifyIncarnation(t *testing.T) {
	recoveryPub, recovery, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	manifestPub, manifestKey, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	want := statement(manifestPub)
	s, err := manifest.SignIncarnation(want, recovery)
	if err != nil {
		t.Fatal(err)
	}
	got, err := manifest.VerifyIncarnation(s, recoveryPub, "c1")
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	byManifestKey, err := manifest.SignIncarnation(want, manifestKey)
	if err != nil {
		t.Fatal(err)
	}
	changed := fleet.SignedIncarnation{
		Statement: bytes.Replace(s.Statement, []byte(`"incarnation":2`), []byte(`"incarnation":3`), 1),
		Signature: s.Signature,
	}
	wrongContext := fleet.SignedIncarnation{
		Statement: s.Statement, Signature: ed25519.Sign(recovery, append([]byte("edgefleet head v1\x00"), s.Statement...)),
	}
	for name, tt := range map[string]struct {
		s       fleet.SignedIncarnation
		key     []byte
		cluster fleet.ClusterID
	}{
		"signed by the manifest key": {byManifestKey, recoveryPub, "c1"},
		"tampered statement":         {changed, recoveryPub, "c1"},
		"wrong signature context":    {wrongContext, recoveryPub, "c1"},
		"other cluster":              {s, recoveryPub, "c2"},
		"no pinned recovery key":     {s, nil, "c1"},
		"short recovery key":         {s, recoveryPub[:31], "c1"},
		"empty statement":            {fleet.SignedIncarnation{}, recoveryPub, "c1"},
		"self-signed":                {byManifestKey, recoveryPub, "c1"},
		"truncated signature": {
			fleet.SignedIncarnation{Statement: s.Statement, Signature: s.Signature[:10]}, recoveryPub, "c1",
		},
	} {
		if _, err := manifest.VerifyIncarnation(tt.s, tt.key, tt.cluster); !errors.Is(err, fleet.ErrDenied) {
			t.Errorf("%s: got %v, want ErrDenied", name, err)
		}
	}
	for name, bad := range map[string]manifest.Incarnation{
		"no manifest keys": statement(), "first incarnation": {Cluster: "c1", Number: 1, ManifestKeys: [][]byte{manifestPub}},
		"short key":  {Cluster: "c1", Number: 2, ManifestKeys: [][]byte{manifestPub[:5]}},
		"no cluster": {Number: 2, ManifestKeys: [][]byte{manifestPub}},
	} {
		if _, err := manifest.SignIncarnation(bad, recovery); !errors.Is(err, fleet.ErrInvalid) {
			t.Errorf("%s: got %v, want ErrInvalid", name, err)
		}
	}
}

func TestParseRecoveryKey(t *testing.T) {
	pub, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	file, err := manifest.EncodeRecoveryKey(key)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := manifest.ParseRecoveryKey(file, pub); err != nil || !got.Equal(key) {
		t.Errorf("%v", err)
	}
	other, _, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := manifest.ParseRecoveryKey(file, other); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("key of another cluster: got %v, want ErrDenied", err)
	}
	for _, bad := range [][]byte{nil, []byte("x"), []byte("-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n")} {
		if _, err := manifest.ParseRecoveryKey(bad, nil); !errors.Is(err, fleet.ErrInvalid) {
			t.Errorf("%q: got %v, want ErrInvalid", bad, err)
		}
	}
}
