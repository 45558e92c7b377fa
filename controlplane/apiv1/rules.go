package apiv1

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
	// RuleView is a rule and its status.
	RuleView struct {
		fleet.Rule
		Expired bool `json:"expired,omitempty" doc:"Whether the rule has expired and is no longer applied."`
		// Change is the rollout status of the rule's latest change, until every node has applied it.
		Change *fleet.ChangeStatus `json:"change,omitempty"`
	}
	// RuleUpdate is the request to replace a rule's definition.
	RuleUpdate struct {
		// Spec is the new rule definition.
		Spec fleet.RuleSpec `json:"spec"`
	}
	// RuleExplain is the request to explain how a sample request would be inspected.
	RuleExplain struct {
		// Request is the sample request.
		Request  sample.Request `json:"request"`
		Source   rules.Source   `json:"source,omitempty" enum:",allow,deny,gray" doc:"IP list to assume for the client, regardless of its address."`
		Client   string         `json:"client,omitempty" maxLength:"64" doc:"Client IP address to look up in the tenant's IP lists."`
		Location iplist.Place   `json:"location,omitzero" doc:"Location of the client, for IP list entries such as countries."`
		Limited  bool           `json:"limited,omitempty" doc:"Assume that the client has exceeded the rate limits that apply to the request."`
	}
	// RuleExplanation describes how a node would inspect a request.
	RuleExplanation struct {
		// Host is the host that would serve the request.
		Host fleet.HostName `json:"host"`
		rules.Explanation
		// Masks is the list of points whose values are masked.
		Masks []string `json:"masks"`
		// Managed is the verdict of the managed rules.
		Managed *sample.ManagedVerdict `json:"managed,omitempty"`
		// Found is the list of managed rule detections, including those below the threshold.
		Found []fleet.Event `json:"found,omitempty"`
		// Note is the reason why the managed rules were not evaluated. The explanation then assumes that they detect
		// nothing.
		Note string `json:"note,omitempty"`
	}

	// RuleEntry is a rule in an import or export file.
	RuleEntry struct {
		// ID is the rule ID.
		ID             fleet.RuleID `json:"id" yaml:"id"`
		fleet.RuleSpec `yaml:",inline"`
	}
	// RuleImport is the request to write many rules atomically.
	RuleImport struct {
		// Rules is the list of rules to create or replace.
		Rules  []RuleEntry `json:"rules" maxItems:"2000"`
		Prune  bool        `json:"prune,omitempty" doc:"Delete the tenant's rules that are not in the import."`
		DryRun bool        `json:"dry_run,omitempty" doc:"Report the changes without applying them."`
	}
	// RuleImportResult lists the changes of an import.
	RuleImportResult struct {
		// DryRun reports whether the changes were only previewed.
		DryRun bool `json:"dry_run,omitempty"`
		// Added is the list of created rules.
		Added []fleet.RuleID `json:"added"`
		// Changed is the list of updated rules.
		Changed []fleet.RuleID `json:"changed"`
		// Deleted is the list of deleted rules.
		Deleted []fleet.RuleID `json:"deleted"`
		// Unchanged is the number of rules that were already up to date.
		Unchanged int `json:"unchanged"`
	}

	// MaskTest is the request to preview the masking of a sample request.
	MaskTest struct {
		// Request is the sample request.
		Request sample.Request  `json:"request"`
		Spec    *fleet.RuleSpec `json:"spec,omitempty" doc:"A sensitive_data rule to apply in addition to the tenant's rules."`
	}
	// MaskTestResult shows a request before and after masking.
	MaskTestResult struct {
		// Values is the list of all values parsed from the request.
		Values []mask.Sample `json:"values"`
		// Method is the HTTP method as an event would report it.
		Method string `json:"method"`
		// Path is the path as an event would report it.
		Path string `json:"path"`
		// MaskedPoints is the list of points whose values are masked.
		MaskedPoints []string `json:"masked_points"`
	}

	// MaskCoverage lists the parameters that look sensitive but are not masked.
	MaskCoverage struct {
		// Gaps is the list of unmasked parameters that look sensitive.
		Gaps []mask.Gap `json:"gaps"`
		// Endpoints is the number of known endpoints. An endpoint is known after at least three clients have used it.
		Endpoints int `json:"endpoints"`
		// Requests is the number of requests observed.
		Requests uint64 `json:"requests"`
		// Since is the start of the observation period.
		Since time.Time `json:"since,omitzero"`
	}
	// EndpointList is the endpoint usage that nodes observed for a host.
	EndpointList struct {
		Items []fleet.EndpointUsage `json:"items" doc:"Endpoints, most used first."`
		// Since is the start of the observation period.
		Since time.Time `json:"since"`
	}

	// RulesetVersion is a change to a tenant's rules.
	RulesetVersion struct {
		// Version is the ruleset version after the change. It equals the sequence number of the audit entry.
		Version uint64 `json:"version"`
		// Time is the time of the change.
		Time time.Time `json:"time"`
		// Actor is the actor who made the change.
		Actor string `json:"actor"`
		// Reason is the reason given for the change.
		Reason string `json:"reason,omitempty"`
		// Added is the list of created rules.
		Added []fleet.RuleID `json:"added,omitempty"`
		// Changed is the list of updated rules.
		Changed []fleet.RuleID `json:"changed,omitempty"`
		// Deleted is the list of deleted rules.
		Deleted []fleet.RuleID `json:"deleted,omitempty"`
	}
	// RulesetSnapshot is a tenant's rules at a past version.
	RulesetSnapshot struct {
		// Version is the ruleset version.
		Version uint64 `json:"version"`
		// Rules is the list of rules at that version.
		Rules []RuleEntry `json:"rules"`
	}

	// RuleSuggestions lists rules suggested from recent traffic.
	RuleSuggestions struct {
		Items []advice.Suggestion `json:"items" doc:"Suggestions, most useful first."`
		// Days is the length of the analyzed period in days.
		Days int `json:"days"`
		// Events is the number of events analyzed.
		Events int `json:"events"`
		// Partial reports whether only the newest events were analyzed.
		Partial bool `json:"partial,omitempty"`
		// Since is the start of the available endpoint usage data.
		Since time.Time `json:"since,omitzero"`
	}

	// DataManifest lists all data that leaves the nodes for a tenant.
	DataManifest struct {
		// Tenant is the tenant ID.
		Tenant fleet.TenantID `json:"tenant"`
		// Classes is the list of data classes.
		Classes []DataClass `json:"classes"`
	}
	// DataClass is a type of message and its volume for the tenant.
	DataClass struct {
		fleet.DataClass
		DataCount
	}
	// DataCount is the volume of a data class, as known to the responding member.
	DataCount struct {
		// Count is the volume of the class.
		Count uint64 `json:"count"`
		// Unit is the unit of the count. It is omitted if the class is not counted.
		Unit string `json:"unit,omitempty"`
	}

	// RuleImpact is the request to estimate the effect of a rule on past hits.
	RuleImpact struct {
		// Spec is the rule definition.
		Spec fleet.RuleSpec `json:"spec"`
	}
	// RuleImpactResult is the share of the last week's hits that a false-positive fix would have suppressed.
	RuleImpactResult struct {
		// Days is the length of the analyzed period in days.
		Days        int `json:"days"`
		Events      int `json:"events" doc:"Number of hits analyzed, including identical hits aggregated into events."`
		MatchedHits int `json:"matched_hits" doc:"Number of hits that the rule would have suppressed."`
		// Share is the fraction of hits that the rule would have suppressed, from 0 to 1.
		Share float64 `json:"share"`
		// Partial reports whether only the newest events were analyzed.
		Partial bool `json:"partial,omitempty"`
		// Examples is a sample of the affected events.
		Examples []fleet.EventID `json:"examples,omitempty"`
	}
)

