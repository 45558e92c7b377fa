package e2e_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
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

// binaries is the directory of the binaries under test.
var binaries string

func TestMain(m *testing.M) {
	code, err := buildAndRun(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, "e2e:", err)
		code = fleet.ExitFailure
	}
	os.Exit(code)
}

// buildAndRun builds the binaries, runs the tests and verifies that no process is left running.
func buildAndRun(m *testing.M) (code int, err error) {
	if binaries, err = os.MkdirTemp("", "edgefleet-e2e-"); err != nil {
		return 1, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(binaries)) }()
	err = compile(context.Background(), binaries, "../../controlplane/cmd/controlplane", "../../controlplane/cmd/fleetctl",
		"../../edgenode/cmd/edgenode", "../../edgenode/cmd/edgesupervisor", "../cmd/devfleet", "../../loadtest/cmd/badnode")
	if err != nil {
		return 1, err
	}
	code = m.Run()
	if err := stopShared(); err != nil {
		return 1, err
	}
	if left := running(); len(left) > 0 {
		return 1, fmt.Errorf("still running after the tests: %s", strings.Join(left, ", "))
	}
	return code, nil
}

// compile builds binaries into dir, with the race detector if this test binary has it.
func compile(ctx context.Context, dir string, args ...string) error {
	if race {
		args = append([]string{"-race"}, args...)
	}
	return testenv.Build(ctx, dir, args...)
}

// running lists the live processes of the binaries under test.
func running() []string {
	return describeProcesses(localfleet.FindProcesses(func(p procfs.Proc) bool {
		exe, err := p.Executable()
		return err == nil && strings.HasPrefix(exe, binaries+"/")
	}))
}

func describeProcesses(processes []procfs.ProcStat) []string {
	var out []string
	for _, p := range processes {
		out = append(out, fmt.Sprintf("%d %s", p.PID, p.Comm))
	}
	return out
}

// result is the exit code and output of a process.
type result struct {
	code           int
	stdout, stderr string
}

// program returns a command for a binary under test, with a minimal environment plus env. out receives its output.
func program(name string, env []string, out io.Writer, args ...string) localfleet.Command {
	env = append([]string{"PATH=" + os.Getenv("PATH"), "HOME=/nonexistent", "FLEETCTL_CONFIG=/nonexistent/config.yaml"},
		env...)
	return localfleet.Command{
		Name: name + " " + strings.Join(args, " "), Path: filepath.Join(binaries, name), Args: args,
		Env: env, CleanEnv: true, Output: out,
	}
}

// spawn starts a process or fails the test.
func spawn(t *testing.T, c localfleet.Command) *localfleet.Process {
	t.Helper()
	p, err := localfleet.Start(c)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// run runs a binary to completion. It fails the test on a timeout.
func run(t *testing.T, name string, env []string, args ...string) result {
	t.Helper()
	var stdout, stderr bytes.Buffer
	c := program(name, env, &stderr, args...)
	c.Stdout = &stdout
	p := spawn(t, c)
	waitExit(t, p, syscall.SIGKILL, waitTimeout)
	return result{p.ExitCode(), stdout.String(), stderr.String()}
}

// waitExit waits for p to exit. After timeout it fails the test and sends sig to the process group.
func waitExit(t *testing.T, p *localfleet.Process, sig syscall.Signal, timeout time.Duration) {
	t.Helper()
	if p.WaitTimeout(timeout) {
		return
	}
	t.Errorf("%s did not exit", p.Name)
	if err := syscall.Kill(-p.PID(), sig); err != nil {
		t.Error(err)
	}
	<-p.Exited()
}

// terminate sends SIGTERM and waits for p to exit. After timeout it fails the test and kills the process group.
func terminate(t *testing.T, p *localfleet.Process, timeout time.Duration) {
	t.Helper()
	if err := p.Signal(syscall.SIGTERM); err != nil {
		t.Error(err)
	}
	waitExit(t, p, syscall.SIGKILL, timeout)
}

// expectError checks the exit code, and that the error message is one line containing all of the words.
func (r result) expectError(t *testing.T, code int, words ...string) {
	t.Helper()
	message := r.message()
	if r.code != code {
		t.Errorf("exit code %d, want %d: %s", r.code, code, message)
	}
	for _, w := range words {
		if !strings.Contains(message, w) {
			t.Errorf("missing %q in message: %s", w, message)
		}
	}
	if strings.Count(message, "\n") > 0 || message == "" {
		t.Errorf("message is not a single line: %q", message)
	}
}

// expectAbsent checks that the output contains none of the words.
func (r result) expectAbsent(t *testing.T, words ...string) {
	t.Helper()
	for _, w := range words {
		if strings.Contains(r.stdout+r.stderr, w) {
			t.Errorf("output reveals %q: %s%s", w, r.stdout, r.stderr)
		}
	}
}

// message returns standard error without log lines.
func (r result) message() string {
	var lines []string
	for line := range strings.Lines(r.stderr) {
		if !strings.HasPrefix(line, "time=") {
			lines = append(lines, strings.TrimSuffix(line, "\n"))
		}
	}
	return strings.Join(lines, "\n")
}

var (
	poller     = testenv.Poller{Timeout: waitTimeout, Interval: 25 * time.Millisecond}
	eventually = poller.Eventually
)
