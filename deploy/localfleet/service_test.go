package localfleet

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/testenv"
)

// envParent makes the test binary start a child, print its pid and wait to be killed.
const envParent = "LOCALFLEET_TEST_PARENT"

func TestMain(m *testing.M) {
	if log := os.Getenv(envParent); log != "" {
		p := &Service{Command: Command{Name: "child", Path: "sleep", Args: []string{"60"}, LogFile: log}}
		if err := p.Start(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		fmt.Println(p.Status().PID)
		select {}
	}
	os.Exit(m.Run())
}

// eventually waits until check returns nil.
func eventually(t *testing.T, check func() error) {
	t.Helper()
	testenv.Poller{Timeout: 10 * time.Second, Interval: 5 * time.Millisecond}.EventuallySucceeds(t, "process state", check)
}

// alive reports whether a process exists and is not a zombie.
func alive(pid int) bool {
	s, err := readStat(pid)
	return err == nil && !isDead(s)
}

// childStates returns the pids and states of the live descendants of a process.
func childStates(pid int) (pids []int, states string) {
	for _, d := range descendants(pid) {
		pids, states = append(pids, d.PID), states+d.State
	}
	return pids, states
}

func hasExited(pid int) func() error {
	return func() error {
		if alive(pid) {
			return fmt.Errorf("process %d is alive", pid)
		}
		return nil
	}
}

// startProcess starts a process. The process and its descendants are killed when the test ends.
func startProcess(t *testing.T, argv ...string) *Service {
	t.Helper()
	id := t.Name()
	p := &Service{Command: Command{Name: "p1", Path: argv[0], Args: argv[1:], Env: []string{EnvID + "=" + id}}}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := KillMarked(context.WithoutCancel(t.Context()), id); err != nil {
			t.Error(err)
		}
		eventually(t, inState(p, Stopped, Crashed))
	})
	return p
}

func inState(p *Service, want ...ProcessState) func() error {
	return func() error {
		s := p.Status()
		if slices.Contains(want, s.State) {
			return nil
		}
		return fmt.Errorf("got state %s, want %v", s.State, want)
	}
}

func TestService_KillAndRestart(t *testing.T) {
	p := startProcess(t, "sleep", "60")
	first := p.Status().PID
	if err := p.Start(); !errors.Is(err, fleet.ErrConflict) || !strings.Contains(err.Error(), "already running") {
		t.Errorf("second start: %v", err)
	}
	if err := p.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if s := p.Status(); s.State != Stopped || s.PID != 0 || s.Exit != "signal: killed" {
		t.Errorf("after kill: %+v", s)
	}
	if err := p.Kill(t.Context()); !errors.Is(err, fleet.ErrConflict) || !strings.Contains(err.Error(), "is stopped") {
		t.Errorf("second kill: %v", err)
	}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	if s := p.Status(); s.State != Running || s.PID == first {
		t.Errorf("after restart: got %+v, want running with a pid other than %d", s, first)
	}
}

func TestService_UnexpectedExitIsCrash(t *testing.T) {
	p := startProcess(t, "sh", "-c", "exit 3")
	eventually(t, inState(p, Crashed))
	if s := p.Status(); s.Exit != "exit status 3" {
		t.Errorf("exit: %q", s.Exit)
	}
}

func TestService_PauseIncludesChildren(t *testing.T) {
	p := startProcess(t, "sh", "-c", "sleep 60 & wait")
	pid := p.Status().PID
	children := func(want string) func() error {
		return func() error {
			if _, states := childStates(pid); states != want {
				return fmt.Errorf("got child states %q, want %q", states, want)
			}
			return nil
		}
	}
	eventually(t, children("S"))
	if err := p.Pause(); err != nil {
		t.Fatal(err)
	}
	eventually(t, children("T"))
	if err := p.Pause(); !errors.Is(err, fleet.ErrConflict) {
		t.Errorf("second pause: %v", err)
	}
	if err := p.Resume(); err != nil {
		t.Fatal(err)
	}
	eventually(t, children("S"))
}

func TestService_StopWhilePaused(t *testing.T) {
	p := startProcess(t, "sleep", "60")
	if err := p.Pause(); err != nil {
		t.Fatal(err)
	}
	if err := p.Stop(t.Context(), 10*time.Second); err != nil {
		t.Fatal(err)
	}
	if s := p.Status(); s.State != Stopped || s.Exit != "signal: terminated" {
		t.Errorf("after stop: %+v", s)
	}
}

func TestService_KillReportsOrphan(t *testing.T) {
	p := startProcess(t, "sh", "-c", "sleep 60 & wait")
	eventually(t, func() error {
		if pids, _ := childStates(p.Status().PID); len(pids) != 1 {
			return fmt.Errorf("children: %v", pids)
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := p.Kill(ctx); err == nil || !strings.Contains(err.Error(), "outlives p1") {
		t.Errorf("kill: %v", err)
	}
}

func TestService_StopEscalatesToKill(t *testing.T) {
	p := startProcess(t, "sh", "-c", "trap '' TERM; sleep 60 & echo ready; wait; wait")
	var child int
	eventually(t, func() error {
		pids, _ := childStates(p.Status().PID)
		if len(pids) != 1 {
			return fmt.Errorf("children: %v", pids)
		}
		child = pids[0]
		return nil
	})
	err := p.Stop(t.Context(), 50*time.Millisecond)
	if !errors.Is(err, fleet.ErrTimeout) {
		t.Errorf("stop: %v", err)
	}
	eventually(t, hasExited(child))
	eventually(t, inState(p, Stopped))
}

func TestService_DiesWithParent(t *testing.T) {
	parent := exec.CommandContext(t.Context(), os.Args[0])
	parent.Env = append(os.Environ(), envParent+"="+filepath.Join(t.TempDir(), "log"))
	parent.Stderr = os.Stderr
	out, err := parent.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := parent.Start(); err != nil {
		t.Fatal(err)
	}
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	child, err := strconv.Atoi(strings.TrimSpace(line))
	if err != nil {
		t.Fatal(err)
	}
	if !alive(child) {
		t.Fatalf("child %d never ran", child)
	}
	if err := parent.Process.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	_ = parent.Wait() // always fails after SIGKILL
	eventually(t, hasExited(child))
}

func TestPeerPID(t *testing.T) {
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	client, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = client.Close() }()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = server.Close() }()
	for executable, want := range map[string]int{filepath.Base(os.Args[0]): os.Getpid(), "other": 0} {
		if got := PeerPID(server, executable); got != want {
			t.Errorf("PeerPID(%q) = %d, want %d", executable, got, want)
		}
	}
}
