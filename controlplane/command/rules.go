package command

import "github.com/edgefleet/edgefleet/fleet"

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
