package releases_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
)

// testNode is a release store that can be reopened to simulate a power failure.
type testNode struct {
	t    *testing.T
	dir  string
	disk *releases.Disk
}

func newTestNode(t *testing.T) *testNode {
	h := &testNode{t: t, dir: filepath.Join(t.TempDir(), "releases")}
	h.boot()
	return h
}

// boot reopens the store from disk.
func (h *testNode) boot() { h.disk = releases.Open(h.dir, slog.New(slog.DiscardHandler)) }

// update applies and persists a journal update.
func (h *testNode) update(next func(releases.Journal) releases.Journal) {
	h.t.Helper()
	if err := h.disk.Update(next); err != nil {
		h.t.Fatal(err)
	}
}

func (h *testNode) setState(state fleet.SupervisorState) {
	h.t.Helper()
	h.update(func(j releases.Journal) releases.Journal { return j.WithState(state, "", time.Now()) })
}

// assign records an assignment.
func (h *testNode) assign(version string) {
	h.t.Helper()
	h.update(func(j releases.Journal) releases.Journal {
		j.Assignment.Release = version
		return j.WithState(fleet.SupervisorStaging, "", time.Now())
	})
}

func binaries(version string) (p fleet.Binaries, text string) {
	text = "binary of " + version
	return fleet.Binaries{Worker: fleet.Content{Digest: fleet.DigestOf([]byte(text)), Size: int64(len(text))}}, text
}

// download adds a release to the store.
func (h *testNode) download(version string) {
	h.t.Helper()
	p, text := binaries(version)
	if err := os.WriteFile(h.disk.PartPath(p.Worker), []byte(text), 0o600); err != nil {
		h.t.Fatal(err)
	}
	if err := h.disk.Add(version, p); err != nil {
		h.t.Fatal(err)
	}
	if !h.disk.Has(version, p) {
		h.t.Fatalf("Has(%s) = false", version)
	}
}

// commit takes a release through all states to committed.
func (h *testNode) commit(version string) {
	h.t.Helper()
	h.assign(version)
	h.download(version)
	h.setState(fleet.SupervisorSwitching)
	h.setState(fleet.SupervisorProbation)
	h.setState(fleet.SupervisorCommitted)
	h.disk.Sweep()
}

// files lists the store's directory, except for the journal.
func (h *testNode) files() string {
	h.t.Helper()
	entries, err := os.ReadDir(h.dir)
	if err != nil {
		h.t.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		if e.Name() != "journal.json" {
			names = append(names, e.Name())
		}
	}
	return strings.Join(names, " ")
}

func TestOpen_RecoversAtEveryStep(t *testing.T) {
	p, text := binaries("1.2.0")
	part := ".part-" + p.Worker.Digest.Hex()
	steps := []struct {
		name string
		do   func(h *testNode)
		// The expected journal and directory contents after the power failure.
		release, previous string
		state             fleet.SupervisorState
		disk              string
	}{
		{"before assignment", func(*testNode) {}, "1.1.0", "1.0.0", fleet.SupervisorCommitted, "1.0.0 1.1.0"},
		{"assigned", func(h *testNode) { h.assign("1.2.0") }, "1.1.0", "1.0.0", fleet.SupervisorStaging, "1.0.0 1.1.0"},
		{"partly fetched", func(h *testNode) {
			if err := os.WriteFile(h.disk.PartPath(p.Worker), []byte(text[:5]), 0o600); err != nil {
				t.Fatal(err)
			}
		}, "1.1.0", "1.0.0", fleet.SupervisorStaging, part + " 1.0.0 1.1.0"},
		{
			"fetched", func(h *testNode) { h.download("1.2.0") }, "1.1.0", "1.0.0", fleet.SupervisorStaging,
			"1.0.0 1.1.0 1.2.0",
		},
		{
			"staged", func(h *testNode) { h.setState(fleet.SupervisorStaged) }, "1.1.0", "1.0.0",
			fleet.SupervisorStaged, "1.0.0 1.1.0 1.2.0",
		},
		{
			"switching", func(h *testNode) { h.setState(fleet.SupervisorSwitching) }, "1.1.0", "1.0.0",
			fleet.SupervisorReverted, "1.0.0 1.1.0",
		},
		{
			"on probation", func(h *testNode) { h.setState(fleet.SupervisorProbation) }, "1.1.0", "1.0.0",
			fleet.SupervisorReverted, "1.0.0 1.1.0",
		},
		{
			"committed", func(h *testNode) { h.setState(fleet.SupervisorCommitted) }, "1.2.0", "1.1.0",
			fleet.SupervisorCommitted, "1.1.0 1.2.0",
		},
	}
	for last, cut := range steps {
		t.Run(cut.name, func(t *testing.T) {
			h := newTestNode(t)
			h.commit("1.0.0")
			h.commit("1.1.0")
			for _, s := range steps[:last+1] {
				s.do(h)
			}
			h.boot()
			j := h.disk.Journal()
			if got, want := []string{j.Release, j.Previous, string(j.State)},
				[]string{cut.release, cut.previous, string(cut.state)}; !cmp.Equal(got, want) {
				t.Errorf("after restart: %v, want %v", got, want)
			}
			if _, err := h.disk.Binary(j.Release, releases.Worker); err != nil {
				t.Error(err)
			}
			if got := h.files(); got != cut.disk {
				t.Errorf("files = %q, want %q", got, cut.disk)
			}
			if (j.State == fleet.SupervisorReverted) != (j.Reason != "") {
				t.Errorf("state %s with reason %q", j.State, j.Reason)
			}
		})
	}
}

