// Package releases is the leader's loop over what is published of the edge hosts' programs: it signs anew which releases are
// the newest, before hosts stop believing it, and notes which ones the members hold.
//
// It owns neither the keys (controlplane/keys) nor the files (controlplane/blobs), and decides nothing about who runs what. While
// it does not run, hosts take nothing new after updates.OnlineLife, and serve on.
package releases

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

const (
	// pause bounds how often members are asked what they hold.
	pause = time.Second
	// again is when what did not work is tried anew.
	again = time.Minute
)

// Loop is the loop.
type Loop struct {
	State    *state.Store
	Proposer leader.Proposer
	// Sign signs what is published, after what was signed before.
	Sign func(updates.Published) (updates.Online, error)
	// Ask asks the voters what they hold: it returns what each one that answered has, and how many voters there are.
	Ask    func(ctx context.Context) (has []func(fleet.Digest) bool, voters int)
	Logger *slog.Logger
	Now    func() time.Time
}

// Run blocks until ctx ends or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	return leader.Reconcile(ctx, pause, func() func(context.Context) error { return l.State.Watch(state.NodeReleases).WatchCtx }, l.step)
}

// step does what is due and returns how long there will be nothing to do.
func (l *Loop) step(ctx context.Context) (time.Duration, error) {
	p, ok := l.State.Read().NodeReleases()
	if !ok {
		return time.Hour, nil
	}
	next, wait, changed := p, time.Hour, false
	if p.Online.Due(l.Now()) {
		online, err := l.Sign(p)
		if err != nil {
			l.Logger.WarnContext(ctx, "which releases are the newest is not signed anew; hosts take no new one when it expires", "err", err)
			wait = again
		} else {
			next.Online, changed = online, true
		}
	}
	next.Available = l.available(ctx, p)
	if len(next.Available) < len(p.Repository.Manifests) {
		wait = pause
	}
	if !changed && slices.Equal(next.Available, p.Available) {
		return wait, nil
	}
	_, err := l.Proposer.Propose(ctx, leader.Header("releases", l.Now()), command.NodeReleasesPut{IfRevision: p.Revision, Published: next})
	if errors.Is(err, fleet.ErrChanged) || errors.Is(err, fleet.ErrConflict) {
		return again, nil // somebody was faster, which wakes this loop, or a member does not know the command yet
	}
	if err != nil {
		return 0, fmt.Errorf("publish releases anew: %w", err)
	}
	return wait, nil
}

// available lists the releases whose files a majority holds. Those for which neither that is known nor the contrary, because members
// are away, stay as they were.
func (l *Loop) available(ctx context.Context, p updates.Published) (out []string) {
	has, voters := l.Ask(ctx)
	for _, r := range p.Releases() {
		files, held := r.Contents(), 0
		for _, member := range has {
			if !slices.ContainsFunc(files, func(c fleet.Content) bool { return !member(c.Digest) }) {
				held++
			}
		}
		if held*2 > voters || (len(has)-held)*2 <= voters && slices.Contains(p.Available, r.Version) {
			out = append(out, r.Version)
		}
	}
	return out
}
