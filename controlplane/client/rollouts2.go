package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// KillSwitchCreate is the request to temporarily disable a feature on the nodes.
	KillSwitchCreate struct {
		// Type is the kind of feature to disable.
		Type      fleet.KillSwitchType `json:"type" enum:"rule_kind,attack_type,managed_rule,engine,lists,mode"`
		Value     string               `json:"value,omitempty" maxLength:"64" doc:"Depending on type: a rule kind, an attack type, a managed rule ID, or the strictest mode still allowed."`
		Tenant    fleet.TenantID       `json:"tenant,omitempty" doc:"Tenant to apply the kill switch to. Defaults to all tenants."`
		ExpiresAt time.Time            `json:"expires_at" doc:"Expiry time, at most 30 days ahead."`
	}

	// CanarySet is the request to set a node group's canary policy for tenant changes.
	CanarySet struct {
		BakeSeconds int `json:"bake_seconds" minimum:"0" maximum:"600" doc:"Seconds that the canary node must run a change without errors before it is promoted. Zero deploys to all nodes at once."`
	}

	// NodeUpdate is the request to update a node. Omitted fields are unchanged.
	NodeUpdate struct {
		// Cordoned reports whether the node is excluded from DNS answers.
		Cordoned *bool `json:"cordoned,omitempty"`
		// Region is the node's region.
		Region *fleet.RegionName `json:"region,omitempty"`
		Weight *int              `json:"weight,omitempty" minimum:"0" maximum:"100" doc:"Relative share of DNS answers, 1 to 100. Zero selects the default of 10."`
		Labels *fleet.NodeLabels `json:"labels,omitempty" doc:"Replaces all labels of the node."`
	}
)
