package supervisor

import (
	"context"
	"errors"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// probeInterval is how often a worker on probation is probed, and maxProbes how many probes may fail in a row.
	probeInterval = time.Second
	maxProbes     = 3
	// hearTimeout is how long a worker may take to reach a member, although it may have to try some that hang.
	hearTimeout = 20 * time.Second
)

// take runs the release in place of the one that runs, judges it, and keeps it or goes back.
func (u *upgrades) take(ctx context.Context, a fleet.Assignment) {
	if !time.Now().Before(a.Expires) {
		u.move(ctx, fleet.SupervisorStaged, "the time to begin the switch was over before the release was here")
		return
	}
	before := u.disk.Journal()
	if before.Release == a.Release {
		u.move(ctx, fleet.SupervisorCommitted, "")
		return
	}
	err := u.disk.Change(func(j releases.Journal) releases.Journal { return j.Moved(fleet.SupervisorSwitching, "", time.Now()) })
	if err != nil { // a release that ends the host must be known after its next start
		u.move(ctx, fleet.SupervisorRejected, err.Error())
		return
	}
	u.workers.tell()
	reached := u.workers.hears()
	if err := u.workers.swap(ctx, swap{release: &a.Release, probed: true}); err != nil {
		if ctx.Err() == nil {
			u.move(ctx, fleet.SupervisorRejected, "the new worker did not come up: "+err.Error())
		}
		return
	}
	u.move(ctx, fleet.SupervisorProbation, "")
	err = u.judge(ctx, a.Release, a.Probation, reached)
	if ctx.Err() != nil {
		return // the next start goes back
	}
	if err == nil {
		err = u.disk.Change(func(j releases.Journal) releases.Journal { return j.Moved(fleet.SupervisorCommitted, "", time.Now()) })
	}
	if err != nil {
		u.back(ctx, before, err)
		return
	}
	u.log.InfoContext(ctx, "release is kept", "release", a.Release)
	u.workers.tell()
	u.disk.Sweep()
	u.succeed(ctx)
}

// succeed has the release's own supervisor go on, if there is one: this function does not return then.
func (u *upgrades) succeed(ctx context.Context) {
	for {
		err := u.workers.swap(ctx, swap{succeeds: true})
		if !errors.Is(err, errDrains) {
			if err != nil && ctx.Err() == nil {
				u.log.ErrorContext(ctx, "the release's supervisor does not start, this one goes on", "err", err)
			}
			return
		}
		if !pause(ctx, probeInterval) {
			return
		}
	}
}

// back has the release that ran before run again.
func (u *upgrades) back(ctx context.Context, before releases.Journal, reason error) {
	release := before.Release
	failed := u.disk.Journal().Assignment.Release
	u.workers.note(func(j releases.Journal) releases.Journal {
		j.Release, j.Previous = release, before.Previous // if the disk did not take that the new one is kept
		return j.Moved(fleet.SupervisorReverted, reason.Error(), time.Now())
	})
	u.log.ErrorContext(ctx, "the release before comes back", "release", failed, "reason", reason)
	for p := u.workers.serving.Load(); p != nil && p.release == failed; p = u.workers.serving.Load() {
		if err := u.workers.swap(ctx, swap{release: &release}); err != nil {
			if ctx.Err() != nil {
				return
			}
			u.log.ErrorContext(ctx, "the release before does not take over, the one that failed is ended", "err", err)
			p.kill()
		}
	}
	u.disk.Sweep()
}

// judge returns why the release does not stay, after its probation, in seconds, at the latest. reached says that the worker before had
// the control plane.
func (u *upgrades) judge(ctx context.Context, release string, probation int, reached bool) error {
	end := time.Now().Add(time.Duration(probation) * time.Second)
	for passed, failed := false, 0; !passed || failed > 0 || time.Now().Before(end); {
		if !pause(ctx, probeInterval) {
			return ctx.Err()
		}
		p := u.workers.serving.Load()
		if p == nil || p.release != release {
			return errors.New("its worker ended")
		}
		err := p.probe(ctx)
		if err == nil {
			err = u.workers.greet(ctx)
		}
		if err == nil {
			passed, failed = true, 0
			continue
		}
		if failed++; failed == maxProbes {
			return err
		}
	}
	if reached {
		return u.reaches(ctx)
	}
	return nil
}

// reaches returns an error if the worker does not speak with the control plane although there is one.
func (u *upgrades) reaches(ctx context.Context) error {
	for end := time.Now().Add(min(hearTimeout, u.workers.quiet)); !u.workers.hears(); {
		if time.Now().Before(end) {
			if !pause(ctx, probeInterval/4) {
				return ctx.Err()
			}
			continue
		}
		if _, err := u.answer(ctx); err != nil {
			return nil //nolint:nilerr // it is away for everybody, which is no reason to go back
		}
		return errors.New("its worker does not reach the control plane, which answers the supervisor")
	}
	return nil
}
