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
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Patch applies the patch plan of that name to the host, if people signed it; without a name it goes on with what was begun. It is no part of Run, which may
// neither install packages nor outlive the node: root runs it, and it stops and starts the node. When ctx ends, the rest is for the next call.
// After that it does what Run asks for.
func Patch(ctx context.Context, o Options, plan string) error {
	s := o.Settings
	if err := os.MkdirAll(s.Patch.Dir, 0o755); err != nil {
		return fleet.Invalid("patch.dir", "cannot make the directory: %v", err)
	}
	h := patch.Host{
		Dir: s.Patch.Dir, System: systemOf(s), Stop: s.Patch.Stop, Start: s.Patch.Start, Reboot: s.Patch.Reboot, Log: o.Telemetry.Logger,
		Serves: func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			return errors.Join(handoff.Greet(ctx, s.HTTPListen), handoff.Greet(ctx, s.HTTPSListen))
		},
	}
	if plan == "" {
		err := h.Resume(ctx)
		if ctx.Err() != nil {
			return err
		}
		return errors.Join(err, requested(ctx, o, h))
	}
	p, _, err := signedPlan(ctx, o, plan)
	if err != nil {
		return err
	}
	return h.Apply(ctx, p)
}

// requested applies the plan that the supervisor was assigned, if it did not yet.
func requested(ctx context.Context, o Options, h patch.Host) error {
	r, err := patch.ReadRequest(o.Settings.PatchRequestFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return h.Follow(ctx, r, func(ctx context.Context) (fleet.PatchPlan, error) {
		for {
			p, digest, err := signedPlan(ctx, o, r.Plan)
			if err == nil && digest != r.Digest {
				err = fleet.NewError(fleet.ErrDenied, "digest", "patch plan %s is listed as %s, and not as %s", r.Plan, digest.Short(), r.Digest.Short())
			}
			final := errors.Is(err, fleet.ErrDenied) || errors.Is(err, fleet.ErrInvalid)
			if err == nil || final || !time.Now().Before(r.Expires) || !pause(ctx, stageRetry) {
				return p, err
			}
		}
	})
}

// systemOf is the operating system below.
func systemOf(s config.Settings) patch.System {
	return patch.System{Root: s.Patch.Root, Seen: s.SystemFile(), Plans: s.Patch.Dir}
}

// signedPlan gets a plan from any member. What the host believes of signatures is in a directory of root's: the supervisor's own could be changed by who
// broke into the node.
func signedPlan(ctx context.Context, o Options, name string) (p fleet.PatchPlan, d fleet.Digest, err error) {
	id, err := identity.Open(o.Settings.IdentityDir())
	if err != nil {
		return p, "", err
	}
	root, err := os.ReadFile(o.Settings.UpdatesRootFile)
	if err != nil {
		return p, "", fleet.Invalid("updates_root_file", "this host does not know who signs patch plans: %v", err)
	}
	u := upgrades{members: renewals{options: o, id: id}.addresses, files: newFiles(mtls.ClientTLS(id.Source, id.API, "", nil))}
	defer u.files.CloseIdleConnections()
	c := updates.Client{Dir: o.Settings.Patch.Dir, Root: root, Fetch: u.metadata, Now: time.Now}
	if err := c.Refresh(ctx); err != nil {
		return p, "", fmt.Errorf("ask for patch plans: %w", err)
	}
	return c.Plan(ctx, name)
}
