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

// host is a directory of releases whose power may fail at any time.
type host struct {
	t    *testing.T
	dir  string
	disk *releases.Disk
}

func newHost(t *testing.T) *host {
	h := &host{t: t, dir: filepath.Join(t.TempDir(), "releases")}
	h.boot()
	return h
}

// boot begins with what is on the disk.
func (h *host) boot() { h.disk = releases.Open(h.dir, slog.New(slog.DiscardHandler)) }

// step writes the next entry of the journal.
func (h *host) step(next func(releases.Journal) releases.Journal) {
	h.t.Helper()
	if err := h.disk.Update(next); err != nil {
		h.t.Fatal(err)
	}
}

func (h *host) moves(state fleet.SupervisorState) {
	h.t.Helper()
	h.step(func(j releases.Journal) releases.Journal { return j.WithState(state, "", time.Now()) })
}

// assigned accepts an assignment.
func (h *host) assigned(version string) {
	h.t.Helper()
	h.step(func(j releases.Journal) releases.Journal {
		j.Assignment.Release = version
		return j.WithState(fleet.SupervisorStaging, "", time.Now())
	})
}

func programs(version string) (p fleet.Binaries, text string) {
	text = "program of " + version
	return fleet.Binaries{Worker: fleet.Content{Digest: fleet.DigestOf([]byte(text)), Size: int64(len(text))}}, text
}

// fetched puts a release on the disk.
func (h *host) fetched(version string) {
	h.t.Helper()
	p, text := programs(version)
	if err := os.WriteFile(h.disk.PartPath(p.Worker), []byte(text), 0o600); err != nil {
		h.t.Fatal(err)
	}
	if err := h.disk.Add(version, p); err != nil {
		h.t.Fatal(err)
	}
	if !h.disk.Has(version, p) {
		h.t.Fatalf("%s is not there", version)
	}
}

// takes has the host run and keep a release.
func (h *host) takes(version string) {
	h.t.Helper()
	h.assigned(version)
	h.fetched(version)
	h.moves(fleet.SupervisorSwitching)
	h.moves(fleet.SupervisorProbation)
	h.moves(fleet.SupervisorCommitted)
	h.disk.Sweep()
}

