package command

import "github.com/edgefleet/edgefleet/fleet"

type (
	// IntegrationPut creates or updates an integration and its secret. The result is a fleet.Integration.
	IntegrationPut struct {
		Put
		Integration fleet.IntegrationRecord `json:"integration"`
	}
	// IntegrationDelete deletes an integration and its delivery progress.
	IntegrationDelete struct {
		Tenant     fleet.TenantID      `json:"tenant"`
		ID         fleet.IntegrationID `json:"id"`
		IfRevision uint64              `json:"if_revision,omitempty"`
	}
	// IntegrationReplay requests redelivery of past events. The result is a fleet.Integration.
	IntegrationReplay struct {
		Tenant fleet.TenantID          `json:"tenant"`
		ID     fleet.IntegrationID     `json:"id"`
		Replay fleet.IntegrationReplay `json:"replay"`
	}
	// IntegrationsProgress records recent delivery progress. Deleted integrations are ignored. It is not audited
	// because it does not change desired state.
	IntegrationsProgress struct {
		Integrations []fleet.IntegrationAdvance `json:"integrations"`
	}
	// IntegrationReencrypt holds the re-encrypted secret of an integration.
	IntegrationReencrypt struct {
		Tenant     fleet.TenantID      `json:"tenant"`
		ID         fleet.IntegrationID `json:"id"`
		Generation uint64              `json:"generation"`
		Secret     fleet.Sealed        `json:"secret"`
	}
)

// Type implements Body.
func (IntegrationPut) Type() Type { return TypeIntegrationPut }

// Type implements Body.
func (IntegrationDelete) Type() Type { return TypeIntegrationDelete }

// Type implements Body.
func (IntegrationReplay) Type() Type { return TypeIntegrationReplay }

// Type implements Body.
func (IntegrationsProgress) Type() Type { return TypeIntegrationsProgress }
