package command

import "github.com/edgefleet/edgefleet/fleet"

type (
	// NodeRolloutStart creates a rollout with its complete plan. The rollout queues behind a running rollout or
	// supersedes it. The result is a fleet.NodeRollout without its nodes.
	NodeRolloutStart struct {
		Rollout fleet.NodeRollout `json:"rollout"`
		// Supersede ends the group's other rollouts.
		Supersede bool `json:"supersede,omitempty"`
		// IgnoreFindings starts the rollout even if the release has open critical findings. The header must give a
		// reason.
		IgnoreFindings bool `json:"ignored_findings,omitempty"`
	}
	// NodeRolloutAdvance applies a change to a rollout and stores the resulting node assignments. The result is a
	// fleet.NodeRollout without its nodes.
	NodeRolloutAdvance struct {
		ID fleet.RolloutID `json:"id"`
		// IfRevision is the revision from which the change was computed.
		IfRevision uint64 `json:"if_revision"`
		// Action is the operator action that caused the change. It is empty for automatic progress.
		Action string              `json:"action,omitempty"`
		Change fleet.RolloutChange `json:"change"`
	}
	// RolloutPolicyPut creates or replaces the rollout policy of a node group. The result is a fleet.GroupUpdates.
	RolloutPolicyPut struct {
		Group fleet.GroupName `json:"group"`
		// IfRevision, if not zero, must equal the current revision of the policy.
		IfRevision uint64              `json:"if_revision,omitempty"`
		Policy     fleet.RolloutPolicy `json:"policy"`
	}
	// FreezePut creates a rollout freeze that is owned by the proposing party. The result is a fleet.Freeze.
	FreezePut struct {
		Freeze fleet.Freeze `json:"freeze"`
	}
	// FreezeDelete lifts a freeze.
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
