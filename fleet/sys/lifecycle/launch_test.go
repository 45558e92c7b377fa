package lifecycle_test

import (
	"io"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
)

// child starts a process that is killed when the forking thread exits. checkAlive verifies that it was not.
func child(t *testing.T, start func(*exec.Cmd) error) (checkAlive func()) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "cat")
	in, end := io.Pipe()
	cmd.Stdin, cmd.SysProcAttr = in, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := start(cmd); err != nil {
		t.Fatal(err)
	}
	return func() {
		_ = end.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("child was killed: %v", err)
		}
	}
}

func TestLauncher_ChildSurvivesThreadExits(t *testing.T) {
	l := lifecycle.NewLauncher()
	defer l.Close()
	defer child(t, l.Start)()
	var exiting sync.WaitGroup
	for range 200 {
		exiting.Go(runtime.LockOSThread)
	}
	exiting.Wait()
}

func TestLauncher_CloseSparesOtherChildren(t *testing.T) {
	for range 10 {
		checkAlive := child(t, (*exec.Cmd).Start)
		for range 50 {
			lifecycle.NewLauncher().Close()
		}
		checkAlive()
	}
}
