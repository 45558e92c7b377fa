package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const (
	// stageRetry is the initial backoff after a failed download. It doubles up to stageRetryMax.
	stageRetry, stageRetryMax = time.Second, time.Minute
	// checkTimeout limits how long a new binary may take to load the node's state.
	checkTimeout = 2 * time.Minute
	// maxCheckOutput limits the output of a failed check that is reported, in bytes.
	maxCheckOutput = 1 << 10
)

// applyAssignment carries out a. The staging context is canceled when a newer assignment arrives.
func (u *updater) applyAssignment(ctx, staging context.Context, a fleet.Assignment) {
	state := fleet.SupervisorStaging
	if a.Step == fleet.StepCancel {
		state = ""
	}
	err := u.disk.Update(func(j releases.Journal) releases.Journal {
		j.Assignment = a
		return j.WithState(state, "", time.Now())
	})
	if err != nil { // without a durable record, the assignment could be replayed
		u.log.ErrorContext(ctx, "failed to persist assignment", "err", err)
		u.setState(ctx, fleet.SupervisorRejected, err.Error())
		return
	}
	u.workers.publishReport()
	u.log.InfoContext(ctx, "received assignment", "step", string(a.Step), "release", a.Release, "rollout", string(a.Rollout))
	if a.Step == fleet.StepCancel {
		u.disk.Sweep()
		return
	}
	if !u.stageWithRetry(staging, a) {
		return
	}
	if a.Step == fleet.StepStage {
		u.setState(ctx, fleet.SupervisorStaged, "")
		return
	}
	if a.Kind == fleet.ReleaseOSPatch {
		u.requestPatch(ctx, a)
		return
	}
	u.switchRelease(ctx, a)
}

// setState persists and reports the progress of the update.
func (u *updater) setState(ctx context.Context, state fleet.SupervisorState, reason string) {
	u.log.InfoContext(ctx, "release state changed", "release", u.disk.Journal().Assignment.Release, "state",
		string(state), "reason", reason)
	u.workers.updateJournal(func(j releases.Journal) releases.Journal { return j.WithState(state, reason, time.Now()) })
	if !slices.Contains([]fleet.SupervisorState{fleet.SupervisorSwitching, fleet.SupervisorProbation}, state) {
		u.disk.Sweep()
	}
}

// stageWithRetry downloads and verifies the release, retrying transient errors with backoff. It reports whether the
// release may run.
func (u *updater) stageWithRetry(ctx context.Context, a fleet.Assignment) bool {
	backoff := retry.NewBackoff(stageRetry, stageRetryMax)
	for {
		err := u.stage(ctx, a)
		if err == nil {
			return true
		}
		if ctx.Err() != nil {
			return false
		}
		for _, permanent := range []error{fleet.ErrDenied, fleet.ErrInvalid, fleet.ErrTooLarge} {
			if errors.Is(err, permanent) {
				u.setState(ctx, fleet.SupervisorRejected, err.Error())
				return false
			}
		}
		wait := backoff.Next()
		u.log.WarnContext(ctx, "failed to fetch release; retrying", "release", a.Release, "after", wait, "err", err)
		if !sleepJittered(ctx, wait) {
			return false
		}
	}
}

// stage verifies the signatures of the assigned release, downloads it, and checks that it can load the node's state.
func (u *updater) stage(ctx context.Context, a fleet.Assignment) error {
	if a.Kind == fleet.ReleaseOSPatch {
		return u.verifyPatchPlan(ctx, a)
	}
	if u.client == nil {
		return u.noRootErr
	}
	refreshErr, j := u.refresh(ctx), u.disk.Journal()
	if refreshErr != nil && a.Release != j.Release && a.Release != j.Previous && u.client.CheckFresh() != nil {
		return refreshErr // stale metadata could hide a withdrawal, so allow only the current and the previous release
	}
	descriptor, digest, err := u.client.Release(ctx, a.Release)
	if err != nil && refreshErr != nil {
		return refreshErr
	}
	if err != nil { // cached metadata is enough to verify a rollback, so refreshErr alone is not fatal
		return err
	}
	if digest != a.Digest {
		return fleet.NewError(fleet.ErrDenied, "digest",
			"release %s has descriptor %s, but the assignment specifies %s", a.Release, digest.Short(), a.Digest.Short())
	}
	if !descriptor.CanUpgradeFrom(j.Release) && !u.isAllowedRollback(ctx, j, a.Release) {
		return fleet.NewError(fleet.ErrDenied, "upgrades_from",
			"release %s cannot replace the running release %s: update through one of %v", a.Release, j.Release,
			descriptor.UpgradesFrom)
	}
	platform := runtime.GOOS + "/" + runtime.GOARCH
	p, ok := descriptor.Binaries[platform]
	if !ok {
		return fleet.NewError(fleet.ErrDenied, "binaries", "release %s has no binaries for %s", a.Release, platform)
	}
	if !u.disk.Has(a.Release, p) {
		if err := u.fetch(ctx, p.Worker); err != nil {
			return err
		}
		if p.Supervisor != nil {
			if err := u.fetch(ctx, *p.Supervisor); err != nil {
				return err
			}
		}
		if err := u.disk.Add(a.Release, p); err != nil {
			return err
		}
	}
	return u.checkLoadsState(ctx, a.Release)
}

