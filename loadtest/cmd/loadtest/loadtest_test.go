package main_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// build compiles the binaries that a scenario needs.
func build(t *testing.T, packages ...string) string {
	t.Helper()
	dir := t.TempDir()
	if err := testenv.Build(t.Context(), dir,
		append(packages, "../../../controlplane/cmd/controlplane", ".")...); err != nil {
		t.Fatal(err)
	}
	return dir
}

// loadtest runs the loadtest binary and returns its exit code and output.
func loadtest(t *testing.T, bin string, env []string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var o, e strings.Builder
	cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "loadtest"), args...)
	cmd.Stdout, cmd.Stderr, cmd.Env = &o, &e, append(os.Environ(), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGINT} // stop the fleet if the test times out
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), o.String(), e.String()
}

// TestControlPlaneScenario runs all parts at minimum size. It checks the report's structure, not the performance.
func TestControlPlaneScenario(t *testing.T) {
	if testing.Short() {
		t.Skip("starts clusters")
	}
	bin, data := build(t), t.TempDir()
	file := filepath.Join(data, "report.json")
	run := []string{"run", "controlplane", "--smoke", "--dir", data, "-o", "json", "--out", file}

	// An empty PATH hides etcd.
	_, stdout, stderr := loadtest(t, bin, []string{"PATH="}, run...)
	var rep report.Report
	if err := json.Unmarshal([]byte(stdout), &rep); err != nil {
		t.Fatalf("%v\n%s\n%s", err, stdout, stderr)
	}
	var names []string
	for _, c := range rep.Checks {
		names = append(names, c.Name)
		if c.Name == "etcd" && (c.Holds || !strings.Contains(c.Note, "apt-get install etcd-server")) {
			t.Errorf("without etcd: %+v", c)
		}
		if c.Name != "etcd" && c.Value <= 0 && c.Bound.Op == ">=" {
			t.Errorf("check has no samples: %+v", c)
		}
	}
	for _, want := range []string{
		"etcd", "bare applies", "API writes", "API linearizable reads", "planned transfer worst",
		"requests failed by a transfer", "failover worst", "restore of the state",
	} {
		if !slices.Contains(names, want) {
			t.Errorf("no check %q in %q\n%s", want, names, stderr)
		}
	}
	if rep.Machine.Cores == 0 || rep.Commit == "" || rep.Holds {
		t.Errorf("%+v", rep)
	}
	if b, err := os.ReadFile(file); err != nil || string(b) != stdout {
		t.Errorf("report file differs from standard output: %v", err)
	}
	left, err := filepath.Glob(filepath.Join(data, "edgefleet-localfleet-*"))
	if err != nil || len(left) > 0 {
		t.Errorf("leftover directories: %v %v", left, err)
	}
}

// TestHostsScenario runs all parts at minimum size. It checks the report's structure, not the performance.
func TestHostsScenario(t *testing.T) {
	if testing.Short() {
		t.Skip("starts fleets")
	}
	bin, data := build(t, "../../../edgenode/cmd/edgenode", "../../../edgenode/cmd/edgesupervisor"), t.TempDir()
	_, stdout, stderr := loadtest(t, bin, nil, "run", "hosts", "--smoke", "--dir", data, "-o", "json")
	var rep report.Report
	if err := json.Unmarshal([]byte(stdout), &rep); err != nil {
		t.Fatalf("%v\n%s\n%s", err, stdout, stderr)
	}
	got := map[string]report.Check{}
	for _, c := range rep.Checks {
		got[c.Name] = c
	}
	for _, want := range []string{
		"certificate lookup p99", "certificate table", "full handshakes relative to crypto/tls",
		"sessions resumed on the other node", "DNS to HTTPS p50", "DNS to HTTPS p95",
		"certificate deployed p99", "DNS to HTTPS with broken names p95", "handshake p99 during renewals",
		"CA orders", "renewals", "certificates renewed", "minimum remaining lifetime",
	} {
		if c, ok := got[want]; !ok || c.Value <= 0 {
			t.Errorf("check %q is %+v\n%s", want, c, stderr)
		}
	}
	for _, want := range []string{"DNS answers", "longest handshake while names are due"} {
		if c, ok := got[want]; !ok || c.Value <= 0 && c.Holds && c.Bound.Op == ">=" {
			t.Errorf("check %q is %+v\n%s", want, c, stderr)
		}
	}
	left, err := filepath.Glob(filepath.Join(data, "edgefleet-localfleet-*"))
	if err != nil || len(left) > 0 {
		t.Errorf("leftover directories: %v %v", left, err)
	}
}

// TestEventsScenario omits the fleet part, because the event store's tests cover the same path.
func TestEventsScenario(t *testing.T) {
	if testing.Short() {
		t.Skip("builds binaries")
	}
	_, stdout, stderr := loadtest(t, build(t), nil, "run", "events", "--smoke", "--only", "spool,sqlite,query", "--dir",
		t.TempDir(), "-o", "json")
	var rep report.Report
	if err := json.Unmarshal([]byte(stdout), &rep); err != nil {
		t.Fatalf("%v\n%s\n%s", err, stdout, stderr)
	}
	for _, c := range rep.Checks {
		if c.Value <= 0 {
			t.Errorf("check has no samples: %+v", c)
		}
	}
	if len(rep.Checks) != 3 {
		t.Errorf("%+v\n%s", rep.Checks, stderr)
	}
}

