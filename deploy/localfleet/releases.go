package localfleet

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// Releases publishes and rolls out releases to a cluster's nodes.
type Releases struct {
	releaser.Releaser
	members *Members
}

// EnableReleases initializes release signing. Only nodes that are started afterwards accept releases.
func (c *Members) EnableReleases(ctx context.Context) (*Releases, error) {
	r := &Releases{
		members: c, Releaser: releaser.Releaser{
			Dir: filepath.Join(c.env.Dir, c.name, "releases"), Binaries: c.env.Binaries, CACert: c.CA,
			TokenFile: filepath.Join(c.All[0].Data(), "operator.token"),
		},
	}
	for _, m := range c.All {
		r.Addrs = append(r.Addrs, m.API())
	}
	c.releases = r
	return r, r.Init(ctx)
}

// SetPolicy sets the rollout policy of the default group.
func (r *Releases) SetPolicy(ctx context.Context, p fleet.RolloutPolicy) error {
	cl, err := r.members.Client()
	if err != nil {
		return err
	}
	_, err = cl.SetRolloutPolicy(ctx, fleet.DefaultGroup, p)
	return err
}

// Roll rolls out a release to all nodes and returns the rollout once it has finished, successfully or not. If observe
// is not nil, it receives the rollout after each poll. Requests go to the members in via, or to any member if via is
// empty.
func (r *Releases) Roll(
	ctx context.Context, version string, timeout time.Duration, observe func(fleet.NodeRollout), via ...*Member,
) (apiv1.Rollout, error) {
	var current apiv1.Rollout
	cl, err := r.members.Client(via...)
	if err != nil {
		return current, err
	}
	started, err := cl.StartRollout(ctx, apiv1.RolloutStart{
		RolloutRequest: apiv1.RolloutRequest{Group: fleet.DefaultGroup, Release: version},
	})
	if err != nil {
		return current, fmt.Errorf("start rollout of %s: %w", version, err)
	}
	err = Until(ctx, timeout, 20*time.Millisecond, func(ctx context.Context) error {
		if current, err = cl.GetRollout(ctx, string(started.ID)); err != nil {
			return err
		}
		// The response grows with the group, so poll large groups less often to avoid distorting the measured load.
		retry.Sleep(ctx, time.Duration(len(current.NodeUpdates))*500*time.Microsecond)
		if observe != nil {
			observe(current.NodeRollout)
		}
		if current.IsBusy() {
			return fleet.NewError(fleet.ErrUnavailable, "rollout", "rollout %s of %s is %s, wave %d: %s %s", current.ID,
				version, current.State, current.Wave, current.Detail, current.WaitingFor)
		}
		return nil
	})
	return current, err
}
