package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// NodeView is a node, and whether its owner has something to do about its programs.
	NodeView struct {
		fleet.Node
		Update   *fleet.VersionStatus `json:"update,omitempty" doc:"how the node stands against the published releases; absent if it says nothing of its programs"`
		Patching *fleet.PatchStatus   `json:"patching,omitempty" doc:"whether the host's operating system is patched, and who acts; absent if the host says nothing of it"`
	}
	// RolloutRequest asks for the way of a release of the edge hosts' programs or of the managed rules, or of a patch plan, through a node group.
	RolloutRequest struct {
		Group     fleet.GroupName `json:"group"`
		Release   string          `json:"release" doc:"version, such as 1.4.2, or the name of a patch plan for the hosts' operating system"`
		Ruleset   bool            `json:"ruleset,omitempty" doc:"the release is one of the managed rules, or built-in for those of the nodes' program"`
		Emergency bool            `json:"emergency,omitempty" doc:"fewer and shorter waves, and the client's windows are not waited for"`
	}
	// RolloutStart starts a rollout.
	RolloutStart struct {
		RolloutRequest
		Plan      string `json:"plan,omitempty" doc:"id of the plan that was looked at; refused if another would come of it now"`
		Supersede bool   `json:"supersede,omitempty" doc:"end the group's other rollouts; else this one waits for them"`
		Despite   bool   `json:"ignore_findings,omitempty" doc:"although critical findings of the release are open; needs a reason"`
	}
	// NodeUpgrade has nodes take a release, for the client who runs them.
	NodeUpgrade struct {
		Nodes       []fleet.NodeID `json:"nodes" minItems:"1" maxItems:"1000"`
		Release     string         `json:"release,omitempty" doc:"version, such as 1.4.2; default the newest"`
		Ruleset     bool           `json:"ruleset,omitempty" doc:"the release is of the managed rules, and nodes are all of their group"`
		AllowOutage bool           `json:"allow_outage,omitempty" doc:"also a node that is the only one of its region"`
		Supersede   bool           `json:"supersede,omitempty" doc:"end the upgrade that goes on; else this one waits for it"`
		Despite     bool           `json:"ignore_findings,omitempty" doc:"although critical findings of the release are open; needs a reason"`
	}
	// ReleaseFindingAdd records a vulnerability of a release.
	ReleaseFindingAdd struct {
		Release  string                `json:"release" doc:"version, such as 1.4.2"`
		Name     string                `json:"name" doc:"what it is known by" example:"cve-2027-1234"`
		Severity fleet.FindingSeverity `json:"severity" enum:"critical,high,medium,low"`
		Note     string                `json:"note,omitempty"`
	}
	// RolloutPlan is what a rollout would do.
	RolloutPlan struct {
		ID       string              `json:"id"`
		Group    fleet.GroupName     `json:"group"`
		Release  fleet.ListedRelease `json:"release"`
		Waves    []fleet.WaveSpec    `json:"waves"`
		Turns    []RolloutTurn       `json:"node_updates"`
		Left     []LeftNode          `json:"left,omitempty" doc:"nodes that do not get the release"`
		Blockers []string            `json:"blockers,omitempty" doc:"why it cannot start"`
		Waits    string              `json:"waiting_for,omitempty" doc:"what it would wait for now"`
		Back     string              `json:"rollback,omitempty" doc:"what a rollback goes to"`
		Expected int                 `json:"expected_seconds" doc:"how long it takes if nothing holds it"`
	}
	// LeftNode is a node that does not get a release.
	LeftNode struct {
		Node   fleet.NodeID `json:"node"`
		Reason string       `json:"reason"`
	}
	// RolloutTurn is a node's part in a rollout.
	RolloutTurn struct {
		fleet.NodeUpdate
		Region fleet.RegionName `json:"region,omitempty"`
	}
	// Rollout is a rollout and its nodes' regions.
	Rollout struct {
		fleet.NodeRollout
		Regions map[fleet.NodeID]fleet.RegionName `json:"regions"`
		Waits   string                            `json:"waiting_for,omitempty" doc:"what it waits for before more nodes switch"`
	}
	// RolloutAct is what people ask of a rollout.
	RolloutAct struct {
		Act   string     `json:"action" enum:"pause,resume,promote,abort,retry,rollback,throttle"`
		Pace  fleet.Pace `json:"pace,omitzero" doc:"slow: fewer nodes at one time, or a longer bake"`
		Waves int        `json:"waves,omitempty" minimum:"0" maximum:"100" doc:"promote: how many waves, with the canary, need no verdict; 0 is the one that goes on"`
	}
	// ReleasePromote opens a release to the next ring.
	ReleasePromote struct {
		Despite bool `json:"ignore_findings,omitempty" doc:"although critical findings of the release are open; needs a reason"`
	}
	// FreezeCreate holds rollouts.
	FreezeCreate struct {
		Group   fleet.GroupName `json:"group,omitempty" doc:"empty: of all groups"`
		Except  string          `json:"except,omitempty" doc:"the one release that may go on: a pin"`
		Only    string          `json:"only,omitempty" doc:"the one release that is held"`
		Expires time.Time       `json:"expires"`
	}
)

// Overdue reports whether the node's owner should have updated something already.
func (n NodeView) Overdue() bool {
	return n.Update != nil && n.Update.Overdue != "" || n.Patching != nil && len(n.Patching.Overdue) > 0
}
