package apiv1

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// NodeView is a node with its update and patch status.
	NodeView struct {
		fleet.Node
		Update   *fleet.VersionStatus `json:"update,omitempty" doc:"Update status relative to the published releases. Omitted if the node does not report its version."`
		Patching *fleet.PatchStatus   `json:"patching,omitempty" doc:"Operating system patch status and the responsible party. Omitted if the node does not report it."`
	}
	// RolloutRequest selects a binary release, managed rules release or patch plan to roll out to a node group.
	RolloutRequest struct {
		// Group is the target node group.
		Group     fleet.GroupName `json:"group"`
		Release   string          `json:"release" doc:"Release version, such as 1.4.2, or the name of an operating system patch plan."`
		Ruleset   bool            `json:"ruleset,omitempty" doc:"Whether release names a managed rules release. Use built-in for the rules embedded in the node binary."`
		Emergency bool            `json:"emergency,omitempty" doc:"Use fewer and shorter waves, and ignore the customer's maintenance windows."`
	}
	// RolloutStart is the request to start a rollout.
	RolloutStart struct {
		RolloutRequest
		Plan           string `json:"plan,omitempty" doc:"ID of a reviewed plan. The request is rejected if the plan has changed since."`
		Supersede      bool   `json:"supersede,omitempty" doc:"Supersede the group's other rollouts instead of waiting for them."`
		IgnoreFindings bool   `json:"ignore_findings,omitempty" doc:"Proceed although the release has open critical findings. Requires a reason."`
	}
	// NodeUpgrade is a customer's request to upgrade self-managed nodes.
	NodeUpgrade struct {
		// Nodes is the list of nodes to upgrade.
		Nodes          []fleet.NodeID `json:"nodes" minItems:"1" maxItems:"1000"`
		Release        string         `json:"release,omitempty" doc:"Release version, such as 1.4.2. Defaults to the latest."`
		Ruleset        bool           `json:"ruleset,omitempty" doc:"Whether release names a managed rules release. If so, nodes must list the entire group."`
		AllowOutage    bool           `json:"allow_outage,omitempty" doc:"Upgrade a node even if it is the only node in its region."`
		Supersede      bool           `json:"supersede,omitempty" doc:"Supersede the upgrade in progress instead of waiting for it."`
		IgnoreFindings bool           `json:"ignore_findings,omitempty" doc:"Proceed although the release has open critical findings. Requires a reason."`
	}
	// ReleaseFindingAdd is the request to record a vulnerability in a release.
	ReleaseFindingAdd struct {
		Release string `json:"release" doc:"Release version, such as 1.4.2."`
		Name    string `json:"name" doc:"Identifier of the vulnerability." example:"cve-2027-1234"`
		// Severity is the severity of the vulnerability.
		Severity fleet.FindingSeverity `json:"severity" enum:"critical,high,medium,low"`
		// Note is a free-text description.
		Note string `json:"note,omitempty"`
	}
	// RolloutPlan is the preview of a rollout.
	RolloutPlan struct {
		// ID is the plan ID. Pass it when starting the rollout to guard against changes.
		ID string `json:"id"`
		// Group is the target node group.
		Group fleet.GroupName `json:"group"`
		// Release is the release to deploy.
		Release fleet.ListedRelease `json:"release"`
		// Waves is the list of waves, in order.
		Waves []fleet.WaveSpec `json:"waves"`
		// NodeUpdates is the list of planned node updates.
		NodeUpdates     []RolloutNodeUpdate `json:"node_updates"`
		Skipped         []SkippedNode       `json:"skipped,omitempty" doc:"Nodes that will not receive the release."`
		Blockers        []string            `json:"blockers,omitempty" doc:"Reasons why the rollout cannot start."`
		WaitingFor      string              `json:"waiting_for,omitempty" doc:"Condition that the rollout would currently wait for."`
		RollbackTo      string              `json:"rollback_to,omitempty" doc:"Version that a rollback would restore."`
		ExpectedSeconds int                 `json:"expected_seconds" doc:"Expected duration in seconds, excluding holds."`
	}
	// SkippedNode is a node that a rollout excludes.
	SkippedNode struct {
		// Node is the node ID.
		Node fleet.NodeID `json:"node"`
		// Reason is why the node is excluded.
		Reason string `json:"reason"`
	}
	// RolloutNodeUpdate is the planned update of a node.
	RolloutNodeUpdate struct {
		fleet.NodeUpdate
		// Region is the node's region.
		Region fleet.RegionName `json:"region,omitempty"`
	}
	// Rollout is a rollout with the regions of its nodes.
	Rollout struct {
		fleet.NodeRollout
		// Regions is the region of each node, by node ID.
		Regions    map[fleet.NodeID]fleet.RegionName `json:"regions"`
		WaitingFor string                            `json:"waiting_for,omitempty" doc:"Condition that must be met before more nodes are updated."`
	}
	// RolloutAction is the request to control a running rollout.
	RolloutAction struct {
		// Action is the action to perform.
		Action string     `json:"action" enum:"pause,resume,promote,abort,retry,rollback,throttle"`
		Pace   fleet.Pace `json:"pace,omitzero" doc:"For throttle: lower concurrency or a longer bake time."`
		Waves  int        `json:"waves,omitempty" minimum:"0" maximum:"100" doc:"For promote: number of waves, including the canary, that skip gate evaluation. Zero means the current wave."`
	}
	// ReleasePromote is the request to promote a release to the next ring.
	ReleasePromote struct {
		IgnoreFindings bool `json:"ignore_findings,omitempty" doc:"Proceed although the release has open critical findings. Requires a reason."`
	}
	// FreezeCreate is the request to freeze rollouts.
	FreezeCreate struct {
		Group  fleet.GroupName `json:"group,omitempty" doc:"Node group to freeze. Omit for all groups."`
		Except string          `json:"except,omitempty" doc:"The only release that may still roll out (a pin)."`
		Only   string          `json:"only,omitempty" doc:"The only release to freeze."`
		// Expires is the time at which the freeze ends.
		Expires time.Time `json:"expires"`
	}
)

