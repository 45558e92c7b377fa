package supervisor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const (
	// firstBackoff is the initial delay before restarting a worker. It doubles up to maxBackoff and is reset once a
	// worker has served for healthyAfter.
	firstBackoff = 100 * time.Millisecond
	maxBackoff   = 10 * time.Second
	healthyAfter = 60 * time.Second
	// maxReasonBytes limits the reason in a supervisor report.
	maxReasonBytes = 2 << 10
)

// workerManager keeps one worker serving on the sockets and replaces it on request without downtime.
type workerManager struct {
	// installed is the path of the installed worker binary. disk stores the binaries of releases.
	installed string
	disk      *releases.Disk
	args      []string
	sockets   []handoff.Socket
	// leaveDNS is how long a stopping worker continues to serve. drainTimeout is how long a worker may take to finish
	// its requests.
	leaveDNS, drainTimeout time.Duration
	// instance identifies this run of the supervisor. replacements counts intentional worker replacements.
	instance     string
	replacements int
	log          *slog.Logger
	// swaps receives requests to replace the worker.
	swaps chan swapRequest
	// contactWindow is the longest expected gap between responses from a reachable control plane.
	contactWindow time.Duration
	// hangTimeout is how long a worker may be unresponsive.
	hangTimeout time.Duration
	// inbox receives the control plane messages that workers relay.
	inbox *mailbox
	// serving is the serving worker, or nil if there is none.
	serving atomic.Pointer[process]
	// replaced tracks the replaced workers that are still draining. draining is their number.
	replaced sync.WaitGroup
	draining atomic.Int32
	// adopted is the worker inherited from the previous supervisor. reexecState is passed to the next supervisor.
	adopted     *process
	reexecState reexecState
	// sighup receives SIGHUP.
	sighup chan os.Signal
	// system is the most recently read operating system status.
	system atomic.Pointer[fleet.NodeSystem]
}

// swapRequest is a request to replace the serving worker. release is the new worker's release, or nil to keep the
// current release. If probed is set, the new worker must pass a probe first. If reexec is set, the supervisor is
// replaced and the worker stays.
type swapRequest struct {
	release *string
	probed  bool
	reexec  bool
	done    chan error
}

