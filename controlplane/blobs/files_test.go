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
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func TestFiles_FetchesMissingContent(t *testing.T) {
	f := newTestCluster(t)
	content := []byte("rules")
	rel, err := release.NewFile(fleet.ReleaseRuleset, "1.0.0", content)
	if err != nil {
		t.Fatal(err)
	}
	d := fleet.DigestOf(content)
	one := &blobs.Files{Dir: t.TempDir(), State: f.members[0].state, Logger: slog.New(slog.DiscardHandler)}
	fetched := make(chan fleet.Digest, 8)
	two := &blobs.Files{Dir: t.TempDir(), State: f.members[1].state, Logger: slog.New(slog.DiscardHandler), Fetch: func(_ context.Context, d fleet.Digest) ([]byte, error) {
		fetched <- d
		return one.Blob(d)
	}}
	if err := one.Put(content); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- two.Run(ctx) }()
	f.apply(command.ReleasePut{Signed: rel.Signed})
	f.raft.Write(func(tx *state.Tx) { // deploy the release, as a finished rollout would
		g, _ := tx.Group(fleet.DefaultGroup)
		g.Ruleset = &fleet.GroupRuleset{Release: "1.0.0"}
		tx.PutGroup(g)
	})
	select {
	case got := <-fetched:
		if got != d {
			t.Errorf("fetched %s, want the release digest", got)
		}
	case <-time.After(10 * time.Second):
		t.Fatal("the missing content was not fetched")
	}
	testenv.Poller{Timeout: 10 * time.Second, Interval: time.Millisecond}.Eventually(t, "the content is stored", func() bool {
		b, err := two.Blob(d)
		return err == nil && string(b) == string(content)
	})
	stop()
	if err := <-done; err != nil {
		t.Error(err)
	}

	// The library serves both the manifest's blob and the content that it references.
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
	if err := fleet.DecodeStrict(raw, &b); err != nil || b.Release == nil || string(b.Release.Statement) != string(rel.Signed.Statement) {
		t.Errorf("%+v, %v", b, err)
	}
	if got, err := lib.Blob(d); err != nil || string(got) != string(content) {
		t.Errorf("%q, %v", got, err)
	}
	if root := lib.Root("second", fleet.ManifestManaged); root != "" {
		t.Errorf("root of a group without a release = %s, want empty", root)
	}

	// A corrupt file is not served.
	if err := os.WriteFile(filepath.Join(two.Dir, d.Hex()), []byte("other"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := (&blobs.Files{Dir: two.Dir}).Blob(d); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("Blob() of a corrupt file = %v, want ErrNotFound", err)
	}
}
