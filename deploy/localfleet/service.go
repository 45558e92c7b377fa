package localfleet

import (
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/edgefleet/edgefleet/fleet"
)

// ProcessState is the lifecycle state of a Service.
type ProcessState string

// Process states.
const (
	// Stopped means that the process was never started, or exited on request.
	Stopped ProcessState = "stopped"
	// Running means that the process was started and has not exited.
	Running ProcessState = "running"
	// Paused means that the process and its children were sent SIGSTOP.
	Paused ProcessState = "paused"
	// Crashed means that the process exited unexpectedly.
	Crashed ProcessState = "crashed"
)

// ProcessStatus is a snapshot of a Service.
type ProcessStatus struct {
	Name  string       `json:"name"`
	State ProcessState `json:"state"`
	PID   int          `json:"pid,omitempty"`
	// Exit is the error of the most recent exit, if any.
	Exit string `json:"exit,omitempty"`
}

// Service is a Command that can be paused and restarted. Kill and Stop verify that its descendants exit too. A Service
// is initially stopped. Its methods are safe for concurrent use.
type Service struct {
	Command

	mu sync.Mutex
	// process is the current or most recent run.
	process               *Process
	paused, stopRequested bool
}

// state returns the current state. The caller must hold mu.
func (s *Service) state() ProcessState {
	running := s.process != nil && s.process.Running()
	switch {
	case running && s.paused:
		return Paused
	case running:
		return Running
	case s.process == nil || s.stopRequested:
		return Stopped
	}
	return Crashed
}

// requireState returns an error unless the service is in one of the wanted states.
func (s *Service) requireState(verb string, want ...ProcessState) error {
	if state := s.state(); !slices.Contains(want, state) {
		return fleet.NewError(fleet.ErrConflict, "name", "cannot %s %s: it is %s", verb, s.Name, state)
	}
	return nil
}

// Status returns the state of the service.
func (s *Service) Status() ProcessStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	status := ProcessStatus{Name: s.Name, State: s.state()}
	if status.State == Running || status.State == Paused {
		status.PID = s.process.PID()
	} else if s.process != nil && s.process.Wait() != nil {
		status.Exit = s.process.Wait().Error()
	}
	return status
}

// Start starts the service. It returns ErrConflict if the service is already running or paused.
func (s *Service) Start() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if state := s.state(); state == Running || state == Paused {
		return fleet.NewError(fleet.ErrConflict, "name", "%s is already %s (pid %d)", s.Name, state, s.process.PID())
	}
	p, err := Start(s.Command)
	if err != nil {
		return err
	}
	s.process, s.paused, s.stopRequested = p, false, false
	return nil
}

// Pause sends SIGSTOP to the process and its descendants.
func (s *Service) Pause() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.requireState("pause", Running); err != nil {
		return err
	}
	s.paused = true
	return s.signalTree(syscall.SIGSTOP)
}

// Resume sends SIGCONT to the process and its descendants.
func (s *Service) Resume() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.requireState("resume", Paused); err != nil {
		return err
	}
	s.paused = false
	return s.signalTree(syscall.SIGCONT)
}

// signalTree signals parents first, so that they cannot start new children while the tree is being paused.
func (s *Service) signalTree(sig syscall.Signal) error {
	if err := s.process.Signal(sig); err != nil {
		return err
	}
	return signalAll(descendants(s.process.PID()), sig)
}

// Kill sends SIGKILL to the process only, then waits for its children to notice and exit. It returns an error if a
// child outlives the process.
func (s *Service) Kill(ctx context.Context) error {
	p, children, err := s.terminate("kill", syscall.SIGKILL)
	if err != nil {
		return err
	}
	<-p.Exited()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return s.waitForChildren(ctx, children)
}

// Stop sends SIGTERM and waits for the process and its children to exit. After grace, it kills them and returns an
// error. It does nothing if the service is stopped or has crashed.
func (s *Service) Stop(ctx context.Context, grace time.Duration) error {
	p, children, err := s.terminate("stop", syscall.SIGTERM)
	if errors.Is(err, fleet.ErrConflict) {
		return nil
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	select {
	case <-p.Exited():
		if s.waitForChildren(ctx, children) == nil {
			return nil
		}
	case <-ctx.Done():
	}
	if err := signalAll(children, syscall.SIGKILL); err != nil {
		return err
	}
	p.Kill()
	return fleet.NewError(fleet.ErrTimeout, "process", "%s did not stop within %s and was killed", s.Name, grace)
}

// terminate marks the exit as expected, sends sig and resumes a paused process tree. It returns the process and the
// descendants that it had before the signal.
func (s *Service) terminate(verb string, sig syscall.Signal) (*Process, []procfs.ProcStat, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.requireState(verb, Running, Paused); err != nil {
		return nil, nil, err
	}
	s.stopRequested = true
	children := descendants(s.process.PID())
	err := s.process.Signal(sig)
	if s.paused { // a paused child cannot notice that its parent has exited
		err = errors.Join(err, s.process.Signal(syscall.SIGCONT), signalAll(children, syscall.SIGCONT))
	}
	return s.process, children, err
}

func (s *Service) waitForChildren(ctx context.Context, children []procfs.ProcStat) error {
	return Poll(ctx, 10*time.Millisecond, func(context.Context) error {
		if i := slices.IndexFunc(children, stillAlive); i >= 0 {
			return fleet.NewError(fleet.ErrConflict, "process", "child %d outlives %s", children[i].PID, s.Name)
		}
		return nil
	})
}
