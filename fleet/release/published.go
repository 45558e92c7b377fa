package release

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/theupdateframework/go-tuf/v2/metadata"

	"github.com/edgefleet/edgefleet/fleet"
)

// PublishedID is the ID of the singleton Published record.
const PublishedID = "node"

// Published is the control plane's record of releases: the signed repository and its publication status.
type Published struct {
	// ID is always "node".
	ID string `json:"id"`
	// Repository is the offline-signed TUF repository.
	Repository Repository `json:"repository"`
	// Metadata is the digest of [Repository.OfflineMetadata], the blob that workers receive.
	Metadata fleet.Digest `json:"metadata,omitempty"`
	// Online is the snapshot and timestamp metadata signed by the control plane.
	Online OnlineMetadata `json:"online"`
	// Available is the list of versions whose files are stored on a majority of members.
	Available []string `json:"available,omitempty"`
	// EndOfLife is the end-of-support time by version, for dates announced after signing.
	EndOfLife map[string]time.Time `json:"end_of_life,omitempty"`
	// Promotions is the ring promotion by version. Other versions are available only to ring 0.
	Promotions map[string]fleet.Promotion `json:"promotions,omitempty"`
	// Rules is the list of managed rules releases in the repository, newest first.
	Rules []fleet.PublishedRules `json:"rules,omitempty"`
	// Withdrawals is the set of managed rules that operators withdrew, by content digest. A withdrawal is permanent
	// and applies to every version with that content.
	Withdrawals map[fleet.Digest]fleet.Withdrawal `json:"withdrawals,omitempty"`
	fleet.Meta
}

// Next returns p with r as its repository and new online metadata signed with keys. r must be a successor of the
// published repository unless reset is set. After a reset, nodes that trust the old root reject the repository.
func (p Published) Next(r Repository, keys []ed25519.PrivateKey, now time.Time, reset bool) (Published, error) {
	l, err := r.Check(now)
	if err != nil {
		return p, err
	}
	if !reset {
		if err := p.checkSuccessor(r, l); err != nil {
			return p, err
		}
	}
	previous := p.Repository
	p.ID, p.Repository, p.Rules = PublishedID, r, p.nextRules(l.Rules, now)
	p.Metadata = fleet.DigestOf(r.OfflineMetadata())
	if p.Online, err = r.SignOnline(p.Online, keys, now); err != nil {
		return p, err
	}
	p.Available = slices.DeleteFunc(slices.Clone(p.Available), func(v string) bool {
		return !bytes.Equal(previous.Descriptors[v], r.Descriptors[v])
	})
	p.EndOfLife, p.Promotions = maps.Clone(p.EndOfLife), maps.Clone(p.Promotions)
	maps.DeleteFunc(p.Promotions, func(v string, _ fleet.Promotion) bool {
		return !bytes.Equal(previous.Descriptors[v], r.Descriptors[v])
	})
	maps.DeleteFunc(p.EndOfLife, func(v string, _ time.Time) bool { return r.Descriptors[v] == nil })
	return p, nil
}

// checkSuccessor returns ErrConflict if r is older than the published repository or diverges from it.
func (p Published) checkSuccessor(r Repository, l Listing) error {
	published := p.Repository
	if len(published.Roots) == 0 {
		return nil
	}
	conflict := func(reason string) error {
		return fleet.NewError(fleet.ErrConflict, "repository",
			"%s: fetch the published repository with 'fleetctl release pull FILE', repeat the change, and have it signed",
			reason)
	}
	if len(r.Roots) < len(published.Roots) {
		return conflict("the file has older keys than the published repository")
	}
	for i, b := range published.Roots {
		if !sameSigned(b, r.Roots[i]) {
			return conflict("the file has different keys than the published repository")
		}
	}
	targets, err := parseMetadata(metadata.Targets(time.Time{}), "targets.json", published.Targets)
	if err != nil {
		return err
	}
	if l.Version < targets.Signed.Version {
		return conflict("the file is older than the published repository")
	}
	if l.Version == targets.Signed.Version && !sameSigned(published.Targets, r.Targets) {
		return conflict("a different release list was published concurrently")
	}
	return nil
}

// sameSigned reports whether two metadata files have the same payload, ignoring signatures.
func sameSigned(a, b []byte) bool {
	var x, y struct {
		Signed json.RawMessage `json:"signed"`
	}
	return json.Unmarshal(a, &x) == nil && json.Unmarshal(b, &y) == nil && len(x.Signed) > 0 &&
		bytes.Equal(x.Signed, y.Signed)
}

// Summary describes the published releases without the large signed files.
type Summary struct {
	// Keys is the version of the root metadata.
	Keys int `json:"keys"`
	// Targets is the digest of the signed targets metadata.
	Targets fleet.Digest `json:"targets"`
	// Online is the version of the snapshot and timestamp metadata.
	Online int64 `json:"online"`
	// Releases is the list of published versions, newest first.
	Releases []string `json:"releases"`
	// Rules is the list of published managed rules versions, newest first.
	Rules []string `json:"rules,omitempty"`
	// Available is the list of versions whose files are stored on a majority of members.
	Available []string `json:"available,omitempty"`
	// EndOfLife is the end-of-support time by version, for dates announced after signing.
	EndOfLife map[string]time.Time `json:"end_of_life,omitempty"`
	// Promotions is the ring promotion by version. Other versions are available only to ring 0.
	Promotions map[string]fleet.Promotion `json:"promotions,omitempty"`
	fleet.Meta
}

// Summary returns the summary of p.
func (p Published) Summary() Summary {
	versions := slices.SortedFunc(maps.Keys(p.Repository.Descriptors), func(a, b string) int {
		return fleet.CompareVersions(b, a)
	})
	var rules []string
	for _, r := range p.Rules {
		rules = append(rules, r.Version)
	}
	return Summary{
		Keys: len(p.Repository.Roots), Targets: fleet.DigestOf(p.Repository.Targets), Online: p.Online.Version,
		Releases: versions, Rules: rules, Available: p.Available, EndOfLife: p.EndOfLife, Promotions: p.Promotions,
		Meta: p.Meta,
	}
}

// Release returns a listed release and the digest of its descriptor.
func (p Published) Release(version string) (n fleet.NodeRelease, d fleet.Digest, ok bool) {
	b, ok := p.Repository.Descriptors[version]
	if !ok || json.Unmarshal(b, &n) != nil {
		return n, "", false
	}
	if end, ok := p.EndOfLife[version]; ok {
		n.SupportedUntil = end
	}
	return n, fleet.DigestOf(b), true
}

// Releases returns the listed releases, newest first.
func (p Published) Releases() []fleet.NodeRelease {
	var out []fleet.NodeRelease
	for version := range p.Repository.Descriptors {
		if n, _, ok := p.Release(version); ok {
			out = append(out, n)
		}
	}
	slices.SortFunc(out, func(a, b fleet.NodeRelease) int { return fleet.CompareVersions(b.Version, a.Version) })
	return out
}

// Contents returns the distinct files of the listed binary releases and managed rules.
func (p Published) Contents() []fleet.Content {
	var out []fleet.Content
	for _, r := range p.Rules {
		out = append(out, r.Content)
	}
	for _, n := range p.Releases() {
		out = append(out, n.Contents()...)
	}
	seen := map[fleet.Digest]bool{}
	return slices.DeleteFunc(out, func(c fleet.Content) bool {
		duplicate := seen[c.Digest]
		seen[c.Digest] = true
		return duplicate
	})
}
