package supervisor

import (
	"context"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/patch"
	"github.com/edgefleet/edgefleet/edgenode/releases"
	"github.com/edgefleet/edgefleet/fleet"
)

// rootLate is how long after its last moment root may say that it began with a plan.
const rootLate = time.Minute

// fits returns why the host does not take the patch plan of a: nobody signed it, or it is for others.
func (u *upgrades) fits(ctx context.Context, a fleet.Assignment) error {
	if u.client == nil {
		return u.rootless
	}
	old := u.refresh(ctx)
	p, digest, err := u.client.Plan(ctx, a.Release)
	switch here := u.system.Read().OS; {
	case err != nil && old != nil:
		return old
	case err != nil:
		return err
	case digest != a.Digest:
		return fleet.NewError(fleet.ErrDenied, "digest", "patch plan %s is %s, and the assignment names %s", a.Release, digest.Short(), a.Digest.Short())
	case here != p.OS:
		return fleet.NewError(fleet.ErrDenied, "os", "patch plan %s is for %s, and this host has %s", a.Release, p.OS, here)
	}
	return nil
}

// patch has root apply the patch plan of a.
func (u *upgrades) patch(ctx context.Context, a fleet.Assignment) {
	if !time.Now().Before(a.Expires) {
		u.move(ctx, fleet.SupervisorStaged, "the time to begin was over before the plan was here")
		return
	}
	err := u.disk.Change(func(j releases.Journal) releases.Journal { return j.Moved(fleet.SupervisorSwitching, "", time.Now()) })
	if err == nil { // else the host would not know what it does after a reboot
		err = patch.Request{Plan: a.Release, Digest: a.Digest, Order: a.Version, Expires: a.Expires}.Write(u.requests)
	}
	if err != nil {
		u.move(ctx, fleet.SupervisorRejected, err.Error())
		return
	}
	u.workers.tell()
	u.patched(ctx, a)
}

// patched follows root until the plan of a is applied, or failed. The plan stops this supervisor on its way, and the next one goes on here.
func (u *upgrades) patched(ctx context.Context, a fleet.Assignment) {
	for {
		u.workers.look(u.system)
		r := u.workers.system.Load().Patch
		switch begun := r.Assignment == a.Version; {
		case !begun && time.Now().After(a.Expires.Add(rootLate)):
			u.move(ctx, fleet.SupervisorRejected, "nobody on this host applies patch plans: enable edgefleet-patch.path there, and see what edgefleet-patch.service says")
			return
		case begun && r.State == fleet.PatchFailed:
			u.move(ctx, fleet.SupervisorFailed, r.Reason)
			return
		case begun && r.State == fleet.PatchDone:
			u.proves(ctx, a)
			return
		}
		if !pause(ctx, probeInterval) {
			return
		}
	}
}

// proves judges the host after a patch plan: its programs are the same, and what is below them is not.
func (u *upgrades) proves(ctx context.Context, a fleet.Assignment) {
	u.move(ctx, fleet.SupervisorProbation, "")
	err := u.judge(ctx, u.workers.kept(), a.Probation, true)
	switch {
	case ctx.Err() != nil: // the next supervisor judges anew
	case err != nil:
		u.move(ctx, fleet.SupervisorFailed, "the plan was applied, and the node does not do well after it: "+err.Error())
	default:
		u.move(ctx, fleet.SupervisorCommitted, "")
	}
}
