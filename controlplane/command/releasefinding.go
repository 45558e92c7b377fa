package command

import "github.com/edgefleet/edgefleet/fleet"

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
