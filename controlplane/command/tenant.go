package command

import (
	"github.com/edgefleet/edgefleet/fleet"
)

// HostRetire is the first step of deleting a host. It deletes the certificate, keys, orders and challenges and
// tombstones the label. The name stays reserved for the tenant until HostDelete, which follows when no node serves the
// host. The result is a fleet.Host.
type HostRetire struct {
	Name       fleet.HostName `json:"name"`
	Tenant     fleet.TenantID `json:"tenant"`
	IfRevision uint64         `json:"if_revision,omitempty"`
}

// Type implements Body.
func (HostRetire) Type() Type { return TypeHostRetire }

// OriginsResolve stores the resolved instances of each host's Consul services. A host that has changed since it was
// resolved is skipped.
type OriginsResolve struct {
	Hosts []fleet.HostOrigins `json:"hosts"`
}

// Type implements Body.
func (OriginsResolve) Type() Type { return TypeOriginsResolve }

type (
	// RulesImport atomically writes and deletes rules of one tenant. The result is a RulesImported.
	RulesImport struct {
		Tenant fleet.TenantID `json:"tenant"`
		Put    []RuleEntry    `json:"put,omitempty"`
		Delete []fleet.RuleID `json:"delete,omitempty"`
		// Base identifies the rule set from which the change was computed. If it is not nil, the command is rejected
		// when the rule set has changed.
		Base *RulesBase `json:"base,omitempty"`
	}
	// RulesBase identifies a version of a tenant's rule set by its size and its highest revision.
	RulesBase struct {
		Count    int    `json:"count"`
		Revision uint64 `json:"revision"`
	}
	// RuleEntry is a rule to write.
	RuleEntry struct {
		ID   fleet.RuleID   `json:"id"`
		Spec fleet.RuleSpec `json:"spec"`
	}
	// RulesImported is the result of RulesImport.
	RulesImported struct {
		Added     []fleet.RuleID `json:"added"`
		Changed   []fleet.RuleID `json:"changed"`
		Deleted   []fleet.RuleID `json:"deleted"`
		Unchanged int            `json:"unchanged"`
	}
)

// Type implements Body.
func (RulesImport) Type() Type { return TypeRulesImport }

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
