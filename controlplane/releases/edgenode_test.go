package releases

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	ll "github.com/landlock-lsm/go-landlock/landlock/syscall"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

func TestCheckRuleset_UsesDeployedReleases(t *testing.T) {
	dir := t.TempDir()
	secret := filepath.Join(dir, "kek")
	local := filepath.Join(dir, "edgenode")
	for path, text := range map[string]string{secret: "secret", local: "#!/bin/sh\nexit 0\n"} {
		if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	p := &blobs.Files{Dir: filepath.Join(dir, "releases"), Now: time.Now}
	s := state.New()
	published := release.Published{ID: release.PublishedID, Repository: release.Repository{Descriptors: map[string][]byte{}}}
	// release stores a worker binary and adds a node that runs it.
	release := func(version, script string) {
		t.Helper()
		d := fleet.DigestOf([]byte(script))
		if err := p.Put(d, func(w io.Writer) error { _, err := io.WriteString(w, script); return err }); err != nil {
			t.Fatal(err)
		}
		manifest, err := json.Marshal(fleet.NodeRelease{
			Version:  version,
			Binaries: map[string]fleet.Binaries{runtime.GOOS + "/" + runtime.GOARCH: {Worker: fleet.Content{Digest: d}}},
		})
		if err != nil {
			t.Fatal(err)
		}
		published.Repository.Descriptors[version] = manifest
		tx := s.Write()
		tx.PutNodeReleases(published)
		tx.PutNode(fleet.Node{
			ID:       fleet.NodeID("n" + version),
			Observed: fleet.NodeObserved{Supervisor: &fleet.SupervisorReport{Release: version}},
		})
		tx.Commit()
	}
	check := func() error {
		return NewEdgenode(EdgenodeOptions{Path: local, State: s, Files: p}).CheckRuleset(t.Context(), []byte("rules"))
	}

	release("1.0.0", "#!/bin/sh\ntest \"$1 $2 $(cat $3)\" = 'check --bundle rules'\n")
	if err := check(); err != nil {
		t.Error(err)
	}
	if _, err := ll.LandlockGetABIVersion(); err != nil {
		t.Skipf("Landlock is unavailable: %v", err)
	}
	release("1.1.0", "#!/bin/sh\ncat "+secret+" >&2 && exit 0\nexit 1\n")
	if err := check(); !errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), "deployed release 1.1.0") ||
		strings.Contains(err.Error(), "secret") {
		t.Errorf("CheckRuleset() = %v, want the sandbox to deny access to the member's files", err)
	}
}

// failingCloser accepts writes and fails to close, like a file on a full network file system.
type failingCloser struct{ io.Writer }

func (failingCloser) Close() error { return syscall.ENOSPC }

func TestWriteAndClose_ReturnsCloseError(t *testing.T) {
	if err := writeAndClose(failingCloser{io.Discard}, []byte("rules")); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("writeAndClose() = %v, want %v", err, syscall.ENOSPC)
	}
}
