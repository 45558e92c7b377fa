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
	// readyTimeout is how long a worker may take to load what it serves. Where the worker before took less, one of another release may
	// take readyMore and readyFactor times as long: somebody waits to hear whether it is good.
	readyTimeout = 60 * time.Second
	readyMore    = 10 * time.Second
	readyFactor  = 4
	// holdTimeout is how long a worker may take to leave its state alone.
	holdTimeout = 10 * time.Second
	// grace is what a worker gets over the time that it gives itself to drain.
	grace = 5 * time.Second
)

// process is one worker.
type process struct {
	os    *os.Process
	child *handoff.Child
	log   *slog.Logger
	// release is whose program it runs; empty is the installed one.
	release string
	// ready closes when the worker has loaded what it serves, for which it took so long; held when it leaves its state alone.
	ready, held chan struct{}
	took        time.Duration
	// exited closes when it has ended, with err.
	exited chan struct{}
	err    error
	// since is when it began to serve, heard when a member of the control plane answered it last, in nanoseconds since 1970.
	since time.Time
	heard atomic.Int64
}

// launch starts a worker and follows what it says.
func launch(program string, args []string, sockets []handoff.Socket, instance string, heard *mailbox, log *slog.Logger) (*process, error) {
	cmd := exec.Command(program, args...) // not CommandContext, which kills: a worker is asked to drain
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	// Its own process group: Ctrl-C in a terminal reaches the supervisor, which ends the worker in order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	child, err := handoff.Start(cmd, sockets, instance)
	if err != nil {
		return nil, fmt.Errorf("start worker %s: %w", program, err)
	}
	p := newProcess(cmd.Process, child, log)
	p.log.Info("worker started", "worker", program)
	go p.follow(heard) // ends with the worker
	return p, nil
}

func newProcess(worker *os.Process, child *handoff.Child, log *slog.Logger) *process {
	return &process{
		os: worker, child: child, log: log.With("pid", worker.Pid),
		ready: make(chan struct{}), held: make(chan struct{}, 1), exited: make(chan struct{}),
	}
}

// follow hears the worker out and waits for it.
func (p *process) follow(heard *mailbox) {
	started, ready := time.Now(), false
	for w := range p.child.Words() {
		if w.Ready && !ready {
			ready, p.took = true, time.Since(started)
			close(p.ready)
		}
		if w.Heard != nil {
			p.heard.Store(time.Now().UnixNano())
			heard.put(*w.Heard)
		}
		if w.Held {
			select {
			case p.held <- struct{}{}:
			default:
			}
		}
	}
	state, err := p.os.Wait() // nothing else is to be waited for: the worker writes to our own files
	if err == nil && !state.Success() {
		err = errors.New(state.String())
	}
	p.err = err
	if err := p.child.Close(); err != nil {
		p.log.Debug("line to worker not closed", "err", err)
	}
	p.log.Info("worker ended", "err", p.err)
	close(p.exited)
}

var errNotReady = errors.New("the worker was not ready in time")

// loaded waits until the worker could serve. One that cannot is ended.
func (p *process) loaded(ctx context.Context, within time.Duration) error {
	timeout := time.NewTimer(within)
	defer timeout.Stop()
	select {
	case <-p.ready:
		return nil
	case <-p.exited:
		return fmt.Errorf("the worker ended before it was ready: %w", p.err)
	case <-timeout.C:
		p.kill()
		return errNotReady
	case <-ctx.Done():
		p.kill()
		return context.Cause(ctx)
	}
}

// hold has the worker leave its state alone while another one loads it. One that does not answer must not be in the way.
func (p *process) hold(ctx context.Context) {
	err := p.child.Tell(handoff.Order{Do: handoff.DoHold})
	if err == nil {
		select {
		case <-p.held:
			return
		case <-p.exited:
			return
		case <-ctx.Done():
			return
		case <-time.After(holdTimeout):
			err = errors.New("no answer")
		}
	}
	p.log.WarnContext(ctx, "worker does not leave its state alone for the next one", "err", err)
}

// tell gives the worker an order; one that cannot hear it is about to end.
func (p *process) tell(do handoff.Do) {
	if err := p.child.Tell(handoff.Order{Do: do}); err != nil {
		p.log.Warn("worker not told", "order", string(do), "err", err)
	}
}

// stop asks the worker to leave DNS and to drain, and kills it if that takes longer than within.
func (p *process) stop(within time.Duration) {
	if err := p.os.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		p.log.Warn("worker not asked to stop", "err", err)
		within = 0
	}
	p.end(within)
}

// end waits for the end of a worker that drains, and kills it if that takes longer than within.
func (p *process) end(within time.Duration) {
	select {
	case <-p.exited:
	case <-time.After(within + grace):
		p.log.Warn("the worker did not drain in time")
		p.kill()
	}
}

func (p *process) kill() {
	if err := p.os.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		p.log.Warn("worker not killed", "err", err)
	}
	<-p.exited
}
