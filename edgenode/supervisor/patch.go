package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/patch"
	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Patch verifies and applies the named patch plan. If plan is empty, it resumes any interrupted plan and then applies
// the plan that the supervisor requested. If ctx is canceled, the next call resumes the work.
//
// Patch runs as root in a separate process, because it installs packages and restarts the node. The supervisor can do
// neither.
func Patch(ctx context.Context, o Options, plan string) error {
	s := o.Config
	if err := os.MkdirAll(s.Patch.Dir, 0o755); err != nil {
		return fleet.Invalid("patch.dir", "cannot create the directory: %v", err)
	}
	h := patch.Patcher{
		Dir: s.Patch.Dir, System: systemOf(s), Stop: s.Patch.Stop, Start: s.Patch.Start, Reboot: s.Patch.Reboot,
		Log: o.Telemetry.Logger,
		CheckServing: func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			return errors.Join(handoff.Ping(ctx, s.HTTPListen), handoff.Ping(ctx, s.HTTPSListen))
		},
	}
	if plan == "" {
		err := h.Resume(ctx)
		if ctx.Err() != nil {
			return err
		}
		return errors.Join(err, applyRequestedPlan(ctx, o, h))
	}
	p, _, err := fetchSignedPlan(ctx, o, plan)
	if err != nil {
		return err
	}
	return h.Apply(ctx, p)
}

// applyRequestedPlan applies the plan assigned to the supervisor, unless it was already applied.
func applyRequestedPlan(ctx context.Context, o Options, h patch.Patcher) error {
	r, err := patch.ReadRequest(o.Config.PatchRequestFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return h.ApplyRequest(ctx, r, func(ctx context.Context) (fleet.PatchPlan, error) {
		for {
			p, digest, err := fetchSignedPlan(ctx, o, r.Plan)
			if err == nil && digest != r.Digest {
				err = fleet.NewError(fleet.ErrDenied, "digest", "patch plan %s has digest %s, expected %s", r.Plan,
					digest.Short(), r.Digest.Short())
			}
			permanent := errors.Is(err, fleet.ErrDenied) || errors.Is(err, fleet.ErrInvalid)
			if err == nil || permanent || !time.Now().Before(r.Expires) || !sleepJittered(ctx, stageRetry) {
				return p, err
			}
		}
	})
}

// systemOf returns the operating system that the configuration describes.
func systemOf(s config.Config) patch.System {
	return patch.System{Root: s.Patch.Root, CacheFile: s.SystemFile(), PlansDir: s.Patch.Dir}
}

// fetchSignedPlan fetches a plan from any member and verifies it. The trusted TUF metadata is stored in a root-owned
// directory, because an attacker who compromises the node could modify the supervisor's copy.
func fetchSignedPlan(ctx context.Context, o Options, name string) (p fleet.PatchPlan, d fleet.Digest, err error) {
	id, err := identity.Open(o.Config.IdentityDir())
	if err != nil {
		return p, "", err
	}
	root, err := os.ReadFile(o.Config.UpdatesRootFile)
	if err != nil {
		return p, "", fleet.Invalid("updates_root_file", "cannot read the trust root for patch plans: %v", err)
	}
	u := updater{
		members:   renewer{options: o, id: id}.addresses,
		downloads: newDownloadClient(mtls.ClientTLS(id.Source, id.API, "", nil)),
	}
	defer u.downloads.CloseIdleConnections()
	c := release.Client{
		Dir: o.Config.Patch.Dir, Root: root, Fetch: u.fetchMetadata, Now: time.Now, Logger: o.Telemetry.Logger,
	}
	if err := c.Refresh(ctx); err != nil {
		return p, "", fmt.Errorf("refresh patch plan metadata: %w", err)
	}
	return c.Plan(ctx, name)
}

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
		return fleet.NewError(fleet.ErrDenied, "digest", "patch plan %s has digest %s, but the assignment specifies %s",
			a.Release, digest.Short(), a.Digest.Short())
	case nodeOS != p.OS:
		return fleet.NewError(fleet.ErrDenied, "os", "patch plan %s is for %s, but this node runs %s",
			a.Release, p.OS, nodeOS)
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
		err = patch.Request{
			Plan: a.Release, Digest: a.Digest, AssignmentVersion: a.Version, Expires: a.Expires,
		}.Write(u.patchRequestFile)
	}
	if err != nil {
		u.setState(ctx, fleet.SupervisorRejected, err.Error())
		return
	}
	u.workers.publishReport()
	u.awaitPatch(ctx, a)
}

// awaitPatch waits until the plan of a is applied or has failed. Applying the plan stops this supervisor, so the next
// supervisor calls awaitPatch again.
func (u *updater) awaitPatch(ctx context.Context, a fleet.Assignment) {
	for {
		u.workers.refreshSystem(u.system)
		r := u.workers.system.Load().Patch
		switch started := r.Assignment == a.Version; {
		case !started && time.Now().After(a.Expires.Add(patchStartGrace)):
			u.setState(ctx, fleet.SupervisorRejected,
				"the patch service did not start the plan: enable edgefleet-patch.path on this node and check the "+
					"logs of edgefleet-patch.service")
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

const (
	// systemInterval is how often the operating system's status files are read. updateCountDelay postpones the first
	// package manager query, so it does not compete with startup.
	systemInterval   = time.Minute
	updateCountDelay = 10 * time.Minute
)

// monitorSystem periodically reports the node's patch status to the control plane.
func (w *workerManager) monitorSystem(ctx context.Context, system patch.System) {
	for started := time.Now(); ; {
		if time.Since(started) >= updateCountDelay {
			if err := system.Count(ctx, time.Now()); err != nil && ctx.Err() == nil {
				w.log.WarnContext(ctx, "failed to count pending OS updates", "err", err)
			}
		}
		w.refreshSystem(system)
		if !sleepJittered(ctx, systemInterval) {
			return
		}
	}
}

// refreshSystem reads the operating system's status and reports it if it changed.
func (w *workerManager) refreshSystem(system patch.System) {
	current := system.Read()
	if previous := w.system.Swap(&current); previous == nil || !previous.Equal(current) {
		w.publishReport()
	}
}
