package command

import "github.com/edgefleet/edgefleet/fleet/updates"

// NodeReleasesPut replaces the published TUF metadata of binary releases. The proposer has verified the signatures, and
// every node verifies them again. The result is an updates.Summary.
type NodeReleasesPut struct {
	// IfRevision is the revision being replaced, or 0 for the first publication.
	IfRevision uint64            `json:"if_revision,omitempty"`
	Published  updates.Published `json:"published"`
}

// Type implements Body.
func (NodeReleasesPut) Type() Type { return TypeNodeReleasesPut }
