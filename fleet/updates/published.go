package updates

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

// PublishedID is the id of the one Published that a control plane has.
const PublishedID = "node"

// Published is what a control plane holds of releases: what people signed, and what it says of it.
type Published struct {
	// ID is PublishedID.
	ID         string     `json:"id"`
	Repository Repository `json:"repository"`
	Online     Online     `json:"online"`
	// Available are the releases whose files a majority of the members holds.
	Available []string `json:"available,omitempty"`
	// Ends are the ends of support that were announced after the release was signed, by version.
	Ends map[string]time.Time `json:"end_of_life,omitempty"`
	// Promotions are how far releases were promoted, by version; the others are open to ring 0.
	Promotions map[string]fleet.Promotion `json:"promotions,omitempty"`
	fleet.Meta
}

// Next is p with what people signed since, and signed for hosts by those of keys that it names. anew takes the place of what is
// published even if it does not follow it: hosts that trust the root before refuse it.
func (p Published) Next(r Repository, keys []ed25519.PrivateKey, now time.Time, anew bool) (Published, error) {
	l, err := r.Check(now)
	if err != nil {
		return p, err
	}
	if !anew {
		if err := p.follows(r, l); err != nil {
			return p, err
		}
	}
	before := p.Repository
	p.ID, p.Repository = PublishedID, r
	if p.Online, err = r.SignOnline(p.Online, keys, now); err != nil {
		return p, err
	}
	p.Available = slices.DeleteFunc(slices.Clone(p.Available), func(v string) bool { return !bytes.Equal(before.Manifests[v], r.Manifests[v]) })
	p.Ends, p.Promotions = maps.Clone(p.Ends), maps.Clone(p.Promotions)
	maps.DeleteFunc(p.Promotions, func(v string, _ fleet.Promotion) bool { return !bytes.Equal(before.Manifests[v], r.Manifests[v]) })
	maps.DeleteFunc(p.Ends, func(v string, _ time.Time) bool { return r.Manifests[v] == nil })
	return p, nil
}

// follows refuses what goes back behind p, or beside it.
func (p Published) follows(r Repository, l Listing) error {
	now := p.Repository
	if len(now.Roots) == 0 {
		return nil
	}
	conflict := func(why string) error {
		return fleet.NewError(fleet.ErrConflict, "repository", "%s: take what is published ('fleetctl release pull FILE'), repeat the change there, and have it signed", why)
	}
	if len(r.Roots) < len(now.Roots) {
		return conflict("the file has older keys than what is published")
	}
	for i, b := range now.Roots {
		if !sameSigned(b, r.Roots[i]) {
			return conflict("the file has other keys than what is published")
		}
	}
	targets, err := read(metadata.Targets(time.Time{}), "targets.json", now.Targets)
	if err != nil {
		return err
	}
	if l.Version < targets.Signed.Version {
		return conflict("the file is older than what is published")
	}
	if l.Version == targets.Signed.Version && !sameSigned(now.Targets, r.Targets) {
		return conflict("somebody else published another list meanwhile")
	}
	return nil
}

// sameSigned reports whether two files say the same, whoever signed them.
func sameSigned(a, b []byte) bool {
	var x, y struct {
		Signed json.RawMessage `json:"signed"`
	}
	return json.Unmarshal(a, &x) == nil && json.Unmarshal(b, &y) == nil && len(x.Signed) > 0 && bytes.Equal(x.Signed, y.Signed)
}

// Summary is what is published without the signed files, which are large.
type Summary struct {
	// Keys is the version of the root metadata, Targets the digest of the signed list, Online the version that hosts see.
	Keys     int          `json:"keys"`
	Targets  fleet.Digest `json:"targets"`
	Online   int64        `json:"online"`
	Releases []string     `json:"releases"`
	// Available, Ends and Promotions are those of Published.
	Available  []string                   `json:"available,omitempty"`
	Ends       map[string]time.Time       `json:"end_of_life,omitempty"`
	Promotions map[string]fleet.Promotion `json:"promotions,omitempty"`
	fleet.Meta
}

// Summary returns the summary of p.
func (p Published) Summary() Summary {
	versions := slices.SortedFunc(maps.Keys(p.Repository.Manifests), func(a, b string) int { return fleet.CompareVersions(b, a) })
	return Summary{Keys: len(p.Repository.Roots), Targets: fleet.DigestOf(p.Repository.Targets), Online: p.Online.Version, Releases: versions, Available: p.Available, Ends: p.Ends, Promotions: p.Promotions, Meta: p.Meta}
}

// Release returns a release that is listed, and the digest of its manifest.
func (p Published) Release(version string) (n fleet.NodeRelease, d fleet.Digest, ok bool) {
	b, ok := p.Repository.Manifests[version]
	if !ok || json.Unmarshal(b, &n) != nil {
		return n, "", false
	}
	if end, ok := p.Ends[version]; ok {
		n.SupportedUntil = end
	}
	return n, fleet.DigestOf(b), true
}

// Releases lists the releases, the newest first.
func (p Published) Releases() []fleet.NodeRelease {
	var out []fleet.NodeRelease
	for version := range p.Repository.Manifests {
		if n, _, ok := p.Release(version); ok {
			out = append(out, n)
		}
	}
	slices.SortFunc(out, func(a, b fleet.NodeRelease) int { return fleet.CompareVersions(b.Version, a.Version) })
	return out
}