// has lists what is on the disk but for the journal.
func (h *host) has() string {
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

func TestAfterAPowerCutAtAnyStepTheLastGoodReleaseRuns(t *testing.T) {
	p, text := programs("1.2.0")
	part := ".part-" + p.Worker.Digest.Hex()
	steps := []struct {
		name string
		do   func(h *host)
		// runs, before and state are what the host has after the cut, disk is what its directory has.
		runs, before string
		state        fleet.SupervisorState
		disk         string
	}{
		{"before it", func(*host) {}, "1.1.0", "1.0.0", fleet.SupervisorCommitted, "1.0.0 1.1.0"},
		{"assigned", func(h *host) { h.assigned("1.2.0") }, "1.1.0", "1.0.0", fleet.SupervisorStaging, "1.0.0 1.1.0"},
		{"half fetched", func(h *host) {
			if err := os.WriteFile(h.disk.PartPath(p.Worker), []byte(text[:5]), 0o600); err != nil {
				t.Fatal(err)
			}
		}, "1.1.0", "1.0.0", fleet.SupervisorStaging, part + " 1.0.0 1.1.0"},
		{"fetched", func(h *host) { h.fetched("1.2.0") }, "1.1.0", "1.0.0", fleet.SupervisorStaging, "1.0.0 1.1.0 1.2.0"},
		{"staged", func(h *host) { h.moves(fleet.SupervisorStaged) }, "1.1.0", "1.0.0", fleet.SupervisorStaged, "1.0.0 1.1.0 1.2.0"},
		{"switching", func(h *host) { h.moves(fleet.SupervisorSwitching) }, "1.1.0", "1.0.0", fleet.SupervisorReverted, "1.0.0 1.1.0"},
		{"on probation", func(h *host) { h.moves(fleet.SupervisorProbation) }, "1.1.0", "1.0.0", fleet.SupervisorReverted, "1.0.0 1.1.0"},
		{"committed", func(h *host) { h.moves(fleet.SupervisorCommitted) }, "1.2.0", "1.1.0", fleet.SupervisorCommitted, "1.1.0 1.2.0"},
	}
	for last, cut := range steps {
		t.Run(cut.name, func(t *testing.T) {
			h := newHost(t)
			h.takes("1.0.0")
			h.takes("1.1.0")
			for _, s := range steps[:last+1] {
				s.do(h)
			}
			h.boot()
			j := h.disk.Journal()
			if got, want := []string{j.Release, j.Previous, string(j.State)}, []string{cut.runs, cut.before, string(cut.state)}; !cmp.Equal(got, want) {
				t.Errorf("after the cut: %v, want %v", got, want)
			}
			if _, err := h.disk.Binary(j.Release, releases.Worker); err != nil {
				t.Error(err)
			}
			if got := h.has(); got != cut.disk {
				t.Errorf("the disk has %q, want %q", got, cut.disk)
			}
			if (j.State == fleet.SupervisorReverted) != (j.Reason != "") {
				t.Errorf("state %s for the reason %q", j.State, j.Reason)
			}
		})
	}
}

func TestThreeCrashesWithinAWindowBringTheReleaseBeforeBack(t *testing.T) {
	start := time.Now()
	crash := func(h *host, at time.Duration) {
		h.step(func(j releases.Journal) releases.Journal { return j.AfterCrash(start.Add(at)) })
		h.boot()
	}
	h := newHost(t)
	h.takes("1.0.0")
	h.takes("1.1.0")
	for _, at := range []time.Duration{0, time.Minute, 11 * time.Minute} { // never three in ten minutes
		crash(h, at)
	}
	if j := h.disk.Journal(); j.Release != "1.1.0" {
		t.Fatalf("%s runs after crashes that are far apart", j.Release)
	}
	crash(h, 12*time.Minute)
	crash(h, 13*time.Minute)
	if j := h.disk.Journal(); j.Release != "1.0.0" || j.State != fleet.SupervisorReverted || !strings.Contains(j.Reason, "1.1.0") {
		t.Fatalf("after the third crash: %+v", j)
	}
	for range 4 { // the installed program has nothing before it
		crash(h, 14*time.Minute)
	}
	if j := h.disk.Journal(); j.Release != "" || h.has() != "" {
		t.Errorf("%q runs, the disk has %q", j.Release, h.has())
	}
}

func TestAReleaseThatTheFleetWentBackFromIsNotGood(t *testing.T) {
	h := newHost(t)
	h.takes("1.0.0")
	h.takes("1.1.0")
	h.takes("1.0.0")
	if j := h.disk.Journal(); j.Release != "1.0.0" || j.Previous != "" {
		t.Errorf("%q runs, %q is kept for bad days", j.Release, j.Previous)
	}
}

func TestADamagedProgramDoesNotRun(t *testing.T) {
	h := newHost(t)
	h.takes("1.0.0")
	path, err := h.disk.Binary("1.0.0", releases.Worker)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte("program of 1.0.1"), 0o600); err != nil {
		t.Fatal(err)
	}
	if path, err := h.disk.Binary("1.0.0", releases.Worker); err == nil {
		t.Errorf("%s may run", path)
	}
}

func TestADamagedJournalIsNoReasonNotToServe(t *testing.T) {
	h := newHost(t)
	h.takes("1.0.0")
	if err := os.WriteFile(filepath.Join(h.dir, "journal.json"), []byte(`{"release":`), 0o600); err != nil {
		t.Fatal(err)
	}
	h.boot()
	if j := h.disk.Journal(); j.Release != "" {
		t.Errorf("%s runs", j.Release)
	}
}
