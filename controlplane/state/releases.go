package state

import "github.com/edgefleet/edgefleet/fleet"

// Releases has the releases that were published; their content is in files.
const Releases Table = "releases"

// Release returns a release.
func (v *View) Release(k fleet.ReleaseKind, version string) (fleet.ReleaseRecord, bool) {
	return get[fleet.ReleaseRecord](v, Releases, indexID, string(k), version)
}

// Releases lists the releases.
func (v *View) Releases() []fleet.ReleaseRecord {
	return list[fleet.ReleaseRecord](v, Releases, indexID)
}

// ManagedBundle is which release of the managed rules each node of a group runs; false if the group never had one.
func (v *View) ManagedBundle(g fleet.Group) (fleet.ManagedBundle, bool) {
	var b fleet.ManagedBundle
	if g.Ruleset == nil {
		return b, false
	}
	b.Release = v.allowed(g.Ruleset.Release)
	if t := g.Ruleset.Candidate; t != nil && (t.Release == "" || v.allowed(t.Release) != nil) {
		b.Nodes, b.Candidate = t.Nodes, v.allowed(t.Release)
	}
	for _, r := range v.Releases() {
		if r.Kind == fleet.ReleaseRuleset && r.Withdrawn != nil {
			b.Withdrawn = append(b.Withdrawn, r.Digest)
		}
	}
	return b, true
}

// ListedRuleset is a release of the managed rules that nodes may run, or fleet.BuiltIn; nothing, if there is none or it was withdrawn.
func (v *View) ListedRuleset(version string) fleet.ListedRelease {
	r, ok := v.Release(fleet.ReleaseRuleset, version)
	if version == fleet.BuiltIn {
		r.Digest = fleet.DigestOf(nil) // no content travels
	} else if !ok || r.Withdrawn != nil {
		return fleet.ListedRelease{}
	}
	return fleet.ListedRelease{Kind: fleet.ReleaseRuleset, Version: version, Digest: r.Digest}
}

// allowed is the statement of a release of the managed rules; nil, which stands for those of the program, if there is none
// or it was withdrawn.
func (v *View) allowed(version string) *fleet.SignedRelease {
	r, ok := v.Release(fleet.ReleaseRuleset, version)
	if !ok || r.Withdrawn != nil {
		return nil
	}
	return &r.Signed
}

// PutRelease stores a release.
func (t *Tx) PutRelease(r fleet.ReleaseRecord) { put(t, Releases, r) }
