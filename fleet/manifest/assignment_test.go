package manifest_test

import (
	"crypto/ed25519"
	"errors"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
)

func TestVerifyAssignment(t *testing.T) {
	pub, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	a := fleet.Assignment{
		Node: "edge-1", Version: fleet.Version{Incarnation: 1, Generation: 7}, Rollout: "r1", Epoch: 1, Release: "1.2.3", Digest: fleet.DigestOf([]byte("x")),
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
	if _, err := manifest.Verify(fleet.SignedManifest{Manifest: s.Assignment, KeyID: s.KeyID, Signature: s.Signature}, keys); !errors.Is(err, fleet.ErrDenied) {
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