// Count returns the volume of the named class.
func (m DataManifest) Count(name string) DataCount {
	for _, c := range m.Classes {
		if c.Name == name {
			return c.DataCount
		}
	}
	return DataCount{}
}

type (
	// RuleCreate is the request to create a rule.
	RuleCreate struct {
		ID fleet.RuleID `json:"id,omitempty" doc:"Rule ID. Generated if omitted."`
		// Spec is the rule definition.
		Spec fleet.RuleSpec `json:"spec"`
	}

	// RuleTest is the request to match a sample request against rules. The sample is not sent anywhere.
	RuleTest struct {
		Spec   *fleet.RuleSpec `json:"spec,omitempty" doc:"Rule to test. Defaults to the tenant's stored rules."`
		Method string          `json:"method,omitempty" doc:"HTTP method. Defaults to GET."`
		URL    string          `json:"url" doc:"Absolute URL." example:"https://api.example.com/?q=x"`
		// Header is the set of request headers.
		Header map[string][]string `json:"header,omitempty"`
		// Body is the request body.
		Body string `json:"body,omitempty" maxLength:"65536"`
	}

	// RuleMatch is a rule that matches the sample request.
	RuleMatch struct {
		// Rule is the rule ID.
		Rule fleet.RuleID `json:"rule,omitempty"`
		// AttackType is the attack type that the rule reports.
		AttackType fleet.AttackType `json:"attack_type"`
		// Point is the part of the request that matched.
		Point fleet.Point `json:"point"`
		// Parameter is the name of the parameter that matched, if any.
		Parameter string `json:"parameter,omitempty"`
	}

	// RulesetStatus reports how far a tenant's rules, or a node group's manifest, have propagated to the nodes.
	RulesetStatus struct {
		// Group is the node group.
		Group fleet.GroupName `json:"group"`
		// Kind is the manifest kind.
		Kind fleet.ManifestKind `json:"kind"`
		// Version is the current manifest version.
		Version fleet.Version `json:"version"`
		// Root is the digest of the root bundle.
		Root fleet.Digest `json:"root"`
		// Committed is the time at which the leader committed the version.
		Committed time.Time `json:"committed"`
		// Pending reports whether a newer version is being built or tested on a canary. No node counts as live while a
		// version is pending.
		Pending bool `json:"pending,omitempty"`
		// Live is the number of nodes that are up and run the version.
		Live int `json:"live"`
		// Nodes is the number of nodes that should run the version.
		Nodes int `json:"nodes"`
		// P50 is the median time from commit to activation, in seconds.
		P50 float64 `json:"p50_seconds"`
		// P99 is the 99th percentile of the time from commit to activation, in seconds.
		P99 float64 `json:"p99_seconds"`
		// Waiting is the list of nodes that do not run the version yet.
		Waiting []WaitingNode `json:"waiting,omitempty"`
		// Change is the rollout status of the tenant's latest change, until it is promoted to every node.
		Change *fleet.ChangeStatus `json:"change,omitempty"`
	}

	// WaitingNode is a node that does not run a version yet.
	WaitingNode struct {
		// Node is the node ID.
		Node fleet.NodeID `json:"node"`
		// State is the node's state.
		State fleet.NodeState `json:"state"`
		// Reason is why the node does not run the version, such as a pending canary or the node's error.
		Reason string `json:"reason,omitempty"`
	}
)
