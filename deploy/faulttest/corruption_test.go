package faulttest_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	mathrand "math/rand/v2"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/deploy/faulttest"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

var corruptions = flag.Int("corruptions", 24, "number of seeded corruptions to test")

// A member with a corrupted directory must either fail to open with ErrCorrupt or recover every acknowledged change.
func TestCorruptDirectory_RejectedOrRecovered(t *testing.T) {
	good := filepath.Join(t.TempDir(), "raft")
	ledger := faulttest.NewLedger()
	synctest.Test(t, func(t *testing.T) { fill(t, good, ledger) })
	rejected, recovered := 0, 0
	for i := range *corruptions {
		seed := *firstSeed + uint64(i)
		t.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) {
			bad := filepath.Join(t.TempDir(), "raft")
			description, err := faulttest.CopyCorrupted(good, bad, mathrand.New(mathrand.NewPCG(seed, 3)))
			if err != nil {
				t.Fatal(err)
			}
			synctest.Test(t, func(t *testing.T) {
				if reopen(t, bad, ledger) {
					rejected++
				} else {
					recovered++
				}
			})
			if t.Failed() {
				t.Logf("seed %d: %s", seed, description)
			}
		})
	}
	t.Logf("%d rejected, %d recovered", rejected, recovered)
	if *corruptions > 5 && rejected == 0 || *corruptions > 20 && recovered == 0 {
		t.Errorf("%d rejected and %d recovered, want some of each", rejected, recovered)
	}
}

func fill(t *testing.T, dir string, l *faulttest.Ledger) {
	t.Helper()
	kek, err := keyring.NewKEK()
	if err != nil {
		t.Fatal(err)
	}
	recovery, _, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	record, err := keys.Generate("c-fault", "edge.example", kek, recovery, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	token, _ := api.NewToken(fleet.Token{Role: fleet.RoleOperator})
	s, err := faulttest.OpenSolo("m1", dir, l)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Fill(t.Context(), record, token); err != nil {
		t.Error(err)
	}
	faulttest.CheckFleet(t, l, []faulttest.MemberState{s.State()})
	if err := s.Close(t.Context()); err != nil {
		t.Error(err)
	}
}

// reopen opens the directory and checks the recovered state. It reports whether the directory was rejected.
func reopen(t *testing.T, dir string, l *faulttest.Ledger) bool {
	t.Helper()
	s, err := faulttest.OpenSolo("m1", dir, l)
	if err != nil {
		if !errors.Is(err, fleet.ErrCorrupt) {
			t.Errorf("got %v, want ErrCorrupt", err)
		}
		return true
	}
	if err := s.WaitLeader(t.Context()); err != nil {
		t.Error(err)
	}
	faulttest.CheckFleet(t, l, []faulttest.MemberState{s.State()})
	if err := s.Close(t.Context()); err != nil {
		t.Error(err)
	}
	return false
}
