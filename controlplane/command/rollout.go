package command

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// CanaryPolicyPut says how the tenants' own changes reach the nodes of a group, whether that was said before or not, unless
	// Create asks for that. Answers fleet.CanaryPolicy.
	CanaryPolicyPut struct {
		Put
		Group       fleet.GroupName `json:"group"`
		BakeSeconds int             `json:"bake_seconds"`
	}
	// RolloutsAdvance moves tenants' changes on. Steps that do not fit the state any more are passed over. Audited are
	// changes that are stopped.
	RolloutsAdvance struct {
		Steps []fleet.RolloutStep `json:"steps"`
	}
	// CanaryHeadsAdvance gives canaries heads of their own, each one generation after that of its group.
	CanaryHeadsAdvance struct {
		Heads []CanaryHeadAdvance `json:"manifests"`
	}
	// CanaryHeadAdvance is one new head of a canary.
	CanaryHeadAdvance struct {
		Group   fleet.GroupName    `json:"group"`
		Kind    fleet.ManifestKind `json:"kind"`
		Node    fleet.NodeID       `json:"node"`
		Version fleet.Version      `json:"version"`
		Root    fleet.Digest       `json:"root"`
	}
	// TenantQuarantine keeps the nodes at what they run of a tenant, or lets its changes go on. Answers fleet.ChangeStatus.
	TenantQuarantine struct {
		Tenant  fleet.TenantID `json:"tenant"`
		Release bool           `json:"release,omitempty"`
	}
	// KillSwitchPut turns something off at the nodes. Answers fleet.KillSwitch.
	KillSwitchPut struct {
		What      fleet.KillSwitchType `json:"what"`
		Value     string               `json:"value,omitempty"`
		Tenant    fleet.TenantID       `json:"tenant,omitempty"`
		ExpiresAt time.Time            `json:"expires_at"`
	}
	// KillSwitchDelete lets it work again.
	KillSwitchDelete struct {
		ID string `json:"id"`
	}
)

// Type implements Body.
func (CanaryPolicyPut) Type() Type { return TypeCanaryPolicyPut }

// Type implements Body.
func (RolloutsAdvance) Type() Type { return TypeRolloutsAdvance }

// Type implements Body.
func (CanaryHeadsAdvance) Type() Type { return TypeCanaryHeadsAdvance }

// Type implements Body.
func (TenantQuarantine) Type() Type { return TypeTenantQuarantine }

// Type implements Body.
func (KillSwitchPut) Type() Type { return TypeKillSwitchPut }

// Type implements Body.
func (KillSwitchDelete) Type() Type { return TypeKillSwitchDelete }
