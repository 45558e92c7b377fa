package command

import "github.com/edgefleet/edgefleet/fleet"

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
	// GroupRulesetPut sets the managed rules release of a node group. Rollouts have replaced it, and it is only
	// replayed from existing logs. The result is a fleet.Group.
	GroupRulesetPut struct {
		Group      fleet.GroupName    `json:"group"`
		IfRevision uint64             `json:"if_revision,omitempty"`
		Ruleset    fleet.GroupRuleset `json:"ruleset"`
	}
)

// Type implements Body.
func (ReleasePut) Type() Type { return TypeReleasePut }

// Type implements Body.
func (ReleaseWithdraw) Type() Type { return TypeReleaseWithdraw }

// Type implements Body.
func (GroupRulesetPut) Type() Type { return TypeGroupRulesetPut }
