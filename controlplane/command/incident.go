package command

import "github.com/edgefleet/edgefleet/fleet"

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
