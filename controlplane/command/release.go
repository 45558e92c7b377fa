package command

import (
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// ReleaseWithdraw prevents nodes from loading a managed rules release and rolls back the groups that run it. It needs
// no signatures. The result is a fleet.Withdrawal.
type ReleaseWithdraw struct {
	Version string `json:"version"`
}

// Type implements Body.
func (ReleaseWithdraw) Type() Type { return TypeReleaseWithdraw }

// NodeReleasesPut replaces the published TUF metadata. Groups are rolled back if they run managed rules that the new
// metadata does not list. The proposer has verified the signatures, and every node verifies them again. The result is a
// release.Summary.
type NodeReleasesPut struct {
	// IfRevision is the revision being replaced, or 0 for the first publication.
	IfRevision uint64            `json:"if_revision,omitempty"`
	Published  release.Published `json:"published"`
}

// Type implements Body.
func (NodeReleasesPut) Type() Type { return TypeNodeReleasesPut }

type (
	// ReleaseFindingPut records a vulnerability in a release. The result is a fleet.ReleaseFinding.
	ReleaseFindingPut struct {
		Finding fleet.ReleaseFinding `json:"finding"`
	}
	// ReleaseFindingClose closes a finding. The reason is taken from the header. The result is a fleet.ReleaseFinding.
	ReleaseFindingClose struct {
		ID string `json:"id"`
	}
)

// Type implements Body.
func (ReleaseFindingPut) Type() Type { return TypeReleaseFindingPut }

// Type implements Body.
func (ReleaseFindingClose) Type() Type { return TypeReleaseFindingClose }
