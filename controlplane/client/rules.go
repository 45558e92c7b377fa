package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/advice"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

type (
	// RuleView is a rule and how it stands.
	RuleView struct {
		fleet.Rule
		Expired bool `json:"expired,omitempty" doc:"it is not applied any more"`
		// Change says where the rule as it is stands, while not every node runs it.
		Change *fleet.ChangeStatus `json:"change,omitempty"`
	}
	// RuleUpdate replaces what a rule says.
	RuleUpdate struct {
		Spec fleet.RuleSpec `json:"spec"`
	}
	// RuleExplain asks how a request is judged.
	RuleExplain struct {
		Request sample.Request `json:"request"`
		Source  rules.Source   `json:"source,omitempty" enum:",allow,deny,gray" doc:"IP list that the client would be on, whatever its address"`
		Client  string         `json:"client,omitempty" maxLength:"64" doc:"address of the client: the tenant's IP lists say which one it is on"`
		Place   iplist.Place   `json:"location,omitzero" doc:"where the address is, if the lists name countries and the like"`
		Limited bool           `json:"limited,omitempty" doc:"the client has used up the rate limits that the request is counted by"`
	}
	// RuleExplanation is how a node judges the request.
	RuleExplanation struct {
		Host fleet.HostName `json:"host"`
		rules.Explanation
		// Masks are the points whose values do not leave the node.
		Masks []string `json:"masks"`
		// Managed is what the managed rules say, Found what they find, also below the threshold. Without them Note says why, and
		// the rest is how the request is judged where they find nothing.
		Managed *sample.ManagedVerdict `json:"managed,omitempty"`
		Found   []fleet.Event          `json:"found,omitempty"`
		Note    string                 `json:"note,omitempty"`
	}

	// RuleEntry is one rule of a file.
	RuleEntry struct {
		ID             fleet.RuleID `json:"id" yaml:"id"`
		fleet.RuleSpec `yaml:",inline"`
	}
	// RuleImport writes many rules, all or none.
	RuleImport struct {
		Rules []RuleEntry `json:"rules" maxItems:"2000"`
		// Prune deletes the rules that are not among them.
		Prune  bool `json:"prune,omitempty" doc:"delete the tenant's other rules"`
		DryRun bool `json:"dry_run,omitempty" doc:"say what would change, and change nothing"`
	}
	// RuleImported is what an import changes, or would.
	RuleImported struct {
		DryRun    bool           `json:"dry_run,omitempty"`
		Added     []fleet.RuleID `json:"added"`
		Changed   []fleet.RuleID `json:"changed"`
		Deleted   []fleet.RuleID `json:"deleted"`
		Unchanged int            `json:"unchanged"`
	}

	// MaskTest asks what is masked of a request.
	MaskTest struct {
		Request sample.Request `json:"request"`
		// Spec is a mask that is tried beside those that there are.
		Spec *fleet.RuleSpec `json:"spec,omitempty" doc:"a rule of kind sensitive_data that is tried beside the tenant's own"`
	}
	// MaskTested is a request before and after masking, and what an event of it would say.
	MaskTested struct {
		// Values are all that was read in the request.
		Values []mask.Sample `json:"values"`
		Method string        `json:"method"`
		Path   string        `json:"path"`
		// MaskedPoints are those whose values are hidden.
		MaskedPoints []string `json:"masked_points"`
	}

	// MaskCoverage is what of an application's endpoints is not masked and looks as if it should be.
	MaskCoverage struct {
		Gaps []mask.Gap `json:"gaps"`
		// Endpoints are known from Requests since Since, each by three clients at least.
		Endpoints int       `json:"endpoints"`
		Requests  uint64    `json:"requests"`
		Since     time.Time `json:"since,omitzero"`
	}
	// EndpointList is what nodes counted of a host.
	EndpointList struct {
		Items []fleet.EndpointUsage `json:"items" doc:"the most used first"`
		Since time.Time             `json:"since"`
	}

	// RulesetVersion is one change of a tenant's rules.
	RulesetVersion struct {
		// Version names the rules after the change; it is the number of its entry in the audit log.
		Version uint64         `json:"version"`
		Time    time.Time      `json:"time"`
		By      string         `json:"by"`
		Reason  string         `json:"reason,omitempty"`
		Added   []fleet.RuleID `json:"added,omitempty"`
		Changed []fleet.RuleID `json:"changed,omitempty"`
		Deleted []fleet.RuleID `json:"deleted,omitempty"`
	}
	// RulesetSnapshot are a tenant's rules as they were after a change.
	RulesetSnapshot struct {
		Version uint64      `json:"version"`
		Rules   []RuleEntry `json:"rules"`
	}

	// RuleSuggestions are rules that somebody may want.
	RuleSuggestions struct {
		Items []advice.Suggestion `json:"items" doc:"the most useful first"`
		Days  int                 `json:"days"`
		// Events is from how many they are made; with Partial there are more, and these are the newest.
		Events  int  `json:"events"`
		Partial bool `json:"partial,omitempty"`
		// Since is from when on the use of endpoints is known.
		Since time.Time `json:"since,omitzero"`
	}

	// DataManifest is all that leaves a node for a tenant.
	DataManifest struct {
		Tenant  fleet.TenantID `json:"tenant"`
		Classes []DataClass    `json:"classes"`
	}
	// DataClass is one kind of message, and how much of it there is for the tenant.
	DataClass struct {
		fleet.DataClass
		DataCount
	}
	// DataCount counts what the member that answers knows; without a unit, nothing is counted.
	DataCount struct {
		Count uint64 `json:"count"`
		Unit  string `json:"unit,omitempty"`
	}

	// RuleImpact asks what a rule would have touched.
	RuleImpact struct {
		Spec fleet.RuleSpec `json:"spec"`
	}
	// RuleTouched is the share of the last week's hits that a false-positive fix would have taken out.
	RuleTouched struct {
		Days    int     `json:"days"`
		Events  int     `json:"events" doc:"hits that were looked at, with those that events stand for"`
		Touched int     `json:"matched_hits" doc:"hits that it would have taken out"`
		Share   float64 `json:"share"`
		// Partial: there are more events; the newest were looked at.
		Partial bool `json:"partial,omitempty"`
		// Examples are some of them.
		Examples []fleet.EventID `json:"examples,omitempty"`
	}
)

// Of is how much there is of the class with a name.
func (m DataManifest) Of(name string) DataCount {
	for _, c := range m.Classes {
		if c.Name == name {
			return c.DataCount
		}
	}
	return DataCount{}
}
