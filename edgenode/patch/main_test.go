package patch_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/patch"
	"github.com/edgefleet/edgefleet/fleet"
)

// With a directory in workVariable the test binary patches the host there, as 'edgesupervisor patch' does. patcherVariable has its process id.
const (
	workVariable    = "EDGEFLEET_TEST_WORK"
	patcherVariable = "EDGEFLEET_TEST_PATCHER"
	nodeVariable    = "EDGEFLEET_TEST_NODE"
)

func TestMain(m *testing.M) {
	work := os.Getenv(workVariable)
	if work == "" {
		os.Exit(m.Run())
	}
	if err := patcher(work); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// patcher applies the plan in the file that is its argument, or goes on.
func patcher(work string) error {
	if err := os.Setenv(patcherVariable, strconv.Itoa(os.Getpid())); err != nil {
		return err
	}
	h := host(work)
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

// host is the simulated one in a directory: its node serves while the file up is there.
func host(work string) *patch.Patcher {
	command := func(what string) []string { return []string{"/bin/sh", filepath.Join(work, "node.sh"), what} }
	return &patch.Patcher{
		Dir: filepath.Join(work, "patch"), System: patch.System{Root: filepath.Join(work, "root"), PlansDir: filepath.Join(work, "patch")},
		Stop: command("stop"), Start: command("start"), Reboot: command("reboot"),
		CheckServing: func(ctx context.Context) error { return handoff.Ping(ctx, os.Getenv(nodeVariable)) },
		Log:          slog.New(slog.NewTextHandler(os.Stderr, nil)), StartTimeout: 10 * time.Second,
	}
}
