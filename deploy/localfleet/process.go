package localfleet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
)

// stopGrace is how long Stop waits for a process to exit after SIGTERM.
const stopGrace = 20 * time.Second

// launcher starts all child processes. It is never closed, because the kernel kills the children when the launcher's
// thread exits.
var launcher = sync.OnceValue(lifecycle.NewLauncher)

// Command describes a child process.
type Command struct {
	// Name identifies the process in messages.
	Name string
	Path string
	Args []string
	// Env is added to the environment of this process, or replaces it if CleanEnv is set.
	Env      []string
	CleanEnv bool
	// Dir is the working directory. The default is that of this process.
	Dir string
	// LogFile is the file that the output is appended to. If it is empty, Output receives the output.
	LogFile string
	Output  io.Writer
	// Stdin defaults to no input. If Stdout is set, only standard error is logged.
	Stdin  io.Reader
	Stdout io.Writer
}

// Process is one run of a Command. It has its own process group and is killed when this process dies.
type Process struct {
	Name string
	// LogFile is the path of the log, if the command has one.
	LogFile string

	cmd    *exec.Cmd
	exited chan struct{}
	err    error
}

// Start starts a child process.
func Start(c Command) (*Process, error) {
	cmd := exec.Command(c.Path, c.Args...)
	cmd.Dir, cmd.Env, cmd.Stdin, cmd.Stderr = c.Dir, append([]string{}, c.Env...), c.Stdin, c.Output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if !c.CleanEnv {
		cmd.Env = append(os.Environ(), c.Env...)
	}
	if c.LogFile != "" {
		log, err := os.OpenFile(c.LogFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		if err != nil {
			return nil, fmt.Errorf("open log of %s: %w", c.Name, err)
		}
		defer func() { _ = log.Close() }() // the child has its own descriptor
		cmd.Stderr = log
	}
	cmd.Stdout = cmp.Or(c.Stdout, cmd.Stderr)
	if err := launcher().Start(cmd); err != nil {
		return nil, fmt.Errorf("start %s: %w", c.Name, err)
	}
	p := &Process{Name: c.Name, LogFile: c.LogFile, cmd: cmd, exited: make(chan struct{})}
	go func() {
		p.err = cmd.Wait()
		close(p.exited)
	}()
	return p, nil
}

// Run runs a command to completion and returns its standard output. It kills the process if ctx is done first.
func Run(ctx context.Context, c Command) ([]byte, error) {
	var out bytes.Buffer
	c.Stdout = &out
	p, err := Start(c)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, p.Kill)
	defer stop()
	switch err := p.Wait(); {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("run %s: %w", c.Name, context.Cause(ctx))
	case err != nil:
		return nil, p.exitError()
	}
	return out.Bytes(), nil
}

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Exited returns a channel that is closed when the process has exited.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// Running reports whether the process has not exited yet.
func (p *Process) Running() bool {
	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

// Alive returns nil while the process is running. Afterwards it returns an error that includes the end of the log.
func (p *Process) Alive() error {
	if p.Running() {
		return nil
	}
	return p.exitError()
}

// Wait waits for the process to exit and returns the error of [exec.Cmd.Wait]. It may be called more than once.
func (p *Process) Wait() error {
	<-p.exited
	return p.err
}

// WaitTimeout waits for the process to exit, and reports whether that happened before the timeout.
func (p *Process) WaitTimeout(timeout time.Duration) bool {
	select {
	case <-p.exited:
		return true
	case <-time.After(timeout):
		return false
	}
}

// ExitCode waits for the process to exit and returns its exit code, or -1 if a signal terminated it.
func (p *Process) ExitCode() int {
	<-p.exited
	return p.cmd.ProcessState.ExitCode()
}

// Signal sends sig to the process. It does nothing if the process has exited.
func (p *Process) Signal(sig syscall.Signal) error {
	if err := p.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("signal %s: %w", p.Name, err)
	}
	return nil
}

// Kill sends SIGKILL and waits for the process to exit. It does nothing if the process has already exited.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill() // fails only if it has already exited
	<-p.exited
}

// KillTree sends SIGKILL to the process and all its descendants, like a power loss, and waits for the process to exit.
func (p *Process) KillTree() error {
	children := descendants(p.PID())
	err := errors.Join(p.Signal(syscall.SIGKILL), signalAll(children, syscall.SIGKILL))
	<-p.exited
	return err
}

// Stop sends SIGTERM and kills the process if it does not exit within 20 seconds. It returns an error if the process
// had already failed or had to be killed.
func (p *Process) Stop() error {
	if !p.Running() && p.err != nil {
		return p.exitError()
	}
	if err := p.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	if p.WaitTimeout(stopGrace) {
		return nil
	}
	p.Kill()
	return fleet.NewError(fleet.ErrTimeout, "process", "%s did not stop within %s and was killed; %s", p.Name,
		stopGrace, p.Tail())
}

func (p *Process) exitError() error {
	return fleet.NewError(fleet.ErrUnavailable, "process", "%s exited unexpectedly (%v); %s", p.Name, p.err, p.Tail())
}

// Tail returns the end of the log, for use in error messages.
func (p *Process) Tail() string {
	b, err := os.ReadFile(p.LogFile)
	if err != nil {
		return "log is unreadable"
	}
	const maxBytes = 2000
	return "end of log: " + string(b[max(0, len(b)-maxBytes):])
}
