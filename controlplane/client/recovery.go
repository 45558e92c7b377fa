package client

import (
	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// IncarnationStart is the request to start a new cluster incarnation.
	IncarnationStart struct {
		Statement fleet.SignedIncarnation `json:"statement" doc:"Incarnation statement signed by the recovery key."`
	}
	// DrillCreate is the request to start a disaster recovery drill.
	DrillCreate struct {
		Kind         fleet.DrillKind `json:"kind" doc:"Drill type: leader-loss, region-loss or restore."`
		Target       string          `json:"target,omitempty" maxLength:"1024" doc:"Comma-separated IDs of the members to stop."`
		LoseMajority bool            `json:"lose_majority,omitempty" doc:"Allow a drill that loses quorum. Such a drill is rejected otherwise."`
	}
	// MemberCrash is the request to kill a member during a drill.
	MemberCrash struct {
		Drill string `json:"drill" maxLength:"63" doc:"ID of a running drill that targets the member."`
		Check bool   `json:"check,omitempty" doc:"Validate the request without killing the member."`
	}
	// DrillUpdate is the request to write a drill's marker or result. It is conditional on the previous write, so it
	// fails if that write was lost.
	DrillUpdate struct {
		// Drill is the updated drill.
		Drill fleet.Drill `json:"drill"`
	}
)
