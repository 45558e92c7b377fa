package e2e_test

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

func TestDevfleet_Demo(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	// TMPDIR marks every process of the fleet, including the origin, whose command line does not contain the directory.
	cmd := program("devfleet", []string{"TMPDIR=" + home}, "up", "--once", "--dir", filepath.Join(home, "fleet"), "--address-block", addressBlock(t))
	out := &buffer{}
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	waitExit(t, cmd, syscall.SIGTERM, 3*time.Minute)
	t.Logf("\n%s", out)
	if code := cmd.ProcessState.ExitCode(); code != fleet.ExitOK {
		t.Errorf("exit code %d", code)
	}
	if left := processesUsing(t, home); len(left) > 0 {
		t.Errorf("processes outlive the fleet: %q", left)
	}
	if left, err := os.ReadDir(home); err != nil || len(left) > 0 {
		t.Errorf("files outlive the fleet: %v, %v", left, err)
	}
}

// TestDevfleet_KillLeavesNoProcesses checks that every process of a fleet exits when devfleet receives SIGKILL.
func TestDevfleet_KillLeavesNoProcesses(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	ready := filepath.Join(home, "ready.json")
	cmd := program("devfleet", []string{"TMPDIR=" + home}, "up", "--short", "--members", "1", "--nodes", "1",
		"--dir", filepath.Join(home, "fleet"), "--address-block", addressBlock(t), "--ready-file", ready)
	out := &buffer{}
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill := sync.OnceFunc(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	defer kill()
	eventually(t, "the fleet is ready", func() bool {
		if strings.Contains(out.String(), "✗") {
			t.Fatalf("the demo failed:\n%s", out)
		}
		_, err := os.Stat(ready)
		return err == nil
	})
	const want = 6 // devfleet, member, supervisor, worker, origin and Pebble
	if got := slices.Compact(slices.Sorted(slices.Values(processesUsing(t, home)))); len(got) < want {
		t.Fatalf("found %d processes, want at least %d: %q", len(got), want, got)
	}
	kill()
	if !poller.Poll(func() bool { return len(processesUsing(t, home)) == 0 }) {
		t.Errorf("processes outlive devfleet: %q", processesUsing(t, home))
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

// processesUsing returns the command lines of processes that have path in their command line or environment.
func processesUsing(t *testing.T, path string) []string {
	t.Helper()
	var out []string
	for _, file := range []string{"cmdline", "environ"} {
		all, err := filepath.Glob("/proc/[0-9]*/" + file)
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range all {
			b, err := os.ReadFile(p)
			if err != nil || !bytes.Contains(b, []byte(path)) {
				continue // it exited or belongs to another user
			}
			line, err := os.ReadFile(filepath.Join(filepath.Dir(p), "cmdline"))
			if err != nil {
				continue
			}
			out = append(out, filepath.Base(filepath.Dir(p))+" "+string(bytes.ReplaceAll(line, []byte{0}, []byte(" "))))
		}
	}
	return out
}
