package manifest_test

import (
	"crypto/ed25519"
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

func key(b byte) ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	seed[0] = b
	return ed25519.NewKeyFromSeed(seed)
}

func sample() manifest.Manifest {
	return manifest.Manifest{
		Group: "default", Kind: fleet.ManifestConfig, Version: fleet.Version{Incarnation: 1, Generation: 7},
		Root: fleet.DigestOf([]byte("x")),
	}
}

func TestVerify_RoundTrip(t *testing.T) {
	k := key(1)
	s, err := manifest.Sign(sample(), k)
	if err != nil {
		t.Fatal(err)
	}
	got, err := manifest.Verify(s, []ed25519.PublicKey{key(2).Public().(ed25519.PublicKey), k.Public().(ed25519.PublicKey)})
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(sample(), got); diff != "" {
		t.Error(diff)
	}
}

func TestVerify_Rejects(t *testing.T) {
	k := key(1)
	pub := []ed25519.PublicKey{k.Public().(ed25519.PublicKey)}
	good, err := manifest.Sign(sample(), k)
	if err != nil {
		t.Fatal(err)
	}
	foreign, err := manifest.Sign(sample(), key(9))
	if err != nil {
		t.Fatal(err)
	}
	flipped := good
	flipped.Manifest = append([]byte(nil), good.Manifest...)
	flipped.Manifest[len(flipped.Manifest)-3] ^= 1
	renamed := foreign
	renamed.KeyID = good.KeyID
	big := good
	big.Manifest = make([]byte, 5<<10)
	for name, tc := range map[string]struct {
		in   fleet.SignedManifest
		want error
	}{
		"unknown key":    {foreign, fleet.ErrDenied},
		"spoofed key ID": {renamed, fleet.ErrDenied},
		"tampered":       {flipped, fleet.ErrDenied},
		"oversized":      {big, fleet.ErrTooLarge},
		"empty":          {fleet.SignedManifest{}, fleet.ErrDenied},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := manifest.Verify(tc.in, pub); !errors.Is(err, tc.want) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
		})
	}
}

func TestAccept(t *testing.T) {
	h := sample()
	other := fleet.DigestOf([]byte("y"))
	for name, tc := range map[string]struct {
		cur  fleet.Version
		root fleet.Digest
		want error
	}{
		"first manifest":                       {fleet.Version{}, "", nil},
		"newer generation":                     {fleet.Version{Incarnation: 1, Generation: 6}, other, nil},
		"duplicate":                            {h.Version, h.Root, fleet.ErrStale},
		"same generation, different root":      {h.Version, other, fleet.ErrConflict},
		"older generation":                     {fleet.Version{Incarnation: 1, Generation: 8}, other, fleet.ErrStale},
		"older incarnation, higher generation": {fleet.Version{Incarnation: 2, Generation: 1}, other, fleet.ErrStale},
	} {
		t.Run(name, func(t *testing.T) {
			if err := manifest.Accept(tc.cur, tc.root, h); !errors.Is(err, tc.want) || (tc.want == nil && err != nil) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
		})
	}
}

func FuzzVerify(f *testing.F) {
	k := key(1)
	s, _ := manifest.Sign(sample(), k)
	f.Add([]byte(s.Manifest), s.KeyID, s.Signature)
	f.Fuzz(func(t *testing.T, h []byte, id string, sig []byte) {
		got, err := manifest.Verify(fleet.SignedManifest{Manifest: h, KeyID: id, Signature: sig},
			[]ed25519.PublicKey{k.Public().(ed25519.PublicKey)})
		if err == nil && got.Validate() != nil {
			t.Errorf("verified an invalid manifest %+v", got)
		}
	})
}

func TestVerifyAssignment(t *testing.T) {
	pub, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	a := fleet.Assignment{
		Node: "edge-1", Version: fleet.Version{Incarnation: 1, Generation: 7}, Rollout: "r1", Epoch: 1,
		Release: "1.2.3", Digest: fleet.DigestOf([]byte("x")),
		Step: fleet.StepSwitch, Expires: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC), Probation: 30,
	}
	s, err := manifest.SignAssignment(a, key)
	if err != nil {
		t.Fatal(err)
	}
	keys := []ed25519.PublicKey{pub}
	if got, err := manifest.VerifyAssignment(s, "edge-1", keys); err != nil || got != a {
		t.Errorf("got %+v, %v, want the signed assignment", got, err)
	}
	if _, err := manifest.VerifyAssignment(s, "edge-2", keys); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("other node: got %v, want ErrDenied", err)
	}
	if _, err := manifest.Verify(fleet.SignedManifest{Manifest: s.Assignment, KeyID: s.KeyID, Signature: s.Signature},
		keys); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("verified as a manifest: got %v, want ErrDenied", err)
	}
	s.Assignment = append([]byte(nil), s.Assignment...)
	s.Assignment[10]++
	if _, err := manifest.VerifyAssignment(s, "edge-1", keys); !errors.Is(err, fleet.ErrDenied) {
		t.Errorf("tampered: got %v, want ErrDenied", err)
	}
	a.Expires = time.Time{}
	if _, err := manifest.SignAssignment(a, key); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("switch without expiry: got %v, want ErrInvalid", err)
	}
}
