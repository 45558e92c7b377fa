package lifecycle

import (
	"os/exec"
	"runtime"
)

// Launcher starts child processes from one operating-system thread that lives until Close. The kernel ties a
// parent-death signal to the thread that forked, not to the process: a child forked from a thread that the Go
// runtime later ends would be killed for no reason.
type Launcher struct {
	requests chan launchRequest
	done     chan struct{}
}

type launchRequest struct {
	cmd    *exec.Cmd
	result chan error
}

// NewLauncher makes one; Close it when its children have ended.
func NewLauncher() *Launcher {
	l := &Launcher{requests: make(chan launchRequest), done: make(chan struct{})}
	go l.run()
	return l
}

// run gives its thread back at the end. To end it would kill what others started from it before it was the launcher's.
func (l *Launcher) run() {
	runtime.LockOSThread()
	defer close(l.done)
	defer runtime.UnlockOSThread()
	for r := range l.requests {
		r.result <- r.cmd.Start()
	}
}

// Start is cmd.Start.
func (l *Launcher) Start(cmd *exec.Cmd) error {
	r := launchRequest{cmd, make(chan error, 1)}
	l.requests <- r
	return <-r.result
}

// Close gives the thread back. Children that still run end with the process at the latest.
func (l *Launcher) Close() {
	close(l.requests)
	<-l.done
}
