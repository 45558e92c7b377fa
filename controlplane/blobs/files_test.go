package blobs_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func TestFiles_FetchesAndServesManagedRules(t *testing.T) {
	f := newTestCluster(t)
	content := []byte("rules")
	d := fleet.DigestOf(content)
	rules := fleet.RulesRelease{Version: "1.0.0", Content: fleet.Content{Digest: d, Size: int64(len(content))}}
	published := release.Published{
		ID: release.PublishedID, Repository: release.Repository{Targets: []byte("{}")},
		Rules: []fleet.PublishedRules{{RulesRelease: rules}},
	}
	published.Metadata = fleet.DigestOf(published.Repository.OfflineMetadata())
	fetched := make(chan fleet.Digest, 8)
	two := &blobs.Files{Dir: t.TempDir(), State: f.members[1].state, Logger: slog.New(slog.DiscardHandler), Now: time.Now, Fetch: func(_ context.Context, d fleet.Digest, w io.Writer) error {
		fetched <- d
		return text("rules")(w)
	}}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- two.Run(ctx) }()
	f.apply(command.NodeReleasesPut{Published: published})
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
		b, err := two.Rules(d)
		return err == nil && string(b) == string(content)
	})
	stop()
	if err := <-done; err != nil {
		t.Error(err)
	}

	// The library serves the manifest's blob, and the metadata and content that it references.
	lib := f.members[1].WithFiles(two)
	v := f.members[1].state.Read()
	if err := lib.Refresh(v); err != nil {
		t.Fatal(err)
	}
	raw, err := lib.Blob(lib.Root(fleet.DefaultGroup, fleet.ManifestManaged))
	if err != nil {
		t.Fatal(err)
	}
	var b fleet.ManagedBundle
	if err := fleet.DecodeStrict(raw, &b); err != nil || b.Release == nil || *b.Release != rules {
		t.Errorf("%+v, %v", b, err)
	}
	if got, err := lib.Blob(b.Metadata); err != nil || string(got) != string(published.Repository.OfflineMetadata()) {
		t.Errorf("metadata = %q, %v", got, err)
	}
	if got, err := lib.Blob(d); err != nil || string(got) != string(content) {
		t.Errorf("%q, %v", got, err)
	}
	want := fleet.DigestOf(fleet.ManagedBundle{Metadata: published.Metadata}.Encode())
	if root := lib.Root("second", fleet.ManifestManaged); root != want {
		t.Errorf("root of a group without a release = %s, want %s, which has only the metadata", root, want)
	}

	// A corrupt file is not served.
	if err := os.WriteFile(filepath.Join(two.Dir, d.Hex()), []byte("other"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := (&blobs.Files{Dir: two.Dir}).Rules(d); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("Rules() of a corrupt file = %v, want ErrNotFound", err)
	}
}

func text(s string) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := io.WriteString(w, s)
		return err
	}
}

func TestFiles_Put(t *testing.T) {
	p := &blobs.Files{Dir: filepath.Join(t.TempDir(), "releases"), Now: time.Now, Limit: fleet.MaxBinaryBytes + 5}
	d := fleet.DigestOf([]byte("one"))
	if err := p.Put(d, text("two")); !errors.Is(err, fleet.ErrInvalid) || p.Has(d) {
		t.Errorf("Put() with a wrong digest = %v, want ErrInvalid", err)
	}
	if err := p.Put(d, func(w io.Writer) error { _ = text("on")(w); return io.ErrUnexpectedEOF }); !errors.Is(err,
		io.ErrUnexpectedEOF) {
		t.Errorf("interrupted Put() = %v, want ErrUnexpectedEOF", err)
	}
	if files, _ := os.ReadDir(p.Dir); len(files) != 0 {
		t.Errorf("%d files remain after failed uploads, want 0", len(files))
	}
	if err := p.Put(d, text("one")); err != nil || !p.Has(d) {
		t.Fatal(err)
	}
	if err := p.Put(fleet.DigestOf([]byte("three")), text("three")); err != nil {
		t.Fatal(err)
	}
	if err := p.Put(fleet.DigestOf([]byte("four")), text("four")); !errors.Is(err, fleet.ErrTooLarge) ||
		!strings.Contains(err.Error(), "withdraw releases") {
		t.Errorf("Put() over the limit = %v, want ErrTooLarge", err)
	}
	reopened := &blobs.Files{Dir: p.Dir, Now: time.Now}
	if err := os.WriteFile(filepath.Join(p.Dir, d.Hex()), []byte("onE"), 0o600); err != nil {
		t.Fatal(err)
	}
	if reopened.Has(d) || exists(reopened, d) || !reopened.Has(fleet.DigestOf([]byte("three"))) {
		t.Error("want the corrupt file deleted and the intact file retained")
	}
}

func TestFiles_SyncsWithReleaseList(t *testing.T) {
	s := state.New()
	d, old, fresh := fleet.DigestOf([]byte("one")), fleet.DigestOf([]byte("old")), fleet.DigestOf([]byte("fresh"))
	p := &blobs.Files{
		Dir: t.TempDir(), State: s, Now: time.Now, Logger: slog.New(slog.DiscardHandler),
		Fetch: func(_ context.Context, _ fleet.Digest, w io.Writer) error { return text("one")(w) },
	}
	for d, content := range map[fleet.Digest]string{old: "old", fresh: "fresh"} {
		if err := p.Put(d, text(content)); err != nil {
			t.Fatal(err)
		}
	}
	before := time.Now().Add(-48 * time.Hour)
	if err := os.Chtimes(filepath.Join(p.Dir, old.Hex()), before, before); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	tx := s.Write()
	tx.PutNodeReleases(release.Published{ID: release.PublishedID, Repository: release.Repository{Descriptors: map[string][]byte{
		"1.0.0": []byte(`{"version":"1.0.0","binaries":{"linux/amd64":{"worker":{"digest":"` + string(d) + `","size":3}}}}`),
	}}})
	tx.Commit()
	poller := testenv.Poller{Timeout: 30 * time.Second, Interval: 5 * time.Millisecond}
	if !poller.Poll(func() bool { return p.Has(d) && !exists(p, old) }) {
		t.Fatalf("listed file present = %v, unlisted file present = %v, want true and false", p.Has(d), exists(p, old))
	}
	if !p.Has(fresh) {
		t.Error("a recently uploaded file was deleted")
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func exists(p *blobs.Files, d fleet.Digest) bool {
	_, err := os.Stat(filepath.Join(p.Dir, d.Hex()))
	return err == nil
}
