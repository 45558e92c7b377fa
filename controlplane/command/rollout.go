package command

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// CanaryPolicyPut creates or replaces the canary policy for tenant changes in a node group. With Create, the policy
	// must not exist yet. The result is a fleet.CanaryPolicy.
	CanaryPolicyPut struct {
		Put
		Group       fleet.GroupName `json:"group"`
		BakeSeconds int             `json:"bake_seconds"`
	}
	// RolloutsAdvance advances tenant rollouts. Stale steps are skipped. Only steps that stop a change are audited.
	RolloutsAdvance struct {
		Steps []fleet.RolloutStep `json:"steps"`
	}
	// CanaryManifestsAdvance gives canaries separate manifests, each with the next generation of its group.
	CanaryManifestsAdvance struct {
		Manifests []CanaryManifestAdvance `json:"manifests"`
	}
	// CanaryManifestAdvance is the next manifest of one kind for a canary.
	CanaryManifestAdvance struct {
		Group   fleet.GroupName    `json:"group"`
		Kind    fleet.ManifestKind `json:"kind"`
		Node    fleet.NodeID       `json:"node"`
		Version fleet.Version      `json:"version"`
		Root    fleet.Digest       `json:"root"`
	}
	// TenantQuarantine pins nodes to the tenant's current content, or lifts the quarantine if Lift is set. The result
	// is a fleet.ChangeStatus.
	TenantQuarantine struct {
		Tenant fleet.TenantID `json:"tenant"`
		Lift   bool           `json:"lift,omitempty"`
	}
	// KillSwitchPut activates a kill switch. The result is a fleet.KillSwitch.
	KillSwitchPut struct {
		Kind      fleet.KillSwitchType `json:"kind"`
		Value     string               `json:"value,omitempty"`
		Tenant    fleet.TenantID       `json:"tenant,omitempty"`
		ExpiresAt time.Time            `json:"expires_at"`
	}
	// KillSwitchDelete deactivates a kill switch.
	KillSwitchDelete struct {
		ID string `json:"id"`
	}
)

// Type implements Body.
func (CanaryPolicyPut) Type() Type { return TypeCanaryPolicyPut }

// Type implements Body.
func (RolloutsAdvance) Type() Type { return TypeRolloutsAdvance }

// Type implements Body.
func (CanaryManifestsAdvance) Type() Type { return TypeCanaryManifestsAdvance }

// Type implements Body.
func (TenantQuarantine) Type() Type { return TypeTenantQuarantine }

// Type implements Body.
func (KillSwitchPut) Type() Type { return TypeKillSwitchPut }

// Type implements Body.
func (KillSwitchDelete) Type() Type { return TypeKillSwitchDelete }

type (
	// NodeRolloutStart creates a rollout with its complete plan. The rollout queues behind a running rollout or
	// supersedes it. The result is a fleet.NodeRollout without its nodes.
	NodeRolloutStart struct {
		Rollout fleet.NodeRollout `json:"rollout"`
		// Supersede ends the unfinished rollouts in the same queue of the group.
		Supersede bool `json:"supersede,omitempty"`
		// IgnoreFindings starts the rollout even if the release has open critical findings. The header must give a
		// reason.
		IgnoreFindings bool `json:"ignore_findings,omitempty"`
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

type (
	// IncidentOpen opens an incident. The reason is taken from the header. The result is a fleet.Incident.
	IncidentOpen struct {
		ID   string             `json:"id"`
		Spec fleet.IncidentSpec `json:"spec"`
	}
	// IncidentAdvance moves an incident to a later state. The reason is taken from the header. The result is a
	// fleet.Incident.
	IncidentAdvance struct {
		ID string              `json:"id"`
		To fleet.IncidentState `json:"to"`
		// Tenants lists additional affected tenants.
		Tenants []fleet.TenantID `json:"tenants,omitempty"`
	}
)

// Type implements Body.
func (IncidentOpen) Type() Type { return TypeIncidentOpen }

// Type implements Body.
func (IncidentAdvance) Type() Type { return TypeIncidentAdvance }
