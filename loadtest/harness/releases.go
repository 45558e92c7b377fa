package harness

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/releaser"
	"github.com/edgefleet/edgefleet/fleet"
)

// Releases are the releases of the edge hosts' programs.
type Releases struct {
	releaser.Releaser
	// Rules signs releases of the managed rules, which the nodes take too.
	Rules   ed25519.PrivateKey
	members *Members
}

// Release has releases of the programs begin, for the nodes that are started from now on.
func (c *Members) Release(ctx context.Context) (*Releases, error) {
	_, rules, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("make a key for managed rules: %w", err)
	}
	r := &Releases{members: c, Rules: rules, Releaser: releaser.Releaser{Dir: filepath.Join(c.env.Dir, c.name, "releases"), Binaries: c.env.Binaries, CACert: c.CA, TokenFile: filepath.Join(c.All[0].Data(), "operator.token")}}
	for _, m := range c.All {
		r.Addrs = append(r.Addrs, m.API())
	}
	c.releases = r
	return r, r.Init(ctx)
}

// Follow says how releases reach the nodes.
func (r *Releases) Follow(ctx context.Context, p fleet.RolloutPolicy) error {
	cl, err := r.members.Client()
	if err != nil {
		return err
	}
	_, err = client.Post[fleet.RolloutPolicy](ctx, cl, "/v1/groups/"+string(fleet.DefaultGroup)+"/updates", p)
	return err
}

// Roll has a release go to all nodes, and returns the rollout once it ended, however it did. Seen, if not nil, gets it several times a
// second, as the given members know it, or any.
func (r *Releases) Roll(ctx context.Context, version string, limit time.Duration, seen func(fleet.NodeRollout), by ...*Member) (client.Rollout, error) {
	var at client.Rollout
	cl, err := r.members.Client(by...)
	if err != nil {
		return at, err
	}
	started, err := client.Post[fleet.NodeRollout](ctx, cl, "/v1/rollouts", client.RolloutStart{RolloutRequest: client.RolloutRequest{Group: fleet.DefaultGroup, Release: version}})
	if err != nil {
		return at, fmt.Errorf("start the rollout of %s: %w", version, err)
	}
	return at, Until(ctx, limit, 20*time.Millisecond, func(ctx context.Context) error {
		if at, err = client.Get[client.Rollout](ctx, cl, "/v1/rollouts/"+string(started.ID), nil); err != nil {
			return err
		}
		// A rollout is as long as its group, and who watches must not be the load.
		Pause(ctx, time.Duration(len(at.Updates))*500*time.Microsecond)
		if seen != nil {
			seen(at.NodeRollout)
		}
		if at.IsBusy() {
			return fleet.NewError(fleet.ErrUnavailable, "rollout", "rollout %s of %s is %s, wave %d: %s %s", at.ID, version, at.State, at.Wave, at.Detail, at.WaitingFor)
		}
		return nil
	})
}
