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
)

const (
	// stageRetry is the first wait after a release could not be fetched; it doubles up to stageRetryMax.
	stageRetry, stageRetryMax = time.Second, time.Minute
	// checkTimeout bounds how long a new program may take to load what the host serves.
	checkTimeout = 2 * time.Minute
	// maxSaid bounds what is reported of what a program said, in bytes.
	maxSaid = 1 << 10
)

// obey does what a says; staging ends when there is something newer.
func (u *upgrades) obey(ctx, staging context.Context, a fleet.Assignment) {
	state := fleet.SupervisorStaging
	if a.Step == fleet.StepCancel {
		state = ""
	}
	err := u.disk.Change(func(j releases.Journal) releases.Journal {
		j.Assignment = a
		return j.Moved(state, "", time.Now())
	})
	if err != nil { // it would be forgotten what was seen
		u.log.ErrorContext(ctx, "assignment not followed: the disk does not take it", "err", err)
		u.move(ctx, fleet.SupervisorRejected, err.Error())
		return
	}
	u.workers.tell()
	u.log.InfoContext(ctx, "assignment", "step", string(a.Step), "release", a.Release, "rollout", string(a.Rollout))
	if a.Step == fleet.StepCancel {
		u.disk.Sweep()
		return
	}
	if !u.stages(staging, a) {
		return
	}
	if a.Step == fleet.StepStage {
		u.move(ctx, fleet.SupervisorStaged, "")
		return
	}
	if a.Kind == fleet.ReleaseHostPatch {
		u.patch(ctx, a)
		return
	}
	u.take(ctx, a)
}

// move writes down and reports how far the host got.
func (u *upgrades) move(ctx context.Context, state fleet.SupervisorState, reason string) {
	u.log.InfoContext(ctx, "release", "release", u.disk.Journal().Assignment.Release, "state", string(state), "reason", reason)
	u.workers.note(func(j releases.Journal) releases.Journal { return j.Moved(state, reason, time.Now()) })
	if !slices.Contains([]fleet.SupervisorState{fleet.SupervisorSwitching, fleet.SupervisorProbation}, state) {
		u.disk.Sweep()
	}
}

// stages gets the release onto the disk, and tries for as long as only the way there fails. It reports whether the release may run.
func (u *upgrades) stages(ctx context.Context, a fleet.Assignment) bool {
	for wait := stageRetry; ; wait = min(2*wait, stageRetryMax) {
		err := u.stage(ctx, a)
		if err == nil {
			return true
		}
		if ctx.Err() != nil {
			return false
		}
		for _, final := range []error{fleet.ErrDenied, fleet.ErrInvalid, fleet.ErrTooLarge} {
			if errors.Is(err, final) {
				u.move(ctx, fleet.SupervisorRejected, err.Error())
				return false
			}
		}
		u.log.WarnContext(ctx, "release not fetched, trying again", "release", a.Release, "after", wait, "err", err)
		if !pause(ctx, wait) {
			return false
		}
	}
}

// stage verifies that people released what the host is to take, fetches it, and has it load what the host serves.
func (u *upgrades) stage(ctx context.Context, a fleet.Assignment) error {
	if a.Kind == fleet.ReleaseHostPatch {
		return u.fits(ctx, a)
	}
	if u.client == nil {
		return u.rootless
	}
	old, j := u.refresh(ctx), u.disk.Journal()
	if old != nil && a.Release != j.Release && a.Release != j.Previous && u.client.Current() != nil {
		return old // whoever hides what people say now may offer what they withdrew: only the way back stays open
	}
	n, digest, err := u.client.Manifest(ctx, a.Release)
	if err != nil && old != nil {
		return old
	}
	if err != nil { // what the host had before may run by what it believed before
		return err
	}
	if digest != a.Digest {
		return fleet.NewError(fleet.ErrDenied, "digest", "release %s has the manifest %s, and the assignment names %s", a.Release, digest.Short(), a.Digest.Short())
	}
	if !n.CanUpgradeFrom(j.Release) && !u.returns(ctx, j, a.Release) {
		return fleet.NewError(fleet.ErrDenied, "edges", "release %s may not follow %s, which runs: go by way of one of %v", a.Release, j.Release, n.UpgradesFrom)
	}
	platform := runtime.GOOS + "/" + runtime.GOARCH
	p, ok := n.Binaries[platform]
	if !ok {
		return fleet.NewError(fleet.ErrDenied, "programs", "release %s has no programs for %s", a.Release, platform)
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
	return u.loads(ctx, a.Release)
}

// returns reports whether release is a way back that people signed although its own manifest, which is older, cannot know the one that runs:
// to the release that was followed, or to a later one that might have been. There is no second step back: after one, Previous is not older.
func (u *upgrades) returns(ctx context.Context, j releases.Journal, release string) bool {
	switch j.Previous {
	case "":
		return false
	case release:
		return true
	}
	runs, _, err := u.client.Manifest(ctx, j.Release)
	return err == nil && runs.CanUpgradeFrom(release) && fleet.CompareVersions(release, j.Previous) > 0 && fleet.CompareVersions(release, j.Release) < 0
}

// learn keeps up with what people release and withdraw.
func (u *upgrades) learn(ctx context.Context) {
	if u.client == nil {
		return
	}
	if err := u.refresh(ctx); err != nil && ctx.Err() == nil {
		u.log.WarnContext(ctx, "no news of releases", "err", err)
	}
}

// refresh learns which releases people list, and notes which of those on the disk they list no more: they do not start again.
func (u *upgrades) refresh(ctx context.Context) error {
	if err := u.client.Refresh(ctx); err != nil {
		return err
	}
	j := u.disk.Journal()
	var gone []string
	for _, version := range []string{j.Release, j.Previous} {
		if version == "" {
			continue
		}
		if _, _, err := u.client.Manifest(ctx, version); errors.Is(err, fleet.ErrDenied) {
			gone = append(gone, version)
		}
	}
	u.workers.note(func(j releases.Journal) releases.Journal {
		j.Withdrawn = gone
		return j
	})
	return nil
}

// loads has the new program load what the host serves. What the program that runs cannot load either is not the release's fault.
func (u *upgrades) loads(ctx context.Context, release string) error {
	err := u.check(ctx, release)
	if err == nil || ctx.Err() != nil {
		return err
	}
	if before := u.check(ctx, u.disk.Journal().Release); before != nil {
		u.log.WarnContext(ctx, "what the host serves is loaded neither by the new release nor by the one that runs", "release", release, "err", err, "runs", before)
		return nil
	}
	if err = u.check(ctx, release); err == nil { // the worker that runs changed the state meanwhile
		return nil
	}
	return fleet.NewError(fleet.ErrDenied, "check", "release %s does not load what this host serves: %v", release, err)
}

func (u *upgrades) check(ctx context.Context, release string) error {
	program, err := u.workers.program(release)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, "check", "--state", "--config", u.config)
	cmd.WaitDelay = time.Second
	said, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, said[max(0, len(said)-maxSaid):])
	}
	return nil
}
