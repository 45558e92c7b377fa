package supervisor

import (
	"context"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/patch"
	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
)

// patchStartGrace is how long after an assignment expires the patch service may still report that it started the plan.
const patchStartGrace = time.Minute

// verifyPatchPlan checks that the plan assigned by a is signed and matches the node's operating system.
func (u *updater) verifyPatchPlan(ctx context.Context, a fleet.Assignment) error {
	if u.client == nil {
		return u.noRootErr
	}
	refreshErr := u.refresh(ctx)
	p, digest, err := u.client.Plan(ctx, a.Release)
	switch nodeOS := u.system.Read().OS; {
	case err != nil && refreshErr != nil:
		return refreshErr
	case err != nil:
		return err
	case digest != a.Digest:
		return fleet.NewError(fleet.ErrDenied, "digest", "patch plan %s has digest %s, but the assignment specifies %s", a.Release, digest.Short(), a.Digest.Short())
	case nodeOS != p.OS:
		return fleet.NewError(fleet.ErrDenied, "os", "patch plan %s is for %s, but this node runs %s", a.Release, p.OS, nodeOS)
	}
	return nil
}

// requestPatch requests the plan of a from the patch service, which runs as root, and waits for the result.
func (u *updater) requestPatch(ctx context.Context, a fleet.Assignment) {
	if !time.Now().Before(a.Expires) {
		u.setState(ctx, fleet.SupervisorStaged, "the assignment expired before the patch plan was staged")
		return
	}
	err := u.disk.Update(func(j releases.Journal) releases.Journal {
		return j.WithState(fleet.SupervisorSwitching, "", time.Now())
	})
	if err == nil { // the journal must record the patch so that it is resumed after a reboot
		err = patch.Request{Plan: a.Release, Digest: a.Digest, AssignmentVersion: a.Version, Expires: a.Expires}.Write(u.patchRequestFile)
	}
	if err != nil {
		u.setState(ctx, fleet.SupervisorRejected, err.Error())
		return
	}
	u.workers.publishReport()
	u.awaitPatch(ctx, a)
}

// awaitPatch waits until the plan of a is applied or has failed. The plan stops the supervisor, so the next supervisor
// resumes here.
func (u *updater) awaitPatch(ctx context.Context, a fleet.Assignment) {
	for {
		u.workers.refreshSystem(u.system)
		r := u.workers.system.Load().Patch
		switch started := r.Assignment == a.Version; {
		case !started && time.Now().After(a.Expires.Add(patchStartGrace)):
			u.setState(ctx, fleet.SupervisorRejected, "the patch service did not start the plan: enable edgefleet-patch.path on this node and check the logs of edgefleet-patch.service")
			return
		case started && r.State == fleet.PatchFailed:
			u.setState(ctx, fleet.SupervisorFailed, r.Reason)
			return
		case started && r.State == fleet.PatchDone:
			u.runPatchProbation(ctx, a)
			return
		}
		if !sleepJittered(ctx, probeInterval) {
			return
		}
	}
}

// runPatchProbation checks the node's health after a patch plan changed the operating system under its binaries.
func (u *updater) runPatchProbation(ctx context.Context, a fleet.Assignment) {
	u.setState(ctx, fleet.SupervisorProbation, "")
	err := u.runProbation(ctx, u.workers.runnableRelease(), a.Probation, true)
	switch {
	case ctx.Err() != nil: // the next supervisor repeats the probation
	case err != nil:
		u.setState(ctx, fleet.SupervisorFailed, "the plan was applied, but the node is unhealthy: "+err.Error())
	default:
		u.setState(ctx, fleet.SupervisorCommitted, "")
	}
}
