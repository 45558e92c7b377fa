package supervisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
)

const (
	// readyTimeout limits how long a worker may take to load its state. A worker of a new release is further limited to
	// readySlack plus readyFactor times its predecessor's load time, because a rollout is waiting for the result.
	readyTimeout = 60 * time.Second
	readySlack   = 10 * time.Second
	readyFactor  = 4
	// pauseTimeout limits how long a worker may take to stop writing its state.
	pauseTimeout = 10 * time.Second
	// drainGrace is added to the worker's own drain timeout before it is killed.
	drainGrace = 5 * time.Second
)

// process is a running worker process.
type process struct {
	proc  *os.Process
	child *handoff.Child
	log   *slog.Logger
	// release is the release that the worker runs. Empty means the installed binary.
	release string
	// ready is closed when the worker has loaded its state, which took loadTime. paused is signaled when it has stopped
	// writing its state.
	ready, paused chan struct{}
	loadTime      time.Duration
	// exited is closed when the process has exited and err is set.
	exited chan struct{}
	err    error
	// since is when the worker started serving. lastContact is the time of its last control plane response, in Unix
	// nanoseconds.
	since       time.Time
	lastContact atomic.Int64
}

// launch starts a worker and monitors its messages.
func launch(
	binary string, args []string, sockets []handoff.Socket, instance string, inbox *mailbox, log *slog.Logger,
) (*process, error) {
	cmd := exec.Command(binary, args...) // not CommandContext, which would kill the worker instead of draining it
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	// Use a separate process group, so Ctrl-C reaches only the supervisor, which then stops the worker gracefully.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	child, err := handoff.Start(cmd, sockets, instance)
	if err != nil {
		return nil, fmt.Errorf("start worker %s: %w", binary, err)
	}
	p := newProcess(cmd.Process, child, log)
	p.log.Info("worker started", "worker", binary)
	go p.monitor(inbox) // exits with the worker
	return p, nil
}

func newProcess(worker *os.Process, child *handoff.Child, log *slog.Logger) *process {
	return &process{
		proc: worker, child: child, log: log.With("pid", worker.Pid),
		ready: make(chan struct{}), paused: make(chan struct{}, 1), exited: make(chan struct{}),
	}
}

// monitor handles the worker's messages and then waits for it to exit.
func (p *process) monitor(inbox *mailbox) {
	started, ready := time.Now(), false
	for w := range p.child.Messages() {
		if w.Ready && !ready {
			ready, p.loadTime = true, time.Since(started)
			close(p.ready)
		}
		if w.Relayed != nil {
			p.lastContact.Store(time.Now().UnixNano())
			inbox.put(*w.Relayed)
		}
		if w.Paused {
			select {
			case p.paused <- struct{}{}:
			default:
			}
		}
	}
	state, err := p.proc.Wait() // cmd.Wait is unnecessary, because the worker writes directly to inherited files
	if err == nil && !state.Success() {
		err = errors.New(state.String())
	}
	p.err = err
	if err := p.child.Close(); err != nil {
		p.log.Debug("failed to close worker control socket", "err", err)
	}
	p.log.Info("worker exited", "err", p.err)
	close(p.exited)
}

var errNotReady = errors.New("the worker was not ready in time")

// waitReady waits until the worker is ready to serve. It kills the worker on timeout or cancellation.
func (p *process) waitReady(ctx context.Context, timeout time.Duration) error {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-p.ready:
		return nil
	case <-p.exited:
		return fmt.Errorf("the worker exited before it was ready: %w", p.err)
	case <-timer.C:
		p.kill()
		return errNotReady
	case <-ctx.Done():
		p.kill()
		return context.Cause(ctx)
	}
}

// pauseWrites makes the worker stop writing its state while another worker loads it. An unresponsive worker delays the
// replacement by at most pauseTimeout.
func (p *process) pauseWrites(ctx context.Context) {
	err := p.child.Send(handoff.Command{Action: handoff.ActionPause})
	if err == nil {
		select {
		case <-p.paused:
			return
		case <-p.exited:
			return
		case <-ctx.Done():
			return
		case <-time.After(pauseTimeout):
			err = errors.New("no response")
		}
	}
	p.log.WarnContext(ctx, "failed to pause state writes before replacing worker", "err", err)
}

// send sends a command to the worker. Errors are only logged, because an unreachable worker is about to exit.
func (p *process) send(action handoff.Action) {
	if err := p.child.Send(handoff.Command{Action: action}); err != nil {
		p.log.Warn("failed to send command to worker", "action", string(action), "err", err)
	}
}

// stop signals the worker to leave DNS and drain, and kills it if it exceeds timeout.
func (p *process) stop(timeout time.Duration) {
	if err := p.proc.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		p.log.Warn("failed to signal worker", "err", err)
		timeout = 0
	}
	p.waitOrKill(timeout)
}

// waitOrKill waits for a draining worker to exit, and kills it if it exceeds timeout.
func (p *process) waitOrKill(timeout time.Duration) {
	select {
	case <-p.exited:
	case <-time.After(timeout + drainGrace):
		p.log.Warn("worker did not drain in time")
		p.kill()
	}
}

func (p *process) kill() {
	if err := p.proc.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		p.log.Warn("failed to kill worker", "err", err)
	}
	<-p.exited
}
