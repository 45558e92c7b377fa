// Package lifecycle starts the components of a process and stops them in reverse order.
//
// The first component that fails cancels the group's context with its error as the cause. A component that does not
// stop in time does not prevent the others from stopping.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"runtime"
	"slices"
)

// Group manages the components of a process.
type Group struct {
	log    *slog.Logger
	cancel context.CancelCauseFunc
	stops  []stop
}

type stop struct {
	name string
	run  func(ctx context.Context) error
}

// New returns a Group and a context that is canceled, with a cause, when ctx ends or a component fails.
func New(ctx context.Context, log *slog.Logger) (*Group, context.Context) {
	ctx, cancel := context.WithCancelCause(ctx)
	return &Group{log: log, cancel: cancel}, ctx
}

// OnStop registers a function for Stop. It runs before all functions that were registered earlier.
func (g *Group) OnStop(name string, run func(ctx context.Context) error) {
	g.stops = append(g.stops, stop{name, run})
}

// Start runs a component until Stop reaches it. The component's context inherits the values of ctx but not its
// cancellation.
func (g *Group) Start(ctx context.Context, name string, run func(ctx context.Context) error) {
	runCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan error, 1)
	go func() {
		err := run(runCtx)
		if err != nil {
			g.cancel(fmt.Errorf("%s: %w", name, err))
		}
		done <- err
	}()
	g.OnStop(name, func(ctx context.Context) error {
		cancel()
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return errors.New("did not stop in time")
		}
	})
}

// Stop runs the registered functions in reverse order, with ctx as their deadline.
func (g *Group) Stop(ctx context.Context) {
	for _, s := range slices.Backward(g.stops) {
		if err := s.run(ctx); err != nil {
			g.log.WarnContext(ctx, "component did not stop cleanly", "part", s.name, "err", err)
		}
	}
	g.stops = nil
	g.cancel(nil)
}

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

// run serves launch requests on a locked thread. It unlocks the thread before returning, because the runtime would
// otherwise terminate the thread. That would kill children that other goroutines forked from it earlier.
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
