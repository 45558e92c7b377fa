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

// child is a process that ends with the thread that starts it; lives holds that it did not.
func child(t *testing.T, start func(*exec.Cmd) error) (lives func()) {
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
			t.Errorf("the child: %v", err)
		}
	}
}

func TestAChildOutlivesThreadsThatEnd(t *testing.T) {
	l := lifecycle.NewLauncher()
	defer l.Close()
	defer child(t, l.Start)()
	var ending sync.WaitGroup
	for range 200 {
		ending.Go(runtime.LockOSThread)
	}
	ending.Wait()
}

func TestALauncherThatIsClosedTakesNobodysChildrenAlong(t *testing.T) {
	for range 10 {
		lives := child(t, (*exec.Cmd).Start)
		for range 50 {
			lifecycle.NewLauncher().Close()
		}
		lives()
	}
}
