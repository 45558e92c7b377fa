package command

import "github.com/edgefleet/edgefleet/fleet"

type (
	// NodeRolloutStart adds a rollout with its whole plan. It waits for one that goes on, or takes its place. Answers
	// fleet.NodeRollout without its nodes.
	NodeRolloutStart struct {
		Rollout fleet.NodeRollout `json:"rollout"`
		// Supersede ends the group's other rollouts.
		Supersede bool `json:"supersede,omitempty"`
		// Despite starts it although critical findings of the release are open; the header has the reason.
		Despite bool `json:"ignored_findings,omitempty"`
	}
	// NodeRolloutAdvance moves a rollout on, and gives the nodes the assignments that follow from it. Answers
	// fleet.NodeRollout without its nodes.
	NodeRolloutAdvance struct {
		ID fleet.RolloutID `json:"id"`
		// IfRevision is the revision that the change was decided from.
		IfRevision uint64 `json:"if_revision"`
		// Act is what people asked for; empty if the leader goes on by itself.
		Act    string              `json:"action,omitempty"`
		Change fleet.RolloutChange `json:"change"`
	}
	// RolloutPolicyPut says how releases reach a group's nodes, whether that was said before or not. Answers
	// fleet.GroupUpdates.
	RolloutPolicyPut struct {
		Group fleet.GroupName `json:"group"`
		// IfRevision refuses a policy that changed since; 0 does not look.
		IfRevision uint64              `json:"if_revision,omitempty"`
		Policy     fleet.RolloutPolicy `json:"policy"`
	}
	// FreezePut holds rollouts, for the party that says so. Answers fleet.Freeze.
	FreezePut struct {
		Freeze fleet.Freeze `json:"freeze"`
	}
	// FreezeDelete ends a hold.
	FreezeDelete struct {
		ID string `json:"id"`
	}
)

// Type implements Body.
func (NodeRolloutStart) Type() Type { return TypeNodeRolloutStart }

// Type implements Body.
func (NodeRolloutAdvance) Type() Type { return TypeNodeRolloutAdvance }

// Type implements Body.
func (RolloutPolicyPut) Type() Type { return TypeRolloutPolicyPut }

// Type implements Body.
func (FreezePut) Type() Type { return TypeFreezePut }

// Type implements Body.
func (FreezeDelete) Type() Type { return TypeFreezeDelete }