// isAllowedRollback reports whether release is a valid rollback target. An older descriptor cannot list the running
// release in UpgradesFrom, so the running release's descriptor is checked instead.
//
// The target must be the previous release, or lie between the previous and the running release and be listed in the
// running release's UpgradesFrom. A rollback leaves no older Previous, so rollbacks cannot be chained to reach a still
// older release.
func (u *updater) isAllowedRollback(ctx context.Context, j releases.Journal, release string) bool {
	switch j.Previous {
	case "":
		return false
	case release:
		return true
	}
	running, _, err := u.client.Release(ctx, j.Release)
	return err == nil && running.CanUpgradeFrom(release) && fleet.CompareVersions(release, j.Previous) > 0 &&
		fleet.CompareVersions(release, j.Release) < 0
}

// pollMetadata refreshes the release metadata and logs any failure.
func (u *updater) pollMetadata(ctx context.Context) {
	if u.client == nil {
		return
	}
	if err := u.refresh(ctx); err != nil && ctx.Err() == nil {
		u.log.WarnContext(ctx, "failed to refresh release metadata", "err", err)
	}
}

// refresh updates the trusted TUF metadata and records which stored releases were withdrawn, so they are never started
// again.
func (u *updater) refresh(ctx context.Context) error {
	if err := u.client.Refresh(ctx); err != nil {
		return err
	}
	j := u.disk.Journal()
	var withdrawn []string
	for _, version := range []string{j.Release, j.Previous} {
		if version == "" {
			continue
		}
		if _, _, err := u.client.Release(ctx, version); errors.Is(err, fleet.ErrDenied) {
			withdrawn = append(withdrawn, version)
		}
	}
	u.workers.updateJournal(func(j releases.Journal) releases.Journal {
		j.Withdrawn = withdrawn
		return j
	})
	return nil
}

// checkLoadsState verifies that the new binary can load the node's state. If the running release cannot load it either,
// the failure is not attributed to the new release.
func (u *updater) checkLoadsState(ctx context.Context, release string) error {
	err := u.runCheck(ctx, release)
	if err == nil || ctx.Err() != nil {
		return err
	}
	if runningErr := u.runCheck(ctx, u.disk.Journal().Release); runningErr != nil {
		u.log.WarnContext(ctx, "both the new and the running release failed to load the node's state", "release",
			release, "err", err, "runs", runningErr)
		return nil
	}
	// the first failure was transient, for example because the running worker was changing the state
	if err = u.runCheck(ctx, release); err == nil {
		return nil
	}
	return fleet.NewError(fleet.ErrDenied, "check", "release %s failed to load this node's state: %v", release, err)
}

func (u *updater) runCheck(ctx context.Context, release string) error {
	binary, err := u.workers.workerBinary(release)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, "check", "--state", "--config", u.configPath)
	cmd.WaitDelay = time.Second
	output, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, output[max(0, len(output)-maxCheckOutput):])
	}
	return nil
}

const (
	// probeInterval is how often a worker on probation is probed. After maxProbeFailures consecutive failures, the
	// probation fails.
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
				u.log.ErrorContext(ctx,
					"failed to re-exec the release's supervisor; continuing with the current binary", "err", err)
			}
			return
		}
		if !sleepJittered(ctx, probeInterval) {
			return
		}
	}
}

// rollBack restores the previous release. This rollback is local to the node and needs no control plane.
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
