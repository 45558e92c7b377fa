package blobs_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func TestAMemberGetsTheContentOfReleasesThatItLacks(t *testing.T) {
	f := newFleet(t)
	content := []byte("rules")
	made, err := release.New(fleet.ReleaseRuleset, "1.0.0", content)
	if err != nil {
		t.Fatal(err)
	}
	d := fleet.DigestOf(content)
	one := &blobs.Files{Dir: t.TempDir(), State: f.members[0].state, Logger: slog.New(slog.DiscardHandler)}
	asked := make(chan fleet.Digest, 8)
	two := &blobs.Files{Dir: t.TempDir(), State: f.members[1].state, Logger: slog.New(slog.DiscardHandler), Fetch: func(_ context.Context, d fleet.Digest) ([]byte, error) {
		asked <- d
		return one.Blob(d)
	}}
	if err := one.Put(content); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- two.Run(ctx) }()
	f.apply(command.ReleasePut{Signed: made.Signed}, command.GroupRulesetPut{Group: fleet.DefaultGroup, Ruleset: fleet.GroupRuleset{Release: "1.0.0"}})
	select {
	case got := <-asked:
		if got != d {
			t.Errorf("it asked for %s", got)
		}
	case <-time.After(10 * time.Second):
		t.Fatal("the member did not ask for what it lacks")
	}
	for deadline := time.Now().Add(10 * time.Second); ; {
		if b, err := two.Blob(d); err == nil && string(b) == string(content) {
			break
		} else if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}

	// Nodes ask the library, for the head's blob and for the content that it names.
	lib := f.members[1].With(two)
	v := f.members[1].state.Read()
	if err := lib.Refresh(v); err != nil {
		t.Fatal(err)
	}
	raw, err := lib.Blob(lib.Root(fleet.DefaultGroup, fleet.ManifestManaged))
	if err != nil {
		t.Fatal(err)
	}
	var b fleet.ManagedBundle
	if err := fleet.DecodeStrict(raw, &b); err != nil || b.Release == nil || string(b.Release.Statement) != string(made.Signed.Statement) {
		t.Errorf("%+v, %v", b, err)
	}
	if got, err := lib.Blob(d); err != nil || string(got) != string(content) {
		t.Errorf("%q, %v", got, err)
	}
	if root := lib.Root("second", fleet.ManifestManaged); root != "" {
		t.Errorf("a group that never had a release has the root %s", root)
	}

	// What a disk damaged is not given to anybody.
	if err := os.WriteFile(filepath.Join(two.Dir, d.Hex()), []byte("other"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := (&blobs.Files{Dir: two.Dir}).Blob(d); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("a damaged file: %v", err)
	}
}
