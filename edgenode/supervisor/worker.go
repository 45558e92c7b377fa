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
	"github.com/edgefleet/edgefleet/observability"
)

const (
	// firstBackoff is the wait before a dead worker is started again; it doubles up to maxBackoff, and a worker that
	// served for healthyAfter starts it anew.
	firstBackoff = 100 * time.Millisecond
	maxBackoff   = 10 * time.Second
	healthyAfter = 60 * time.Second
	// maxReported bounds the reason that is reported of a release, in bytes.
	maxReported = 2 << 10
)

// workers keeps one worker serving on the sockets, and puts another in its place when asked to, without a moment in which
// none accepts.
type workers struct {
	// installed is the program that the host was installed with, disk has those of releases.
	installed string
	disk      *releases.Disk
	args      []string
	sockets   []handoff.Socket
	// leave is how long a worker serves on that is asked to stop, drain how long any may take to finish requests.
	leave, drain time.Duration
	// instance names this life of the supervisor, and lives counts what it began on purpose.
	instance string
	lives    int
	log      *slog.Logger
	// swaps are the wishes for another worker.
	swaps chan swap
	// quiet is for how long a worker may hear nothing of a control plane that is there.
	quiet time.Duration
	// patience is for how long it may answer nothing.
	patience time.Duration
	// heard gets what members tell workers of the host.
	heard *mailbox
	// serving is the worker that serves; nil while none does.
	serving atomic.Pointer[process]
	// replaced are the workers that drain while another one serves, and draining counts them.
	replaced sync.WaitGroup
	draining atomic.Int32
	// adopted is the worker that the supervisor before left, and succession what this one leaves.
	adopted    *process
	succession succession
	// asked gets SIGHUP.
	asked chan os.Signal
	// system is the host's operating system, as it was read last.
	system atomic.Pointer[fleet.NodeSystem]
}

// swap is the wish to have a new worker in place of the one that serves: of a release, or of the same if that is nil. One that is
// probed takes over only if it passes. With succeeds the worker stays, and the supervisor is replaced.
type swap struct {
	release  *string
	probed   bool
	succeeds bool
	done     chan error
}

