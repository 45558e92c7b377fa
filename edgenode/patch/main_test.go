package patch_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/patch"
	"github.com/edgefleet/edgefleet/edgenode/patch/patchtest"
	"github.com/edgefleet/edgefleet/fleet"
)

// If workEnv is set, the test binary patches the simulated node in that directory, like 'edgesupervisor patch'.
// patcherEnv contains its process ID.
const (
	workEnv    = "EDGEFLEET_TEST_WORK"
	patcherEnv = "EDGEFLEET_TEST_PATCHER"
	nodeEnv    = "EDGEFLEET_TEST_NODE"
)

func TestMain(m *testing.M) {
	work := os.Getenv(workEnv)
	if work == "" {
		os.Exit(m.Run())
	}
	if err := runPatcher(work); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// runPatcher applies the plan in the file given as its argument, or resumes without an argument.
func runPatcher(work string) error {
	if err := os.Setenv(patcherEnv, strconv.Itoa(os.Getpid())); err != nil {
		return err
	}
	h := newPatcher(work)
	if len(os.Args) < 2 {
		return h.Resume(context.Background())
	}
	b, err := os.ReadFile(os.Args[1])
	if err != nil {
		return err
	}
	var p fleet.PatchPlan
	if err := json.Unmarshal(b, &p); err != nil {
		return err
	}
	return h.Apply(context.Background(), p)
}

// newPatcher returns a Patcher for the simulated node in work, which serves while the file "up" exists.
func newPatcher(work string) *patch.Patcher {
	command := func(action string) []string { return []string{"/bin/sh", filepath.Join(work, "node.sh"), action} }
	return &patch.Patcher{
		Dir:    filepath.Join(work, "patch"),
		System: patch.System{Root: filepath.Join(work, "root"), PlansDir: filepath.Join(work, "patch")},
		Stop:   command("stop"), Start: command("start"), Reboot: command("reboot"),
		CheckServing: func(ctx context.Context) error { return handoff.Ping(ctx, os.Getenv(nodeEnv)) },
		Log:          slog.New(slog.NewTextHandler(os.Stderr, nil)), StartTimeout: 10 * time.Second,
	}
}

// root is an isolated Debian root.
type root struct {
	*patchtest.Root
	t *testing.T
}

// newRoot creates a root and directs this process's apt-get and dpkg to it.
func newRoot(t *testing.T) *root {
	t.Helper()
	r := &root{patchtest.New(t), t}
	for _, variable := range r.Env() {
		name, value, _ := strings.Cut(variable, "=")
		t.Setenv(name, value)
	}
	return r
}

func (r *root) system() patch.System {
	return patch.System{
		Root: r.Dir, CacheFile: filepath.Join(r.Work, "system.json"), PlansDir: filepath.Join(r.Work, "patch"),
	}
}

func (r *root) touch(path string, at time.Time) {
	r.t.Helper()
	if err := os.Chtimes(filepath.Join(r.Dir, path), at, at); err != nil {
		r.t.Fatal(err)
	}
}