func TestJournal_CrashLoopRollsBack(t *testing.T) {
	start := time.Now()
	crash := func(h *testNode, at time.Duration) {
		h.update(func(j releases.Journal) releases.Journal { return j.AfterCrash(start.Add(at)) })
		h.boot()
	}
	h := newTestNode(t)
	h.commit("1.0.0")
	h.commit("1.1.0")
	for _, at := range []time.Duration{0, time.Minute, 11 * time.Minute} { // never three within ten minutes
		crash(h, at)
	}
	if j := h.disk.Journal(); j.Release != "1.1.0" {
		t.Fatalf("release = %s after widely spaced crashes, want 1.1.0", j.Release)
	}
	crash(h, 12*time.Minute)
	crash(h, 13*time.Minute)
	if j := h.disk.Journal(); j.Release != "1.0.0" || j.State != fleet.SupervisorReverted ||
		!strings.Contains(j.Reason, "1.1.0") {
		t.Fatalf("after the third crash: %+v", j)
	}
	for range 4 { // the installed binary is the final fallback
		crash(h, 14*time.Minute)
	}
	if j := h.disk.Journal(); j.Release != "" || h.files() != "" {
		t.Errorf("release = %q, files = %q, want both empty", j.Release, h.files())
	}
}

func TestJournal_RollbackClearsPrevious(t *testing.T) {
	h := newTestNode(t)
	h.commit("1.0.0")
	h.commit("1.1.0")
	h.commit("1.0.0")
	if j := h.disk.Journal(); j.Release != "1.0.0" || j.Previous != "" {
		t.Errorf("release = %q, previous = %q, want 1.0.0 and no previous release", j.Release, j.Previous)
	}
}

func TestBinary_RejectsCorruptFile(t *testing.T) {
	h := newTestNode(t)
	h.commit("1.0.0")
	path, err := h.disk.Binary("1.0.0", releases.Worker)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte("binary of 1.0.1"), 0o600); err != nil {
		t.Fatal(err)
	}
	if path, err := h.disk.Binary("1.0.0", releases.Worker); err == nil {
		t.Errorf("corrupt binary %s was accepted", path)
	}
}

func TestOpen_CorruptJournal(t *testing.T) {
	h := newTestNode(t)
	h.commit("1.0.0")
	if err := os.WriteFile(filepath.Join(h.dir, "journal.json"), []byte(`{"release":`), 0o600); err != nil {
		t.Fatal(err)
	}
	h.boot()
	if j := h.disk.Journal(); j.Release != "" {
		t.Errorf("release = %s, want the installed binary", j.Release)
	}
}

func TestJournal_SupervisorExitRollsBackOnlyNewRelease(t *testing.T) {
	for taken, want := range map[string]string{"1.2.0": "1.1.0", "1.0.0": "1.0.0"} {
		j := releases.Journal{
			Release: "1.1.0", Previous: "1.0.0", Assignment: fleet.Assignment{Release: taken},
		}.WithState(fleet.SupervisorCommitted, "", time.Now())
		if got := j.AfterRestart(time.Now()).Release; got != taken {
			t.Errorf("restart before the supervisor of %s was tried: release = %s", taken, got)
		}
		j.Tried = taken
		if got := j.AfterRestart(time.Now()).Release; got != want {
			t.Errorf("restart after the supervisor of %s exited: release = %q", taken, got)
		}
	}
}
