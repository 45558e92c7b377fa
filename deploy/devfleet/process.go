package devfleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
)

// ProcessState is the lifecycle state of a process in the fleet.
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

// stopGrace is how long a process may take to exit after SIGTERM.
const stopGrace = 10 * time.Second

// process is a supervised child process. It runs in a separate process group and dies with its parent. Its log file is
// appended to across restarts.
type process struct {
	name string
	path string
	args []string
	env  []string
	log  string
	// quiet excludes standard output from the log.
	quiet bool

	launcher *lifecycle.Launcher

	mu            sync.Mutex
	state         ProcessState
	pid           int
	exit          error
	exited        chan struct{}
	stopRequested bool
	children      []procID
}

// start starts the process. It returns ErrConflict if the process is already running or paused.
func (p *process) start() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state == Running || p.state == Paused {
		return fleet.NewError(fleet.ErrConflict, "name", "%s is already %s (pid %d)", p.name, p.state, p.pid)
	}
	log, err := os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("open log of %s: %w", p.name, err)
	}
	defer func() { _ = log.Close() }()
	cmd := command(p.path, p.args, p.env)
	cmd.Stderr = log
	if !p.quiet {
		cmd.Stdout = log
	}
	if err := p.launcher.Start(cmd); err != nil {
		return fmt.Errorf("start %s: %w", p.name, err)
	}
	p.state, p.pid, p.exit, p.stopRequested, p.exited = Running, cmd.Process.Pid, nil, false, make(chan struct{})
	go p.wait(cmd, p.exited)
	return nil
}

// command returns a command that runs in a separate process group and dies with its parent.
func command(path string, args, env []string) *exec.Cmd {
	cmd := exec.Command(path, args...)
	cmd.Env = append(os.Environ(), env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (p *process) wait(cmd *exec.Cmd, exited chan struct{}) {
	err := cmd.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.exit, p.state = err, Stopped
	if !p.stopRequested {
		p.state = Crashed
	}
	close(exited)
}

// signalTree sends sig to the process and all its descendants. Parents are signaled first so that they cannot start new
// children while the tree is being paused.
func (p *process) signalTree(sig syscall.Signal) error {
	if err := syscall.Kill(p.pid, sig); err != nil {
		return fmt.Errorf("signal %s: %w", p.name, err)
	}
	for _, d := range descendants(p.pid) {
		if err := syscall.Kill(d.pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("signal child %d of %s: %w", d.pid, p.name, err)
		}
	}
	return nil
}

// requireState returns an error unless the process is in one of the wanted states.
func (p *process) requireState(verb string, want ...ProcessState) error {
	if slices.Contains(want, p.state) {
		return nil
	}
	return fleet.NewError(fleet.ErrConflict, "name", "cannot %s %s: it is %s", verb, p.name, p.state)
}

func (p *process) pause() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.requireState("pause", Running); err != nil {
		return err
	}
	p.state = Paused
	return p.signalTree(syscall.SIGSTOP)
}

func (p *process) resume() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.requireState("resume", Paused); err != nil {
		return err
	}
	p.state = Running
	return p.signalTree(syscall.SIGCONT)
}

// kill sends SIGKILL to the process only, then waits for its children to notice and exit. It returns an error if a
// child outlives the process.
func (p *process) kill(ctx context.Context) error {
	exited, err := p.terminate("kill", syscall.SIGKILL)
	if err != nil {
		return err
	}
	<-exited
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return poll(ctx, 10*time.Millisecond, func(context.Context) error { return p.checkChildrenExited() })
}

// stop sends SIGTERM, then kills the process and its children if they do not exit within grace. It does nothing if the
// process is not running.
func (p *process) stop(ctx context.Context, grace time.Duration) error {
	exited, err := p.terminate("stop", syscall.SIGTERM)
	if errors.Is(err, fleet.ErrConflict) {
		return nil
	}
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	select {
	case <-exited:
		if poll(ctx, 10*time.Millisecond, func(context.Context) error { return p.checkChildrenExited() }) == nil {
			return nil
		}
	case <-ctx.Done():
	}
	for _, c := range p.survivors() {
		if err := syscall.Kill(c.pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("kill pid %d of %s: %w", c.pid, p.name, err)
		}
	}
	<-exited
	return fleet.NewError(fleet.ErrTimeout, "process", "%s did not stop within %s and was killed", p.name, grace)
}

// terminate marks the exit as expected, records the descendants and sends sig. It resumes a paused process tree.
func (p *process) terminate(verb string, sig syscall.Signal) (<-chan struct{}, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.requireState(verb, Running, Paused); err != nil {
		return nil, err
	}
	p.stopRequested, p.children = true, descendants(p.pid)
	if err := syscall.Kill(p.pid, sig); err != nil && !errors.Is(err, syscall.ESRCH) {
		return nil, fmt.Errorf("%s %s: %w", verb, p.name, err)
	}
	if p.state == Paused {
		// A stopped child cannot notice that its parent has exited.
		for _, c := range append([]procID{{pid: p.pid}}, p.children...) {
			if err := syscall.Kill(c.pid, syscall.SIGCONT); err != nil && !errors.Is(err, syscall.ESRCH) {
				return nil, fmt.Errorf("resume pid %d of %s: %w", c.pid, p.name, err)
			}
		}
	}
	return p.exited, nil
}

func (p *process) checkChildrenExited() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.children {
		if c.alive() {
			return fleet.NewError(fleet.ErrConflict, "process", "child %d outlives %s", c.pid, p.name)
		}
	}
	return nil
}

// survivors returns the process and the descendants recorded by terminate, omitting those that have exited.
func (p *process) survivors() []procID {
	p.mu.Lock()
	defer p.mu.Unlock()
	var alive []procID
	all := append([]procID{}, p.children...)
	if s, ok := readStat(p.pid); ok && p.state == Running || ok && p.state == Paused {
		all = append(all, s.procID)
	}
	for _, c := range all {
		if c.alive() {
			alive = append(alive, c)
		}
	}
	return alive
}

// ProcessStatus is one row of the output of devfleet status.
type ProcessStatus struct {
	Name  string       `json:"name"`
	State ProcessState `json:"state"`
	PID   int          `json:"pid,omitempty"`
	// Exit is the error of the most recent exit, if any.
	Exit string `json:"exit,omitempty"`
}

func (p *process) status() ProcessStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := ProcessStatus{Name: p.name, State: p.state}
	if p.state == Running || p.state == Paused {
		s.PID = p.pid
	}
	if p.exit != nil {
		s.Exit = p.exit.Error()
	}
	return s
}
