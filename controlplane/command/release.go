package command

import "github.com/edgefleet/edgefleet/fleet"

type (
	// ReleasePut adds a release whose content a majority of the members holds. Answers fleet.ReleaseRecord.
	ReleasePut struct {
		Signed fleet.SignedRelease `json:"signed"`
	}
	// ReleaseWithdraw makes sure that no node loads a release again; groups that run it go back. Answers
	// fleet.ReleaseRecord.
	ReleaseWithdraw struct {
		Kind    fleet.ReleaseKind `json:"kind"`
		Version string            `json:"version"`
	}
	// GroupRulesetPut says which release of the managed rules a group runs. Members replay it from logs and propose it no more:
	// rollouts say that. Answers fleet.Group.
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
