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
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func text(s string) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := io.WriteString(w, s)
		return err
	}
}

func TestBinaries_Put(t *testing.T) {
	p := &blobs.Binaries{Dir: filepath.Join(t.TempDir(), "binaries"), Now: time.Now, Limit: fleet.MaxBinaryBytes + 5}
	d := fleet.DigestOf([]byte("one"))
	if err := p.Put(d, text("two")); !errors.Is(err, fleet.ErrInvalid) || p.Has(d) {
		t.Errorf("Put() with a wrong digest = %v, want ErrInvalid", err)
	}
	if err := p.Put(d, func(w io.Writer) error { _ = text("on")(w); return io.ErrUnexpectedEOF }); !errors.Is(err, io.ErrUnexpectedEOF) {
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
	if err := p.Put(fleet.DigestOf([]byte("four")), text("four")); !errors.Is(err, fleet.ErrTooLarge) || !strings.Contains(err.Error(), "withdraw releases") {
		t.Errorf("Put() over the limit = %v, want ErrTooLarge", err)
	}
	reopened := &blobs.Binaries{Dir: p.Dir, Now: time.Now}
	if err := os.WriteFile(filepath.Join(p.Dir, d.Hex()), []byte("onE"), 0o600); err != nil {
		t.Fatal(err)
	}
	if reopened.Has(d) || exists(reopened, d) || !reopened.Has(fleet.DigestOf([]byte("three"))) {
		t.Error("want the corrupt file deleted and the intact file retained")
	}
}

func TestBinaries_SyncsWithReleaseList(t *testing.T) {
	s := state.New()
	d, old, fresh := fleet.DigestOf([]byte("one")), fleet.DigestOf([]byte("old")), fleet.DigestOf([]byte("fresh"))
	p := &blobs.Binaries{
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

func exists(p *blobs.Binaries, d fleet.Digest) bool {
	_, err := os.Stat(filepath.Join(p.Dir, d.Hex()))
	return err == nil
}
