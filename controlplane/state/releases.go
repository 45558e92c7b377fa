package state

import (
	"maps"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// ManagedBundle returns the bundle of managed rules for the nodes of a group. Groups on the built-in rules also get a
// bundle, so that their nodes learn of withdrawals. It reports false if nothing has been published and the group has no
// managed rules settings.
func (v *View) ManagedBundle(g fleet.Group) (fleet.ManagedBundle, bool) {
	p, _ := v.NodeReleases()
	if g.Ruleset == nil && p.Metadata == "" {
		return fleet.ManagedBundle{}, false
	}
	rules := g.Rules()
	b := fleet.ManagedBundle{
		Release: p.DeployableRules(rules.Release), Metadata: p.Metadata, Withdrawn: slices.Sorted(maps.Keys(p.Withdrawals)),
	}
	if t := rules.Canary; t != nil && (t.Release == "" || p.DeployableRules(t.Release) != nil) {
		b.Nodes, b.Canary = t.Nodes, p.DeployableRules(t.Release)
	}
	return b, true
}

// ListedRuleset returns the managed rules release with the given version, which may be fleet.BuiltIn. It returns the
// zero value if the release is unknown or withdrawn.
func (v *View) ListedRuleset(version string) fleet.ListedRelease {
	digest := fleet.DigestOf(nil) // built-in rules have no content to distribute
	if version != fleet.BuiltIn {
		p, _ := v.NodeReleases()
		r := p.DeployableRules(version)
		if r == nil {
			return fleet.ListedRelease{}
		}
		digest = r.Digest
	}
	return fleet.ListedRelease{Kind: fleet.ReleaseRuleset, Version: version, Digest: digest}
}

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
