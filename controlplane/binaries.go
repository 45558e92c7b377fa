package controlplane

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// releaseLoop returns the leader loop that renews the online signatures and tracks the availability of binary releases.
func (m *member) releaseLoop() *rollouts.ReleaseLoop {
	return &rollouts.ReleaseLoop{State: m.state, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow, Inventory: m.voterInventories, Sign: func(p release.Published) (release.OnlineMetadata, error) {
		online, err := m.keys.ReleaseKeys(m.state.Read().EntriesBelow(keys.ReleaseKeyPrefix))
		if err != nil {
			return release.OnlineMetadata{}, err
		}
		return p.Repository.SignOnline(p.Online, online, utcNow())
	}}
}

// releaseExpiryWarning is how long before the release list expires that the check warns. Offline signing takes time to
// arrange.
const releaseExpiryWarning = 30 * 24 * time.Hour

// checkReleases reports whether nodes will accept new binary releases. It returns nothing if none was ever published.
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
		c.State, c.Detail = fleet.CheckFail, fmt.Sprintf("nodes reject new releases: %v; run 'fleetctl release key rotate' and have the list signed", err)
	case p.Online.NeedsRenewal(now.Add(-release.RenewAfter)):
		c.State, c.Detail = fleet.CheckWarn, "the online release signatures are not being renewed, so nodes will soon reject new releases: see "+
			"the leader's log and 'fleetctl release key online'"
	case l.Expires.Sub(now) < releaseExpiryWarning:
		c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf("the release list expires at %s, after which nodes reject new releases: run 'fleetctl release key "+
			"rotate' and have the list signed", l.Expires.Format(time.DateOnly))
	default:
		c.Detail = fmt.Sprintf("%d releases listed, valid until %s", len(l.Releases), l.Expires.Format(time.DateOnly))
	}
	return []fleet.Check{c}
}

// voterInventories returns the release file inventory of each reachable voter, and the total number of voters.
func (m *member) voterInventories(ctx context.Context) (has []func(fleet.Digest) bool, voters int) {
	ids := m.raft.voterIDs()
	for _, id := range ids {
		if h, err := m.releaseInventory(ctx, id); err == nil {
			has = append(has, h)
		}
	}
	return has, len(ids)
}

// releaseInventory returns a function that reports whether a member stores a release file.
func (m *member) releaseInventory(ctx context.Context, id fleet.MemberID) (func(fleet.Digest) bool, error) {
	if id == m.config.Member {
		return m.binaries.Has, nil
	}
	c, err := m.peer(id)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	resp, err := client.Get[apiv1.StoredFiles](ctx, c, "/v1/cluster/release-files", nil)
	return func(d fleet.Digest) bool { return slices.Contains(resp.Digests, d) }, err
}

// fetchBinaryFromPeers downloads a release file from the first other member that stores it.
func (m *member) fetchBinaryFromPeers(ctx context.Context, d fleet.Digest, w io.Writer) error {
	err := error(fleet.NewError(fleet.ErrNotFound, "digest", "no reachable member stores the file %s: upload it again with 'fleetctl release publish'", d.Short()))
	for _, other := range m.state.Read().Members() {
		if other.ID == m.config.Member {
			continue
		}
		has, peerErr := m.releaseInventory(ctx, other.ID)
		if peerErr != nil || !has(d) {
			continue
		}
		c, peerErr := m.peer(other.ID)
		if peerErr == nil {
			defer c.Close()
			return c.Download(ctx, "/v1/cluster/release-files/"+string(d), w)
		}
		err = peerErr
	}
	return err
}
