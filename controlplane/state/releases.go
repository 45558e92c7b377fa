package state

import (
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// Release returns a release.
func (v *View) Release(k fleet.ReleaseKind, version string) (fleet.ReleaseRecord, bool) {
	return get[fleet.ReleaseRecord](v, Releases, indexID, string(k), version)
}

// Releases lists the releases.
func (v *View) Releases() []fleet.ReleaseRecord {
	return list[fleet.ReleaseRecord](v, Releases, indexID)
}

// ManagedBundle returns the managed rules releases that the nodes of a group run. It reports false if the group has
// never been assigned a release.
func (v *View) ManagedBundle(g fleet.Group) (fleet.ManagedBundle, bool) {
	var b fleet.ManagedBundle
	if g.Ruleset == nil {
		return b, false
	}
	b.Release = v.signedRuleset(g.Ruleset.Release)
	if t := g.Ruleset.Canary; t != nil && (t.Release == "" || v.signedRuleset(t.Release) != nil) {
		b.Nodes, b.Canary = t.Nodes, v.signedRuleset(t.Release)
	}
	for _, r := range v.Releases() {
		if r.Kind == fleet.ReleaseRuleset && r.Withdrawn != nil {
			b.Withdrawn = append(b.Withdrawn, r.Digest)
		}
	}
	return b, true
}

// ListedRuleset returns the managed rules release with the given version, which may be fleet.BuiltIn. It returns the
// zero value if the release is unknown or withdrawn.
func (v *View) ListedRuleset(version string) fleet.ListedRelease {
	r, ok := v.Release(fleet.ReleaseRuleset, version)
	if version == fleet.BuiltIn {
		r.Digest = fleet.DigestOf(nil) // built-in rules have no content to distribute
	} else if !ok || r.Withdrawn != nil {
		return fleet.ListedRelease{}
	}
	return fleet.ListedRelease{Kind: fleet.ReleaseRuleset, Version: version, Digest: r.Digest}
}

// signedRuleset returns the signed statement of a managed rules release. If the release is unknown or withdrawn, it
// returns nil, which selects the built-in rules.
func (v *View) signedRuleset(version string) *fleet.SignedRelease {
	r, ok := v.Release(fleet.ReleaseRuleset, version)
	if !ok || r.Withdrawn != nil {
		return nil
	}
	return &r.Signed
}

// PutRelease stores a release.
func (t *Tx) PutRelease(r fleet.ReleaseRecord) { put(t, Releases, r) }

// NodeReleases returns the published metadata. It reports false if nothing has been published.
func (v *View) NodeReleases() (release.Published, bool) {
	return get[release.Published](v, NodeReleases, indexID, release.PublishedID)
}

// PutNodeReleases stores the published metadata.
func (t *Tx) PutNodeReleases(p release.Published) { put(t, NodeReleases, p) }

// ReleaseFinding returns a finding.
func (v *View) ReleaseFinding(id string) (fleet.ReleaseFinding, bool) {
	return get[fleet.ReleaseFinding](v, ReleaseFindings, indexID, id)
}

// ReleaseFindings lists the findings, open and closed.
func (v *View) ReleaseFindings() []fleet.ReleaseFinding {
	return list[fleet.ReleaseFinding](v, ReleaseFindings, indexID)
}

// PutReleaseFinding stores a finding.
func (t *Tx) PutReleaseFinding(f fleet.ReleaseFinding) { put(t, ReleaseFindings, f) }

// DeleteReleaseFinding deletes a finding.
func (t *Tx) DeleteReleaseFinding(id string) { del(t, ReleaseFindings, indexID, id) }
