package fleet

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"
)

// BuiltIn is the version name of the managed rules embedded in the worker binary. They apply if no release is deployed.
const BuiltIn = "built-in"

// ReleaseRecord is the stored form of a release. Its content is in files on the members.
type ReleaseRecord struct {
	Release
	// Signed is the release statement with its signatures.
	Signed SignedRelease `json:"signed"`
	// Withdrawn is set if nodes may no longer load the release.
	Withdrawn *Withdrawal `json:"withdrawn,omitempty"`
	Meta
}

// Withdrawal records when and why a release was withdrawn.
type Withdrawal struct {
	// At is the time of the withdrawal.
	At time.Time `json:"at"`
	// Reason is the operator's justification.
	Reason string `json:"reason"`
}

// MaxReleases is the maximum number of releases per kind, including withdrawn releases.
const MaxReleases = 1_000

// GroupRuleset is the managed rules deployment of a node group. An empty version means the built-in rules.
type GroupRuleset struct {
	// Release is the version that the group runs.
	Release string `json:"release,omitempty"`
	// Previous is the version that the group ran before, which is the rollback target.
	Previous string `json:"previous,omitempty"`
	// Canary is the release that a rollout has deployed to part of the group.
	Canary *RulesetCanary `json:"canary,omitempty"`
	// RollbackReason is the reason why the last canary release was rolled back.
	RollbackReason string `json:"rollback_reason,omitempty"`
}

// RulesetCanary is a managed rules release that a rollout has deployed to some nodes of a group.
type RulesetCanary struct {
	// Release is the version being rolled out. Empty means the built-in rules.
	Release string `json:"release"`
	// Nodes is the list of nodes that run the release.
	Nodes []NodeID `json:"nodes,omitempty"`
	// Canary is unused. It exists so that older logs and snapshots decode.
	Canary NodeID `json:"canary,omitempty" hidden:"true"`
	// Since is unused. It exists so that older logs and snapshots decode.
	Since time.Time `json:"since,omitzero" hidden:"true"`
	// Bake is unused. It exists so that older logs and snapshots decode.
	Bake int `json:"bake_seconds,omitempty" hidden:"true"`
}

// Rules returns the managed rules deployment of g.
func (g Group) Rules() GroupRuleset {
	if g.Ruleset == nil {
		return GroupRuleset{}
	}
	return *g.Ruleset
}

// RollbackVersion returns the version to run after a rollback of from. It returns BuiltIn instead of "".
func (r GroupRuleset) RollbackVersion(from string) string {
	if current := cmp.Or(r.Release, BuiltIn); current != from {
		return current
	}
	return cmp.Or(r.Previous, BuiltIn)
}

// StillRuns reports whether nodes still run the release of the finished rollout o: the whole group if o succeeded, and
// the canary nodes otherwise.
func (r GroupRuleset) StillRuns(o NodeRollout) bool {
	if o.State == NodeRolloutSucceeded {
		return cmp.Or(r.Release, BuiltIn) == o.To.Version
	}
	return r.Canary != nil && cmp.Or(r.Canary.Release, BuiltIn) == o.To.Version
}

// ApplyRollout returns r updated for a step of the managed rules rollout o, whose previous state was before. The nodes
// that received the release form the canary. When o succeeds, its release applies to the whole group, including nodes
// that were unavailable or enroll later.
func (r GroupRuleset) ApplyRollout(before NodeRolloutState, o NodeRollout) GroupRuleset {
	version := o.To.Version
	if version == BuiltIn {
		version = ""
	}
	switch {
	case o.State == NodeRolloutSucceeded && before != o.State:
		if r.Release != version { // equal if o was queued behind a rollout of the same version
			r.Previous = r.Release
		}
		return GroupRuleset{Release: version, Previous: r.Previous}
	// a superseded rollout cannot be rolled back later
	case before != o.State && (o.State == NodeRolloutRolledBack || o.State == NodeRolloutSuperseded && !before.IsPending()):
		r.Canary, r.RollbackReason = nil, o.Detail
		return r
	case o.State.IsTerminal() || o.State.IsPending():
		return r
	case before == NodeRolloutSucceeded && r.Release == version: // rollback of a succeeded rollout
		r.Release, r.Previous = r.Previous, ""
	}
	canary := RulesetCanary{Release: version}
	for _, t := range o.NodeUpdates {
		if t.MayRunRelease() {
			canary.Nodes = append(canary.Nodes, t.Node)
		}
	}
	if r.Canary, r.RollbackReason = nil, ""; len(canary.Nodes) > 0 {
		r.Canary = &canary
	}
	return r
}

// Without returns r with the withdrawn version removed, and reports whether r changed.
func (r GroupRuleset) Without(version, reason string) (next GroupRuleset, changed bool) {
	next = r
	if r.Canary != nil && r.Canary.Release == version {
		next.Canary, next.RollbackReason, changed = nil, reason, true
	}
	if r.Previous == version {
		next.Previous, changed = "", true
	}
	if r.Release == version {
		next.Release, next.Previous, changed = next.Previous, "", true
	}
	return next, changed
}

// ManagedBundle is the content of a managed manifest: the managed rules release for each node of a group.
type ManagedBundle struct {
	// Release is the release for nodes that are not in Nodes. Nil means the built-in rules.
	Release *SignedRelease `json:"release,omitempty"`
	// Nodes is the list of nodes that the current rollout has reached.
	Nodes []NodeID `json:"nodes,omitempty"`
	// Canary is the release for those nodes. Nil means the built-in rules.
	Canary *SignedRelease `json:"canary,omitempty"`
	// Withdrawn is the list of content digests that nodes must not load.
	Withdrawn []Digest `json:"withdrawn,omitempty"`
}

// For returns the release for node n.
func (b ManagedBundle) For(n NodeID) *SignedRelease {
	if slices.Contains(b.Nodes, n) {
		return b.Canary
	}
	return b.Release
}

// Encode returns the blob whose digest is the manifest's root.
func (b ManagedBundle) Encode() []byte {
	raw, _ := json.Marshal(b) //nolint:errchkjson // strings and bytes always encode
	return raw
}