// TestScenarios_CountChecksPass runs short forms of the other scenarios. Checks on counts must pass at any speed.
func TestScenarios_CountChecksPass(t *testing.T) {
	if testing.Short() {
		t.Skip("starts fleets")
	}
	bin := build(t, "../../../controlplane/cmd/fleetctl", "../../../edgenode/cmd/edgenode",
		"../../../edgenode/cmd/edgesupervisor", "../badnode")
	for _, tc := range []struct {
		args string
		// check names a check whose value must be at least minValue.
		check    string
		minValue float64
	}{
		{"upgrade --short", "filtered: upgrades", 30},
		{"static --smoke", "", 0},
		{"overload --short", "monitoring: notices", 1},
		{"swarm --smoke", "nodes that took the release", 20},
		{"rules --smoke --only change,https", "", 0},
		{"leaderkill --smoke --only leased,paused,back-leased", "", 0},
		{
			"poison --smoke --only crash,errors,oversized-file,null-fields,field-count,kill-switch-type,panicking-config,blocking-rule,blocking-release",
			"", 0,
		},
	} {
		t.Run(strings.Fields(tc.args)[0], func(t *testing.T) { // the name appears in paths, which fleetctl splits at commas
			args := append([]string{"run"}, strings.Fields(tc.args)...)
			_, stdout, stderr := loadtest(t, bin, nil, append(args, "--dir", t.TempDir(), "-o", "json")...)
			var rep report.Report
			if err := json.Unmarshal([]byte(stdout), &rep); err != nil {
				t.Fatalf("%v\n%s\n%s", err, stdout, stderr)
			}
			found := tc.check == ""
			for _, c := range rep.Checks {
				if (c.Unit == "" || c.Unit == "%") && !c.Holds {
					t.Errorf("%+v", c)
				}
				found = found || c.Name == tc.check && c.Value >= tc.minValue
			}
			if !found || len(rep.Checks) == 0 {
				t.Errorf("%s: want at least %g in %+v\n%s", tc.check, tc.minValue, rep.Checks, stderr)
			}
		})
	}
}

func TestUpgradeScenario_ReportsWhenInterrupted(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a fleet")
	}
	bin := build(t, "../../../controlplane/cmd/fleetctl", "../../../edgenode/cmd/edgenode",
		"../../../edgenode/cmd/edgesupervisor")
	var stdout bytes.Buffer
	cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "loadtest"), "run", "upgrade", "--smoke", "--dir",
		t.TempDir(), "-o", "json")
	cmd.Stdout = &stdout
	progress, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	var stderr strings.Builder
	for lines := bufio.NewScanner(progress); lines.Scan(); {
		stderr.WriteString(lines.Text() + "\n")
		if strings.Contains(lines.Text(), "release 1.0.1, after 0") {
			if err := cmd.Process.Signal(os.Interrupt); err != nil {
				t.Error(err)
			}
		}
	}
	var rep report.Report
	if err := cmd.Wait(); err == nil || json.Unmarshal(stdout.Bytes(), &rep) != nil {
		t.Fatalf("%v\n%s\n%s", err, &stdout, &stderr)
	}
	if rep.Holds || !slices.ContainsFunc(rep.Checks, func(c report.Check) bool { return c.Name == "filtered: upgrades" }) {
		t.Errorf("%+v\n%s", rep, &stderr)
	}
}

func TestCommandLine(t *testing.T) {
	if testing.Short() {
		t.Skip("builds binaries")
	}
	bin := build(t)
	for name, tc := range map[string]struct {
		args           []string
		code           int
		stdout, stderr string
	}{
		"list":                  {[]string{"list"}, 0, "controlplane  etcd,bare,api", ""},
		"missing scenario":      {[]string{"run"}, 2, "", "specify one scenario: controlplane, hosts"},
		"unknown scenario":      {[]string{"run", "moon"}, 2, "", "specify one scenario: controlplane, hosts"},
		"unknown part":          {[]string{"run", "controlplane", "--only", "moon"}, 2, "", `no part "moon"`},
		"unknown output format": {[]string{"run", "controlplane", "-o", "xml"}, 2, "", "use table or json"},
		"missing directory": {
			[]string{"run", "controlplane", "--only", "etcd", "--dir", "/nowhere"}, 1, "", "choose another --dir",
		},
		"help": {[]string{"run", "--help"}, 0, "loadtest run controlplane --short -o json", ""},
		"missing binaries": {
			[]string{"run", "controlplane", "--only", "api", "--binaries", "/nowhere"},
			3, "make",
			"/nowhere/controlplane not found",
		},
	} {
		t.Run(name, func(t *testing.T) {
			code, stdout, stderr := loadtest(t, bin, nil, tc.args...)
			if code != tc.code {
				t.Errorf("exit code %d, want %d", code, tc.code)
			}
			if !strings.Contains(stdout, tc.stdout) && tc.code == 0 || !strings.Contains(stderr, tc.stderr) {
				t.Errorf("stdout %q, stderr %q", stdout, stderr)
			}
		})
	}
}
