// Package keys implements the leader loops that rotate encryption keys:
//
//   - [EpochLoop] rotates the keys of node groups.
//   - [ReencryptLoop] re-encrypts secrets after a rotation of the key-encryption key (KEK).
//
// Both decide only from the replicated state, so a new leader neither misses nor repeats work. Package
// controlplane/keys derives the keys.
package keys

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// epochMinInterval is the minimum time between passes, because node reports change the state constantly.
	epochMinInterval = 250 * time.Millisecond
	// epochRetryInterval is the delay before a rejected rotation is retried.
	epochRetryInterval = time.Minute
)

// EpochLoop rotates the keys of node groups. It starts a new epoch after fleet.EpochLifetime, and immediately after a
// node of the group is revoked, because that node knows the current key.
//
// Group keys are derived from the epoch, so a rotation is a single command regardless of the number of certificates.
// While the loop cannot run, nodes keep their current keys.
type EpochLoop struct {
	State    *state.Store
	Proposer leader.Proposer
	// Lifetime is the duration of an epoch. The default is fleet.EpochLifetime.
	Lifetime time.Duration
	Logger   *slog.Logger
	Now      func() time.Time
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *EpochLoop) Run(ctx context.Context) error {
	watch := func() func(context.Context) error {
		return l.State.Watch(state.Groups, state.Nodes, state.Epochs).WatchCtx
	}
	return leader.Reconcile(ctx, epochMinInterval, watch, l.step)
}

// step starts the epochs that are due and returns the time until the next is due.
func (l *EpochLoop) step(ctx context.Context) (time.Duration, error) {
	v, now := l.State.Read(), l.Now()
	if _, ok := v.Cluster(); !ok {
		return epochRetryInterval, nil
	}
	wait := l.lifetime()
	evicted := lastRevoked(v)
	for _, g := range v.Groups() {
		e := v.Epoch(g.Name)
		b := command.GroupRekey{Group: g.Name, From: e.Number}
		remaining := e.Since.Add(l.lifetime()).Sub(now)
		switch n, ok := evicted[g.Name]; {
		case ok && n.Revision > e.Revision:
			b.Cause, b.Node = fleet.EpochEvicted, n.ID
		case remaining <= 0:
			b.Cause = fleet.EpochDaily
		default:
			wait = min(wait, remaining)
			continue
		}
		started, err := l.startEpoch(ctx, b)
		if err != nil {
			return 0, err
		}
		if !started {
			wait = min(wait, epochRetryInterval)
		}
	}
	return wait, nil
}

// startEpoch proposes a new epoch. If the command is rejected, it logs the reason and returns false.
func (l *EpochLoop) startEpoch(ctx context.Context, b command.GroupRekey) (bool, error) {
	_, err := l.Proposer.Propose(ctx, leader.Header("epochs", l.Now()), b)
	log := l.Logger.With("group", string(b.Group), "epoch", b.From+1, "cause", string(b.Cause))
	switch {
	case errors.Is(err, fleet.ErrChanged):
		return true, nil // an operator rotated the keys first
	case errors.Is(err, fleet.ErrConflict):
		log.WarnContext(ctx, "failed to rotate group keys", "err", err)
		return false, nil
	case err != nil:
		return false, fmt.Errorf("start epoch %d of group %s: %w", b.From+1, b.Group, err)
	}
	if b.Node != "" {
		log = log.With("node", string(b.Node))
	}
	log.InfoContext(ctx, "rotated group keys")
	return true, nil
}

// lastRevoked returns the most recently revoked node of each group. A revoked node never changes, so its revision is
// that of the revocation.
func lastRevoked(v *state.View) map[fleet.GroupName]fleet.Node {
	last := map[fleet.GroupName]fleet.Node{}
	for n := range v.EachNode() {
		if !n.Identity.RevokedAt.IsZero() && n.Revision > last[n.Spec.Group].Revision {
			last[n.Spec.Group] = n
		}
	}
	return last
}

func (l *EpochLoop) lifetime() time.Duration {
	if l.Lifetime > 0 {
		return l.Lifetime
	}
	return fleet.EpochLifetime
}
