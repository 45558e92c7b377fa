package rollouts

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
	"github.com/edgefleet/edgefleet/fleet/release"
)

const (
	// releasePollInterval is the minimum time between inventory requests to the members.
	releasePollInterval = time.Second
	// releaseRetryInterval is the delay after a failure.
	releaseRetryInterval = time.Minute
)

// ReleaseLoop re-signs the online TUF metadata before it expires and records which releases are stored on a majority of
// the members. If it does not run, nodes stop accepting new releases when the metadata expires, but they continue to
// serve traffic.
type ReleaseLoop struct {
	State    *state.Store
	Proposer leader.Proposer
	// Sign returns the next version of the online metadata.
	Sign func(release.Published) (release.OnlineMetadata, error)
	// Inventory queries the voters. It returns a lookup function for each voter that responded, and the total number of
	// voters.
	Inventory func(ctx context.Context) (has []func(fleet.Digest) bool, voters int)
	Logger    *slog.Logger
	Now       func() time.Time
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *ReleaseLoop) Run(ctx context.Context) error {
	return leader.Reconcile(ctx, releasePollInterval, func() func(context.Context) error {
		return l.State.Watch(state.NodeReleases).WatchCtx
	}, l.step)
}

// step updates the published releases and returns the time until the next pass.
func (l *ReleaseLoop) step(ctx context.Context) (time.Duration, error) {
	p, ok := l.State.Read().NodeReleases()
	if !ok {
		return time.Hour, nil
	}
	next, wait, changed := p, time.Hour, false
	if p.Online.NeedsRenewal(l.Now()) {
		online, err := l.Sign(p)
		if err != nil {
			l.Logger.WarnContext(ctx,
				"failed to sign online release metadata; nodes will reject new releases when it expires", "err", err)
			wait = releaseRetryInterval
		} else {
			next.Online, changed = online, true
		}
	}
	next.Available, next.Rules = l.availability(ctx, p)
	if len(next.Available) < len(p.Repository.Descriptors) ||
		slices.ContainsFunc(next.Rules, func(r fleet.PublishedRules) bool { return !r.Available }) {
		wait = releasePollInterval
	}
	if !changed && slices.Equal(next.Available, p.Available) && slices.Equal(next.Rules, p.Rules) {
		return wait, nil
	}
	_, err := l.Proposer.Propose(ctx, leader.Header("releases", l.Now()),
		command.NodeReleasesPut{IfRevision: p.Revision, Published: next})
	if errors.Is(err, fleet.ErrChanged) || errors.Is(err, fleet.ErrConflict) {
		return releaseRetryInterval, nil // a concurrent change wakes the loop earlier
	}
	if err != nil {
		return 0, fmt.Errorf("update published releases: %w", err)
	}
	return wait, nil
}

// availability returns the versions of the binary releases that are available, and the managed rules with their
// Available field updated. A release is available if a majority of the voters stores its files. If too many voters are
// unreachable to decide, a release keeps its previous status.
func (l *ReleaseLoop) availability(
	ctx context.Context, p release.Published,
) (binaries []string, rules []fleet.PublishedRules) {
	has, voters := l.Inventory(ctx)
	isAvailable := func(before bool, files ...fleet.Content) bool {
		replicas := 0
		for _, member := range has {
			if !slices.ContainsFunc(files, func(c fleet.Content) bool { return !member(c.Digest) }) {
				replicas++
			}
		}
		return replicas*2 > voters || (len(has)-replicas)*2 <= voters && before
	}
	for _, r := range p.Releases() {
		if isAvailable(slices.Contains(p.Available, r.Version), r.Contents()...) {
			binaries = append(binaries, r.Version)
		}
	}
	for _, r := range p.Rules {
		r.Available = isAvailable(r.Available, r.Content)
		rules = append(rules, r)
	}
	return binaries, rules
}