// swap starts a new worker alongside the serving worker and returns once it has taken over. On error the old worker is
// still serving.
func (w *workerManager) swap(ctx context.Context, s swapRequest) error {
	s.done = make(chan error, 1)
	select {
	case w.swaps <- s:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-s.done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// run keeps a worker running until ctx is done and all workers have drained.
func (w *workerManager) run(ctx context.Context) {
	defer w.replaced.Wait()
	backoff := retry.NewBackoff(firstBackoff, maxBackoff)
	var pending *swapRequest
	for p := w.adopted; ; p = nil {
		release := w.runnableRelease()
		if pending != nil && pending.release != nil {
			release = *pending.release
		}
		var err error
		if p == nil {
			p, err = w.start(ctx, release)
		} else {
			w.serving.Store(p)
			w.publishReport()
		}
		if pending != nil {
			pending.done <- err
			pending = nil
		}
		if err == nil {
			p = w.supervise(ctx, p)
			release = p.release
		}
		if ctx.Err() != nil {
			return
		}
		w.recordCrash(release)
		if p != nil && time.Since(p.since) >= healthyAfter {
			backoff.Reset()
		}
		wait := backoff.Next()
		w.log.WarnContext(ctx, "restarting worker", "after", wait, "err", err)
		select {
		case <-ctx.Done():
		case s := <-w.swaps:
			pending = &s
		case <-time.After(wait):
		}
	}
}

// runnableRelease returns the committed release, falling back to earlier releases if it cannot run.
func (w *workerManager) runnableRelease() string {
	for {
		release := w.disk.Journal().Release
		_, err := w.workerBinary(release)
		if err == nil {
			return release
		}
		w.updateJournal(func(j releases.Journal) releases.Journal { return j.RolledBack(err.Error(), time.Now()) })
	}
}

// workerBinary returns the path of a release's worker binary.
func (w *workerManager) workerBinary(release string) (string, error) {
	if release == "" {
		return w.installed, nil
	}
	if slices.Contains(w.disk.Journal().Withdrawn, release) {
		return "", fleet.NewError(fleet.ErrDenied, "release", "release %s was withdrawn", release)
	}
	return w.disk.Binary(release, releases.Worker)
}

// recordCrash records an unexpected worker exit in the journal.
func (w *workerManager) recordCrash(release string) {
	w.updateJournal(func(j releases.Journal) releases.Journal {
		if release != j.Release {
			return j // the release is on probation, and runProbation handles the failure
		}
		return j.AfterCrash(time.Now())
	})
}

// updateJournal applies next to the journal and reports the result. Write errors are only logged.
func (w *workerManager) updateJournal(next func(releases.Journal) releases.Journal) {
	if err := w.disk.Update(next); err != nil {
		w.log.Error("failed to write release journal", "err", err)
	}
	w.publishReport()
}

// start starts a worker when none is serving.
func (w *workerManager) start(ctx context.Context, release string) (*process, error) {
	p, err := w.load(ctx, release, readyTimeout)
	if err != nil {
		return nil, err
	}
	w.serve(p)
	return p, nil
}

// load starts a worker and waits until it is ready to serve.
func (w *workerManager) load(ctx context.Context, release string, timeout time.Duration) (*process, error) {
	binary, err := w.workerBinary(release)
	if err != nil {
		return nil, err
	}
	p, err := launch(binary, w.args, w.sockets, fmt.Sprintf("%s-%d", w.instance, w.replacements), w.inbox,
		w.log.With("release", release))
	if err != nil {
		return nil, err
	}
	p.release = release
	return p, p.waitReady(ctx, timeout)
}

func (w *workerManager) serve(p *process) {
	p.since = time.Now()
	p.send(handoff.ActionServe)
	w.serving.Store(p)
	w.publishReport()
	w.notifySystemd("READY=1")
	p.log.Info("worker is ready")
}

// notifySystemd sends state to systemd and logs any failure.
func (w *workerManager) notifySystemd(state string) {
	if err := sdNotify(state); err != nil {
		w.log.Warn("failed to notify systemd", "state", state, "err", err)
	}
}

// publishReport sends the supervisor's report to the worker, which forwards it to the control plane.
func (w *workerManager) publishReport() {
	p := w.serving.Load()
	if p == nil {
		return
	}
	r := w.report()
	if err := p.child.Send(handoff.Command{Report: &r}); err != nil {
		p.log.Warn("failed to send supervisor report to worker", "err", err)
	}
}

func (w *workerManager) report() fleet.SupervisorReport {
	j := w.disk.Journal()
	r := fleet.SupervisorReport{
		Version: buildinfo.Version, Platform: runtime.GOOS + "/" + runtime.GOARCH, Release: j.Release, Previous: j.Previous,
		Assignment: j.Assignment.Version, State: j.State, Since: j.Since,
		Reason: j.Reason[:min(len(j.Reason), maxReasonBytes)],
	}
	if s := w.system.Load(); s != nil {
		r.System = *s
	}
	return r
}

// hasRecentContact reports whether the serving worker recently received a response from the control plane.
func (w *workerManager) hasRecentContact() bool {
	p := w.serving.Load()
	return p != nil && time.Since(time.Unix(0, p.lastContact.Load())) < w.contactWindow
}

// supervise handles swap requests until the serving worker exits or ctx is done. It returns the last worker, which has
// exited.
func (w *workerManager) supervise(ctx context.Context, p *process) *process {
	defer w.serving.Store(nil)
	for {
		select {
		case <-p.exited:
			return p
		case <-ctx.Done():
			p.stop(w.leaveDNS + w.drainTimeout)
			return p
		case s := <-w.swaps:
			if s.reexec {
				s.done <- w.reexec(p)
				continue
			}
			release := p.release
			switch {
			case s.release != nil:
				release = *s.release
			case release == w.disk.Journal().Release: // not on probation
				release = w.runnableRelease()
			}
			next, err := w.replace(ctx, p, release, s.probed)
			if err == nil {
				p = next
			}
			s.done <- err
		}
	}
}

var errOldWorkerExited = errors.New("the serving worker exited during the replacement")

// replace starts a worker alongside old and hands over to it. Both accept from the same kernel queue, so no connection
// is lost.
func (w *workerManager) replace(ctx context.Context, old *process, release string, probed bool) (*process, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // if old exits, abort so that a restart does not wait for a worker that may never be ready
		select {
		case <-old.exited:
			cancel(errOldWorkerExited)
		case <-ctx.Done():
		}
	}()
	old.pauseWrites(ctx)
	w.replacements++ // lets the control plane distinguish a replacement from a crash
	timeout := readyTimeout
	if probed && old.loadTime > 0 { // loadTime is 0 for an adopted worker
		timeout = min(timeout, readySlack+readyFactor*old.loadTime)
	}
	next, err := w.load(ctx, release, timeout)
	if err == nil && probed {
		if err = next.probe(ctx); err != nil {
			next.kill()
		}
	}
	if err != nil {
		old.send(handoff.ActionResume)
		return nil, err
	}
	// Retire the old worker first, so only one worker reports for the node at a time.
	old.send(handoff.ActionRetire)
	w.serve(next)
	w.draining.Add(1)
	w.replaced.Go(func() {
		old.waitOrKill(w.drainTimeout)
		w.draining.Add(-1)
	})
	return next, nil
}

// errDraining prevents a re-exec while a worker is draining, because the new supervisor would not reap that worker.
var errDraining = errors.New("a worker is still draining")

// reexec hands p over to the supervisor of the node's release. It returns errDraining while a replaced worker is
// draining. Otherwise it returns only if there is no other supervisor or the handover fails.
func (w *workerManager) reexec(p *process) error {
	if w.draining.Load() > 0 {
		return errDraining
	}
	control, err := p.child.Descriptor()
	if err != nil {
		return err
	}
	s := w.reexecState
	s.Instance, s.Restarts, s.Sockets = w.instance, w.replacements, map[string]int{}
	s.Running = &runningWorker{PID: p.proc.Pid, Release: p.release, Since: p.since, Control: control}
	for _, socket := range w.sockets {
		if s.Sockets[socket.Name], err = socket.FD(); err != nil {
			return err
		}
	}
	defer signal.Notify(w.sighup, syscall.SIGHUP) // reached only if this supervisor continues to run
	return s.reexec(w.disk, os.Args[1:])
}