// swap starts a worker beside the one that serves, has it take over, and returns when it did. With an error all is as before.
func (w *workers) swap(ctx context.Context, s swap) error {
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

// run keeps a worker running until ctx ends and the last one has drained.
func (w *workers) run(ctx context.Context) {
	defer w.replaced.Wait()
	backoff := firstBackoff
	var wish *swap
	for p := w.adopted; ; p = nil {
		release := w.kept()
		if wish != nil && wish.release != nil {
			release = *wish.release
		}
		var err error
		if p == nil {
			p, err = w.start(ctx, release)
		} else {
			w.serving.Store(p)
			w.tell()
		}
		if wish != nil {
			wish.done <- err
			wish = nil
		}
		if err == nil {
			p = w.keep(ctx, p)
			release = p.release
		}
		if ctx.Err() != nil {
			return
		}
		w.crashed(release)
		if p != nil && time.Since(p.since) >= healthyAfter {
			backoff = firstBackoff
		}
		w.log.WarnContext(ctx, "worker is started again", "after", backoff, "err", err)
		select {
		case <-ctx.Done():
		case s := <-w.swaps:
			wish = &s
		case <-time.After(backoff):
		}
		backoff = min(2*backoff, maxBackoff)
	}
}

// kept is the release that runs unless somebody asks for another one. One that cannot run is given up.
func (w *workers) kept() string {
	for {
		release := w.disk.Journal().Release
		_, err := w.program(release)
		if err == nil {
			return release
		}
		w.note(func(j releases.Journal) releases.Journal { return j.Dropped(err.Error(), time.Now()) })
	}
}

// program is the path of the worker of a release.
func (w *workers) program(release string) (string, error) {
	if release == "" {
		return w.installed, nil
	}
	if slices.Contains(w.disk.Journal().Withdrawn, release) {
		return "", fleet.NewError(fleet.ErrDenied, "release", "release %s was withdrawn", release)
	}
	return w.disk.Program(release, releases.Worker)
}

// crashed counts the end of a worker that nobody asked for.
func (w *workers) crashed(release string) {
	w.note(func(j releases.Journal) releases.Journal {
		if release != j.Release {
			return j // it was on probation, which says what becomes of it
		}
		return j.Crashed(time.Now())
	})
}

// note writes into the journal. Serving goes on without.
func (w *workers) note(next func(releases.Journal) releases.Journal) {
	if err := w.disk.Change(next); err != nil {
		w.log.Error("journal of releases not written", "err", err)
	}
	w.tell()
}

// start starts a worker where none serves.
func (w *workers) start(ctx context.Context, release string) (*process, error) {
	p, err := w.load(ctx, release, readyTimeout)
	if err != nil {
		return nil, err
	}
	w.serve(p)
	return p, nil
}

// load starts a worker and waits until it could serve.
func (w *workers) load(ctx context.Context, release string, within time.Duration) (*process, error) {
	program, err := w.program(release)
	if err != nil {
		return nil, err
	}
	p, err := launch(program, w.args, w.sockets, fmt.Sprintf("%s-%d", w.instance, w.lives), w.heard, w.log.With("release", release))
	if err != nil {
		return nil, err
	}
	p.release = release
	return p, p.loaded(ctx, within)
}

func (w *workers) serve(p *process) {
	p.since = time.Now()
	p.tell(handoff.DoServe)
	w.serving.Store(p)
	w.tell()
	w.notify("READY=1")
	p.log.Info("worker is ready")
}

// notify tells systemd, which may do without.
func (w *workers) notify(state string) {
	if err := notify(state); err != nil {
		w.log.Warn("systemd not told", "state", state, "err", err)
	}
}

// tell has the worker tell the control plane how far the host is with its releases.
func (w *workers) tell() {
	p := w.serving.Load()
	if p == nil {
		return
	}
	r := w.report()
	if err := p.child.Tell(handoff.Order{Host: &r}); err != nil {
		p.log.Warn("worker not told of the host's releases", "err", err)
	}
}

func (w *workers) report() fleet.SupervisorReport {
	j := w.disk.Journal()
	r := fleet.SupervisorReport{
		Version: observability.Version, Platform: runtime.GOOS + "/" + runtime.GOARCH, Release: j.Release, Previous: j.Previous,
		Assignment: j.Assignment.Version, State: j.State, Since: j.Since, Reason: j.Reason[:min(len(j.Reason), maxReported)],
	}
	if s := w.system.Load(); s != nil {
		r.System = *s
	}
	return r
}

// hears reports whether the worker that serves was answered by a member of the control plane lately.
func (w *workers) hears() bool {
	p := w.serving.Load()
	return p != nil && time.Since(time.Unix(0, p.heard.Load())) < w.quiet
}

// keep follows the worker that serves, and those that take its place. It returns the last one once it has ended.
func (w *workers) keep(ctx context.Context, p *process) *process {
	defer w.serving.Store(nil)
	for {
		select {
		case <-p.exited:
			return p
		case <-ctx.Done():
			p.stop(w.leave + w.drain)
			return p
		case s := <-w.swaps:
			if s.succeeds {
				s.done <- w.succeed(p)
				continue
			}
			release := p.release
			switch {
			case s.release != nil:
				release = *s.release
			case release == w.disk.Journal().Release: // and not on probation
				release = w.kept()
			}
			next, err := w.replace(ctx, p, release, s.probed)
			if err == nil {
				p = next
			}
			s.done <- err
		}
	}
}

var errOldEnded = errors.New("the worker that served ended meanwhile")

// replace starts a worker beside old and has it take over. Both accept from the same queue of the kernel, which keeps who
// comes between the two.
func (w *workers) replace(ctx context.Context, old *process, release string, probed bool) (*process, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // whoever has to serve now must not wait for one that may never be ready
		select {
		case <-old.exited:
			cancel(errOldEnded)
		case <-ctx.Done():
		}
	}()
	old.hold(ctx)
	w.lives++ // the control plane tells what was done on purpose from a crash
	within := readyTimeout
	if probed && old.took > 0 { // it is not known of an adopted one
		within = min(within, readyMore+readyFactor*old.took)
	}
	next, err := w.load(ctx, release, within)
	if err == nil && probed {
		if err = next.probe(ctx); err != nil {
			next.kill()
		}
	}
	if err != nil {
		old.tell(handoff.DoResume)
		return nil, err
	}
	// In this order, so that only one speaks for the node at any time.
	old.tell(handoff.DoRetire)
	w.serve(next)
	w.draining.Add(1)
	w.replaced.Go(func() {
		old.end(w.drain)
		w.draining.Add(-1)
	})
	return next, nil
}

// errDrains: a worker that drains would have nobody to wait for it.
var errDrains = errors.New("a worker drains")

// succeed has the supervisor of the host's release go on with p, if there is another one. It returns if not.
func (w *workers) succeed(p *process) error {
	if w.draining.Load() > 0 {
		return errDrains
	}
	line, err := p.child.Descriptor()
	if err != nil {
		return err
	}
	s := w.succession
	s.Instance, s.Lives, s.Sockets = w.instance, w.lives, map[string]int{}
	s.Running = &running{PID: p.os.Pid, Release: p.release, Since: p.since, Line: line}
	for _, socket := range w.sockets {
		if s.Sockets[socket.Name], err = socket.FD(); err != nil {
			return err
		}
	}
	defer signal.Notify(w.asked, syscall.SIGHUP) // it goes on
	return s.succeed(w.disk, os.Args[1:])
}
