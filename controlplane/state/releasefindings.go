package state

import "github.com/edgefleet/edgefleet/fleet"

// ReleaseFindings holds the known vulnerabilities of binary releases.
const ReleaseFindings Table = "release_findings"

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
