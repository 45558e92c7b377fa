package e2e_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func TestDevfleet_Demo(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	// TMPDIR marks every process of the fleet, including the origin, whose command line does not contain the directory.
	out := &buffer{}
	p := spawn(t, program("devfleet", []string{"TMPDIR=" + home}, out, "up", "--once", "--dir",
		filepath.Join(home, "fleet"), "--address-block", addressBlock(t)))
	waitExit(t, p, syscall.SIGTERM, 3*time.Minute)
	t.Logf("\n%s", out)
	if code := p.ExitCode(); code != fleet.ExitOK {
		t.Errorf("exit code %d", code)
	}
	if left := processesUsing(home); len(left) > 0 {
		t.Errorf("processes outlive the fleet: %q", left)
	}
	if left, err := os.ReadDir(home); err != nil || len(left) > 0 {
		t.Errorf("files remain after shutdown: %v, %v", left, err)
	}
}

// TestDevfleet_KillLeavesNoProcesses checks that every process of a fleet exits when devfleet receives SIGKILL.
func TestDevfleet_KillLeavesNoProcesses(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	ready := filepath.Join(home, "ready.json")
	out := &buffer{}
	p := spawn(t, program("devfleet", []string{"TMPDIR=" + home}, out, "up", "--short", "--members", "1", "--nodes", "1",
		"--dir", filepath.Join(home, "fleet"), "--address-block", addressBlock(t), "--ready-file", ready))
	defer p.Kill()
	eventually(t, "the fleet is ready", func() bool {
		if strings.Contains(out.String(), "✗") {
			t.Fatalf("the demo failed:\n%s", out)
		}
		_, err := os.Stat(ready)
		return err == nil
	})
	const want = 6 // devfleet, member, supervisor, worker, origin and Pebble
	if got := processesUsing(home); len(got) < want {
		t.Fatalf("found %d processes, want at least %d: %q", len(got), want, got)
	}
	p.Kill()
	if !poller.Poll(func() bool { return len(processesUsing(home)) == 0 }) {
		t.Errorf("processes outlive devfleet: %q", processesUsing(home))
	}
}

func addressBlock(t *testing.T) string {
	t.Helper()
	block, err := testenv.AddressBlock()
	if err != nil {
		t.Fatal(err)
	}
	return block
}

// processesUsing lists the processes that have path in their command line or environment.
func processesUsing(path string) []string {
	return describeProcesses(localfleet.FindProcesses(func(p procfs.Proc) bool {
		// Both fail if the process has exited or belongs to another user.
		args, _ := p.CmdLine()
		env, _ := p.Environ()
		return strings.Contains(strings.Join(append(args, env...), " "), path)
	}))
}
