package lifecycle

import (
	"os/exec"
	"runtime"
)

// Launcher starts child processes from one OS thread that lives until Close. The kernel sends the parent-death signal
// when the forking thread exits, so a child would otherwise be killed whenever the Go runtime retires that thread.
type Launcher struct {
	requests chan launchRequest
	done     chan struct{}
}

type launchRequest struct {
	cmd    *exec.Cmd
	result chan error
}

// NewLauncher returns a Launcher. Close it after its children have exited.
func NewLauncher() *Launcher {
	l := &Launcher{requests: make(chan launchRequest), done: make(chan struct{})}
	go l.run()
	return l
}

// run unlocks its thread before returning. Letting the thread exit would kill children that other goroutines forked
// from it earlier.
func (l *Launcher) run() {
	runtime.LockOSThread()
	defer close(l.done)
	defer runtime.UnlockOSThread()
	for r := range l.requests {
		r.result <- r.cmd.Start()
	}
}

// Start calls cmd.Start on the launcher's thread.
func (l *Launcher) Start(cmd *exec.Cmd) error {
	r := launchRequest{cmd, make(chan error, 1)}
	l.requests <- r
	return <-r.result
}

// Close releases the thread. Remaining children get their parent-death signal when the process exits, at the latest.
func (l *Launcher) Close() {
	close(l.requests)
	<-l.done
}
