// Package releases stores the files of binary and managed rules releases on a member and replicates them to the other
// members ([Store]). It also runs edgenode binaries in a Landlock sandbox to validate managed rules and to inspect
// sample requests ([Edgenode]).
package releases

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// Options configures a [Store].
type Options struct {
	Member fleet.MemberID
	// Dir is the directory of the release files.
	Dir   string
	State *state.Store
	// Voters returns the IDs of the voters.
	Voters func() []fleet.MemberID
	Peer   func(id fleet.MemberID) (*client.Client, error)
	Logger *slog.Logger
	Now    func() time.Time
}

// Store holds the release files of one member. Missing files are fetched from the other members.
type Store struct {
	// Files stores the binaries, attachments and managed rules.
	Files *blobs.Files

	opts Options
}

// NewStore returns a Store. The caller must call Run on its Files to replicate the files.
func NewStore(o Options) *Store {
	s := &Store{opts: o}
	s.Files = &blobs.Files{Dir: o.Dir, State: o.State, Logger: o.Logger, Now: o.Now, Fetch: s.fetchFile}
	return s
}

// releaseExpiryWarning is how long before the release list expires that the check warns. Offline signing takes time to
// arrange.
const releaseExpiryWarning = 30 * 24 * time.Hour

// Check reports whether nodes will accept new releases. It returns no checks if no release was ever published.
func (s *Store) Check() []fleet.Check {
	p, ok := s.opts.State.Read().NodeReleases()
	if !ok {
		return nil
	}
	now := s.opts.Now()
	c := fleet.Check{Name: "releases", State: fleet.CheckOK}
	l, err := p.Repository.Check(now)
	switch {
	case err != nil:
		c.State, c.Detail = fleet.CheckFail,
			fmt.Sprintf("nodes reject new releases: %v; run 'fleetctl release key rotate' and have the list signed", err)
	case p.Online.NeedsRenewal(now.Add(-release.RenewAfter)):
		c.State, c.Detail = fleet.CheckWarn,
			"the online release signatures are not being renewed, so nodes will soon reject new releases: see "+
				"the leader's log and 'fleetctl release key online'"
	case l.Expires.Sub(now) < releaseExpiryWarning:
		c.State, c.Detail = fleet.CheckWarn,
			fmt.Sprintf("the release list expires at %s, after which nodes reject new releases: run 'fleetctl release key "+
				"rotate' and have the list signed", l.Expires.Format(time.DateOnly))
	default:
		c.Detail = fmt.Sprintf("%d releases listed, valid until %s", len(l.Releases)+len(l.Rules),
			l.Expires.Format(time.DateOnly))
	}
	return []fleet.Check{c}
}

// VoterInventories returns the release file inventory of each reachable voter, and the total number of voters.
func (s *Store) VoterInventories(ctx context.Context) (has []func(fleet.Digest) bool, voters int) {
	ids := s.opts.Voters()
	for _, id := range ids {
		if h, err := s.inventory(ctx, id); err == nil {
			has = append(has, h)
		}
	}
	return has, len(ids)
}

// inventory returns a function that reports whether a member stores a release file.
func (s *Store) inventory(ctx context.Context, id fleet.MemberID) (func(fleet.Digest) bool, error) {
	if id == s.opts.Member {
		return s.Files.Has, nil
	}
	c, err := s.opts.Peer(id)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	resp, err := c.Internal().ListReleaseFiles(ctx)
	return func(d fleet.Digest) bool { return slices.Contains(resp.Digests, d) }, err
}

// fetchFile downloads a release file from the first other member that stores it.
func (s *Store) fetchFile(ctx context.Context, d fleet.Digest, w io.Writer) error {
	err := error(fleet.NewError(fleet.ErrNotFound, "digest",
		"no reachable member stores the file %s: upload it again with 'fleetctl release publish'", d.Short()))
	for _, other := range s.opts.State.Read().Members() {
		if other.ID == s.opts.Member {
			continue
		}
		has, peerErr := s.inventory(ctx, other.ID)
		if peerErr != nil || !has(d) {
			continue
		}
		c, peerErr := s.opts.Peer(other.ID)
		if peerErr == nil {
			defer c.Close()
			return c.Internal().DownloadReleaseFile(ctx, d, w)
		}
		err = peerErr
	}
	return err
}

// ListedDigest returns the digest of a binary release or patch plan, or "" if it is not in the signed list.
func (s *Store) ListedDigest(name string) fleet.Digest {
	p, _ := s.opts.State.Read().NodeReleases()
	return p.ListedDigest(name)
}

// SignOnline renews the online signatures of the published release list with the release keys that k decrypts.
func (s *Store) SignOnline(k *keys.Keys, p release.Published) (release.OnlineMetadata, error) {
	online, err := k.ReleaseKeys(s.opts.State.Read().EntriesBelow(keys.ReleaseKeyPrefix))
	if err != nil {
		return release.OnlineMetadata{}, err
	}
	return p.Repository.SignOnline(p.Online, online, s.opts.Now())
}
