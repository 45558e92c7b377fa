package client

import "github.com/edgefleet/edgefleet/fleet"

// IncidentAdvance is the request to move an incident to a later state.
type IncidentAdvance struct {
	// State is the new state.
	State   fleet.IncidentState `json:"state" enum:"acknowledged,mitigated,resolved"`
	Tenants []fleet.TenantID    `json:"tenants,omitempty" maxItems:"100" doc:"Additional affected tenants. They can see the incident from now on."`
}