// Overdue reports whether an update or patch of the node is overdue.
func (n NodeView) Overdue() bool {
	return n.Update != nil && n.Update.Overdue != "" || n.Patching != nil && len(n.Patching.Overdue) > 0
}

type (
	// NodeRelease is a published binary release for edge nodes.
	NodeRelease struct {
		fleet.NodeRelease
		Digest    fleet.Digest `json:"digest" doc:"Digest of the signed release descriptor."`
		Available bool         `json:"available" doc:"Whether a majority of members stores the release's files."`
		Ring      int          `json:"ring" doc:"Highest ring whose node groups may deploy the release."`
	}
	// ReleaseEndOfLife is the request to announce the end of support for a release.
	ReleaseEndOfLife struct {
		At time.Time `json:"at" doc:"Time at which support ends."`
	}
	// ReleaseKey is an online TUF key, with which the control plane attests that the release list is current.
	ReleaseKey struct {
		Key string `json:"key" doc:"Base64-encoded public key."`
		// CreatedAt is the creation time.
		CreatedAt time.Time `json:"created_at"`
		Trusted   bool      `json:"trusted" doc:"Whether the published root metadata lists the key."`
	}
	// StoredFiles lists the files of published releases that a member stores.
	StoredFiles struct {
		// Digests is the list of file digests.
		Digests []fleet.Digest `json:"digests"`
	}
)

// ManagedRelease is a managed rules release and the node groups that run it.
type ManagedRelease struct {
	fleet.PublishedRules
	Withdrawn    *fleet.Withdrawal `json:"withdrawn,omitempty" doc:"Set if an operator withdrew the release. Nodes no longer load it."`
	Groups       []fleet.GroupName `json:"groups" doc:"Node groups that run the release."`
	CanaryGroups []fleet.GroupName `json:"canary_groups,omitempty" doc:"Node groups in which only some nodes run the release."`
}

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

	// NodePatch is the request to update a node. Omitted fields are unchanged.
	NodePatch struct {
		// Cordoned reports whether the node is excluded from DNS answers.
		Cordoned *bool `json:"cordoned,omitempty"`
		// Region is the node's region.
		Region *fleet.RegionName `json:"region,omitempty"`
		Weight *int              `json:"weight,omitempty" minimum:"0" maximum:"100" doc:"Relative share of DNS answers, 1 to 100. Zero selects the default of 10."`
		Labels *fleet.NodeLabels `json:"labels,omitempty" doc:"Replaces all labels of the node."`
	}
)

// IncidentAdvance is the request to move an incident to a later state.
type IncidentAdvance struct {
	// State is the new state.
	State   fleet.IncidentState `json:"state" enum:"acknowledged,mitigated,resolved"`
	Tenants []fleet.TenantID    `json:"tenants,omitempty" maxItems:"100" doc:"Additional affected tenants. They can see the incident from now on."`
}
