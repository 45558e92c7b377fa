package supervisor

import (
	"context"
	"errors"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// probeInterval is how often a worker on probation is probed. maxProbeFailures consecutive failures end the
	// probation.
	probeInterval    = time.Second
	maxProbeFailures = 3
	// contactTimeout is how long a worker may take to reach a member. It allows for trying unresponsive members first.
	contactTimeout = 20 * time.Second
)

// switchRelease replaces the running worker with the assigned release, runs its probation, and then commits it or rolls
// back.
func (u *updater) switchRelease(ctx context.Context, a fleet.Assignment) {
	if !time.Now().Before(a.Expires) {
		u.setState(ctx, fleet.SupervisorStaged, "the assignment expired before the release was staged")
		return
	}
	before := u.disk.Journal()
	if before.Release == a.Release {
		u.setState(ctx, fleet.SupervisorCommitted, "")
		return
	}
	err := u.disk.Update(func(j releases.Journal) releases.Journal {
		return j.WithState(fleet.SupervisorSwitching, "", time.Now())
	})
	if err != nil { // the journal must record the switch in case the release crashes the node
		u.setState(ctx, fleet.SupervisorRejected, err.Error())
		return
	}
	u.workers.publishReport()
	hadContact := u.workers.hasRecentContact()
	if err := u.workers.swap(ctx, swapRequest{release: &a.Release, probed: true}); err != nil {
		if ctx.Err() == nil {
			u.setState(ctx, fleet.SupervisorRejected, "the new worker failed to start: "+err.Error())
		}
		return
	}
	u.setState(ctx, fleet.SupervisorProbation, "")
	err = u.runProbation(ctx, a.Release, a.Probation, hadContact)
	if ctx.Err() != nil {
		return // the next start rolls back
	}
	if err == nil {
		err = u.disk.Update(func(j releases.Journal) releases.Journal {
			return j.WithState(fleet.SupervisorCommitted, "", time.Now())
		})
	}
	if err != nil {
		u.rollBack(ctx, before, err)
		return
	}
	u.log.InfoContext(ctx, "release committed", "release", a.Release)
	u.workers.publishReport()
	u.disk.Sweep()
	u.reexec(ctx)
}

// reexec re-executes the release's supervisor once no worker is draining. It returns only if there is no other
// supervisor, exec fails or ctx is done.
func (u *updater) reexec(ctx context.Context) {
	for {
		err := u.workers.swap(ctx, swapRequest{reexec: true})
		if !errors.Is(err, errDraining) {
			if err != nil && ctx.Err() == nil {
				u.log.ErrorContext(ctx, "failed to re-exec the release's supervisor; continuing with the current binary", "err", err)
			}
			return
		}
		if !sleepJittered(ctx, probeInterval) {
			return
		}
	}
}

// rollBack restores the previous release.
func (u *updater) rollBack(ctx context.Context, before releases.Journal, reason error) {
	release := before.Release
	failed := u.disk.Journal().Assignment.Release
	u.workers.updateJournal(func(j releases.Journal) releases.Journal {
		j.Release, j.Previous = release, before.Previous // needed if the commit could not be persisted
		return j.WithState(fleet.SupervisorReverted, reason.Error(), time.Now())
	})
	u.log.ErrorContext(ctx, "rolling back to the previous release", "release", failed, "reason", reason)
	for p := u.workers.serving.Load(); p != nil && p.release == failed; p = u.workers.serving.Load() {
		if err := u.workers.swap(ctx, swapRequest{release: &release}); err != nil {
			if ctx.Err() != nil {
				return
			}
			u.log.ErrorContext(ctx, "failed to start the previous release; killing the failed worker", "err", err)
			p.kill()
		}
	}
	u.disk.Sweep()
}

// runProbation probes the worker for probation seconds and returns an error if the release must be rolled back. If
// hadContact is set, the previous worker could reach the control plane, and the new worker must reach it too.
func (u *updater) runProbation(ctx context.Context, release string, probation int, hadContact bool) error {
	deadline := time.Now().Add(time.Duration(probation) * time.Second)
	for passed, failed := false, 0; !passed || failed > 0 || time.Now().Before(deadline); {
		if !sleepJittered(ctx, probeInterval) {
			return ctx.Err()
		}
		p := u.workers.serving.Load()
		if p == nil || p.release != release {
			return errors.New("the worker exited")
		}
		err := p.probe(ctx)
		if err == nil {
			err = u.workers.pingListeners(ctx)
		}
		if err == nil {
			passed, failed = true, 0
			continue
		}
		if failed++; failed == maxProbeFailures {
			return err
		}
	}
	if hadContact {
		return u.checkContact(ctx)
	}
	return nil
}

// checkContact returns an error if the worker cannot reach the control plane although the supervisor can.
func (u *updater) checkContact(ctx context.Context) error {
	for deadline := time.Now().Add(min(contactTimeout, u.workers.contactWindow)); !u.workers.hasRecentContact(); {
		if time.Now().Before(deadline) {
			if !sleepJittered(ctx, probeInterval/4) {
				return ctx.Err()
			}
			continue
		}
		if _, err := u.sendReport(ctx); err != nil {
			return nil //nolint:nilerr // a control plane outage is not a reason to roll back
		}
		return errors.New("the worker cannot reach the control plane, but the supervisor can")
	}
	return nil
}
