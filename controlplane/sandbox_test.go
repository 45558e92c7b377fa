package controlplane_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	seccomp "github.com/elastic/go-seccomp-bpf"
	"github.com/elastic/go-seccomp-bpf/arch"
	ll "github.com/landlock-lsm/go-landlock/landlock/syscall"

	"github.com/edgefleet/edgefleet/controlplane"
	"github.com/edgefleet/edgefleet/controlplane/releases"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// filteredEnv is set for the child process that runs under a system call filter.
const filteredEnv = "EDGEFLEET_TEST_FILTERED"

// A member runs under the SystemCallFilter of the shipped unit, expanded by systemd-analyze and enforced by seccomp.
// In systemd 252, @system-service does not include the Landlock system calls.
func TestSandbox_UnderSystemCallFilter(t *testing.T) {
	if os.Getenv(filteredEnv) != "" {
		reportSandbox(t)
		return
	}
	if _, err := ll.LandlockGetABIVersion(); err != nil {
		t.Skipf("Landlock is unavailable: %v", err)
	}
	testenv.Peer(t, "systemd-analyze")
	t.Parallel()
	const warning = "edgenode sandbox is unavailable"
	for _, tt := range []struct {
		name, deny     string
		check, readKEK string
		logged         bool
	}{
		{"shipped unit", "", "ok", "false", false},
		{"Landlock denied", "landlock_create_ruleset", "warn", "true", true},
		{"only enforcement denied", "landlock_restrict_self", "warn", "false", true}, // the binary is not started
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			allowed := slices.DeleteFunc(unitSyscalls(t), func(name string) bool { return name == tt.deny })
			out := runFiltered(t, allowed, "-test.v", "-test.run=^TestSandbox_UnderSystemCallFilter$")
			for _, want := range []string{"KEK readable: " + tt.readKEK, "sandbox of m1: " + tt.check} {
				if !strings.Contains(out, want) {
					t.Errorf("output lacks %q:\n%s", want, out)
				}
			}
			if got := strings.Contains(out, warning); got != tt.logged {
				t.Errorf("logged %q = %t, want %t", warning, got, tt.logged)
			}
		})
	}
}

// reportSandbox starts a member and prints its checks, its log, and whether its edgenode binary can read the KEK.
func reportSandbox(t *testing.T) {
	t.Helper()
	binary := filepath.Join(t.TempDir(), "edgenode")
	c := startWith(t, 1, func(c *controlplane.Config) {
		c.Edgenode, c.LogLevel = binary, "warn"
		if err := os.WriteFile(binary, fmt.Appendf(nil, "#!/bin/sh\nexec cat %s\n", c.KEKFile), 0o700); err != nil {
			t.Fatal(err)
		}
	})
	err := releases.NewEdgenode(releases.EdgenodeOptions{Path: binary, State: state.New()}).CheckRuleset(t.Context(),
		[]byte("rules"))
	t.Logf("KEK readable: %t (%v)", err == nil, err)
	checks, err := c.client().CheckCluster(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, check := range checks {
		t.Logf("%s: %s: %s", check.Name, check.State, check.Detail)
	}
}

// unitSyscalls returns the system calls of this architecture that the control plane's unit allows.
func unitSyscalls(t *testing.T) []string {
	t.Helper()
	unit, err := os.ReadFile("../deploy/systemd/edgefleet-controlplane.service")
	if err != nil {
		t.Fatal(err)
	}
	info, err := arch.GetInfo("")
	if err != nil {
		t.Fatal(err)
	}
	pending := []string{"@default"} // implicit in every allow list; see systemd.exec(5)
	for line := range strings.Lines(string(unit)) {
		if list, ok := strings.CutPrefix(line, "SystemCallFilter="); ok {
			pending = append(pending, strings.Fields(list)...)
		}
	}
	var names []string
	for seen := map[string]bool{}; len(pending) > 0; pending = pending[1:] {
		name := pending[0]
		_, native := info.SyscallNames[name]
		switch {
		case seen[name]:
		case strings.HasPrefix(name, "~"):
			t.Fatalf("this test does not support the deny list %s", name)
		case strings.HasPrefix(name, "@"):
			pending = append(pending, expandSyscallSet(t, name)...)
		case native:
			names = append(names, name)
		}
		seen[name] = true
	}
	return names
}

func expandSyscallSet(t *testing.T, set string) []string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "systemd-analyze", "syscall-filter", set).Output()
	if err != nil {
		t.Fatalf("expand %s: %v", set, err)
	}
	var names []string
	for line := range strings.Lines(string(out)) {
		if fields := strings.Fields(line); len(fields) == 1 {
			names = append(names, fields[0])
		}
	}
	return names
}

// runFiltered runs the test binary and returns its output. System calls that are not allowed fail with EPERM.
func runFiltered(t *testing.T, allowed []string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), filteredEnv+"=1")
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the filtered thread exits with the goroutine
		err := seccomp.LoadFilter(seccomp.Filter{NoNewPrivs: true, Policy: seccomp.Policy{
			DefaultAction: seccomp.ActionErrno,
			Syscalls:      []seccomp.SyscallGroup{{Action: seccomp.ActionAllow, Names: allowed}},
		}})
		if err == nil {
			err = cmd.Run()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		t.Fatalf("run under the filter: %v\n%s", err, out.String())
	}
	return out.String()
}
