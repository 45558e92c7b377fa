package command

import (
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

type (
	// ReleasePut publishes a release whose content is stored on a majority of the members. The result is a
	// fleet.ReleaseRecord.
	ReleasePut struct {
		Signed fleet.SignedRelease `json:"signed"`
	}
	// ReleaseWithdraw prevents nodes from loading a release and rolls back the groups that run it. The result is a
	// fleet.ReleaseRecord.
	ReleaseWithdraw struct {
		Kind    fleet.ReleaseKind `json:"kind"`
		Version string            `json:"version"`
	}
)

// Type implements Body.
func (ReleasePut) Type() Type { return TypeReleasePut }

// Type implements Body.
func (ReleaseWithdraw) Type() Type { return TypeReleaseWithdraw }

// NodeReleasesPut replaces the published TUF metadata of binary releases. The proposer has verified the signatures, and
// every node verifies them again. The result is an release.Summary.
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
