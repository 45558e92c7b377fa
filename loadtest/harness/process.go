package harness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
)

// stopGrace is how long a process may take to exit after SIGTERM.
const stopGrace = 20 * time.Second

// processes tracks the child processes. They are killed when this process dies for any reason.
type processes struct {
	launcher *lifecycle.Launcher

	mu   sync.Mutex
	live map[*Process]bool
}

func newProcesses() *processes {
	return &processes{launcher: lifecycle.NewLauncher(), live: map[*Process]bool{}}
}

// killAll kills the remaining children and waits for them.
func (p *processes) killAll() {
	p.mu.Lock()
	var running []*Process
	for q := range p.live {
		running = append(running, q)
	}
	p.mu.Unlock()
	for _, q := range running {
		q.Kill()
	}
	p.launcher.Close()
}

// Process is a running child process.
type Process struct {
	Name string

	group  *processes
	cmd    *exec.Cmd
	log    string
	exited chan struct{}
	err    error
}

// Command describes a child process.
type Command struct {
	// Name is used in messages and as the name of the log file.
	Name string
	Path string
	Args []string
	Env  []string
	// Stdin defaults to no input and Stdout to the log. Standard error always goes to the log.
	Stdin  *os.File
	Stdout *os.File
}

// Start starts a child in the working directory. The child dies with this process.
func (e *Env) Start(c Command) (*Process, error) {
	path := filepath.Join(e.Dir, c.Name+".log")
	log, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open log of %s: %w", c.Name, err)
	}
	defer func() { _ = log.Close() }()
	cmd := exec.Command(c.Path, c.Args...)
	cmd.Dir = e.Dir
	cmd.Env = append(os.Environ(), c.Env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Stderr = log
	cmd.Stdout = log
	if c.Stdin != nil {
		cmd.Stdin = c.Stdin
	}
	if c.Stdout != nil {
		cmd.Stdout = c.Stdout
	}
	if err := e.processes.launcher.Start(cmd); err != nil {
		return nil, fmt.Errorf("start %s: %w", c.Name, err)
	}
	p := &Process{Name: c.Name, group: e.processes, cmd: cmd, log: path, exited: make(chan struct{})}
	e.processes.mu.Lock()
	e.processes.live[p] = true
	e.processes.mu.Unlock()
	go p.wait()
	return p, nil
}

func (p *Process) wait() {
	p.err = p.cmd.Wait()
	p.group.mu.Lock()
	delete(p.group.live, p)
	p.group.mu.Unlock()
	close(p.exited)
}

// Exited returns a channel that is closed when the process has exited.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Kill sends SIGKILL and waits for the process to exit. It does nothing if the process has already exited.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill() // fails only if it has already exited
	<-p.exited
}

// Stop sends SIGTERM and kills the process if it does not exit within stopGrace. It returns an error if the process had
// already failed.
func (p *Process) Stop() error {
	select {
	case <-p.exited:
		if p.err != nil {
			return p.exitError(p.err)
		}
		return nil
	default:
	}
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s: %w", p.Name, err)
	}
	timer := time.NewTimer(stopGrace)
	defer timer.Stop()
	select {
	case <-p.exited:
		return nil
	case <-timer.C:
		p.Kill()
		return fleet.NewError(fleet.ErrTimeout, "process", "%s did not stop within %s and was killed; %s", p.Name, stopGrace, p.Tail())
	}
}

// Alive returns an error if the process has exited.
func (p *Process) Alive() error {
	select {
	case <-p.exited:
		return p.exitError(p.err)
	default:
		return nil
	}
}

func (p *Process) exitError(err error) error {
	return fleet.NewError(fleet.ErrUnavailable, "process", "%s exited unexpectedly (%v); %s", p.Name, err, p.Tail())
}

// Tail returns the end of the log, for use in error messages.
func (p *Process) Tail() string {
	b, err := os.ReadFile(p.log)
	if err != nil {
		return "log is unreadable"
	}
	const maxBytes = 2000
	return "end of log: " + string(b[max(0, len(b)-maxBytes):])
}

// RunTool runs a program to completion and returns its standard output.
func (e *Env) RunTool(ctx context.Context, name, path string, args ...string) ([]byte, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create pipe for %s: %w", name, err)
	}
	defer func() { _ = r.Close() }()
	p, err := e.Start(Command{Name: name, Path: path, Args: args, Stdout: w})
	_ = w.Close() // the child has its own copy
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, p.Kill)
	defer stop()
	out, err := io.ReadAll(io.LimitReader(r, 16<<20))
	<-p.exited
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case p.err != nil:
		return nil, p.exitError(p.err)
	case err != nil:
		return nil, fmt.Errorf("read output of %s: %w", name, err)
	}
	return out, nil
}

// Prioritize approximates dedicated machines for the given processes. They get real-time priority, while the members,
// the CA and this process (which runs the customer DNS server and origin) run only when a CPU is idle. The returned
// function restores normal priority for the latter.
//
// It requires CAP_SYS_NICE. Without it, Prioritize logs a warning and changes nothing.
func (f *Fleet) Prioritize(e *Env, pids ...int) (restore func() error, err error) {
	background := []int{f.CA.PID()}
	for _, m := range f.Members.All {
		background = append(background, m.PID())
	}
	err = schedule(unix.SchedAttr{Policy: unix.SCHED_RR, Priority: 1}, pids...)
	if errors.Is(err, unix.EPERM) {
		e.Logf("cannot prioritize processes: run with CAP_SYS_NICE for meaningful results")
		return func() error { return nil }, nil
	}
	own := unix.SchedAttr{Policy: unix.SCHED_IDLE, Flags: unix.SCHED_FLAG_RESET_ON_FORK} // not inherited by later children
	err = errors.Join(err, schedule(unix.SchedAttr{Policy: unix.SCHED_IDLE}, background...), schedule(own, os.Getpid()))
	return func() error {
		return schedule(unix.SchedAttr{Policy: unix.SCHED_NORMAL}, append(background, os.Getpid())...)
	}, err
}

// schedule sets the scheduling attributes of all threads of the processes.
func schedule(attr unix.SchedAttr, pids ...int) error {
	for _, pid := range pids {
		for range 2 { // the second pass catches threads that inherited the old attributes
			threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))
			if err != nil {
				return err
			}
			for _, t := range threads {
				id, err := strconv.Atoi(filepath.Base(t))
				if err != nil {
					return fmt.Errorf("list threads of process %d: %w", pid, err)
				}
				if err := unix.SchedSetAttr(id, &attr, 0); err != nil && !errors.Is(err, unix.ESRCH) {
					return fmt.Errorf("set scheduling policy of process %d: %w", pid, err)
				}
			}
		}
	}
	return nil
}
