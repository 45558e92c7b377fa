package controlplane

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader/releases"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

// releaseLoop keeps what hosts are told of releases of their programs current.
func (m *member) releaseLoop() *releases.Loop {
	return &releases.Loop{State: m.state, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow, Ask: m.askFiles, Sign: func(p updates.Published) (updates.Online, error) {
		online, err := m.keys.ReleaseKeys(m.state.Read().EntriesBelow(keys.ReleaseKeys))
		if err != nil {
			return updates.Online{}, err
		}
		return p.Repository.SignOnline(p.Online, online, utcNow())
	}}
}

// signSoon is how long before the list of releases expires the check warns: people have to meet.
const signSoon = 30 * 24 * time.Hour

// checkReleases says whether hosts take new releases of their programs; nothing where none was ever published.
func (m *member) checkReleases() []fleet.Check {
	p, ok := m.state.Read().NodeReleases()
	if !ok {
		return nil
	}
	now := utcNow()
	c := fleet.Check{Name: "releases", State: fleet.CheckOK}
	l, err := p.Repository.Check(now)
	switch {
	case err != nil:
		c.State, c.Detail = fleet.CheckFail, fmt.Sprintf("hosts take no new release: %v. Run 'fleetctl release key rotate', and have it signed", err)
	case p.Online.Due(now.Add(-updates.RenewAfter)):
		c.State, c.Detail = fleet.CheckWarn, "no member signs which releases are the newest, and hosts will take no new one soon: see the leader's log, and 'fleetctl release key online'"
	case l.Expires.Sub(now) < signSoon:
		c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf("the list of releases expires at %s, and hosts take no new one then: run 'fleetctl release key rotate', and have it signed", l.Expires.Format(time.DateOnly))
	default:
		c.Detail = fmt.Sprintf("%d are listed, until %s", len(l.Releases), l.Expires.Format(time.DateOnly))
	}
	return []fleet.Check{c}
}

// askFiles asks all voters which files of releases they hold.
func (m *member) askFiles(ctx context.Context) (has []func(fleet.Digest) bool, voters int) {
	ids := m.raft.voterIDs()
	for _, id := range ids {
		if h, err := m.filesOf(ctx, id); err == nil {
			has = append(has, h)
		}
	}
	return has, len(ids)
}

// filesOf asks a member which files of releases it holds.
func (m *member) filesOf(ctx context.Context, id fleet.MemberID) (func(fleet.Digest) bool, error) {
	if id == m.c.Member {
		return m.programs.Has, nil
	}
	c, err := m.peer(id)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	answer, err := client.Get[client.StoredFiles](ctx, c, "/v1/cluster/release-files", nil)
	return func(d fleet.Digest) bool { return slices.Contains(answer.Digests, d) }, err
}

// programFromOthers gets a file of a release from the first other member that holds it.
func (m *member) programFromOthers(ctx context.Context, d fleet.Digest, w io.Writer) error {
	err := error(fleet.NewError(fleet.ErrNotFound, "digest", "no other member holds the file %s (now): upload it again with 'fleetctl release publish'", d.Short()))
	for _, other := range m.state.Read().Members() {
		if other.ID == m.c.Member {
			continue
		}
		has, asked := m.filesOf(ctx, other.ID)
		if asked != nil || !has(d) {
			continue
		}
		c, asked := m.peer(other.ID)
		if asked == nil {
			defer c.Close()
			return c.Download(ctx, "/v1/cluster/release-files/"+string(d), w)
		}
		err = asked
	}
	return err
}
