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
		Dir: s.Patch.Dir, System: systemOf(s), Stop: s.Patch.Stop, Start: s.Patch.Start, Reboot: s.Patch.Reboot, Log: o.Telemetry.Logger,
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
				err = fleet.NewError(fleet.ErrDenied, "digest", "patch plan %s has digest %s, expected %s", r.Plan, digest.Short(), r.Digest.Short())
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
	u := updater{members: renewer{options: o, id: id}.addresses, downloads: newDownloadClient(mtls.ClientTLS(id.Source, id.API, "", nil))}
	defer u.downloads.CloseIdleConnections()
	c := updates.Client{Dir: o.Config.Patch.Dir, Root: root, Fetch: u.fetchMetadata, Now: time.Now}
	if err := c.Refresh(ctx); err != nil {
		return p, "", fmt.Errorf("refresh patch plan metadata: %w", err)
	}
	return c.Plan(ctx, name)
}
