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
		Lift   bool           `json:"release,omitempty"`
	}
	// KillSwitchPut activates a kill switch. The result is a fleet.KillSwitch.
	KillSwitchPut struct {
		Kind      fleet.KillSwitchType `json:"what"`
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
