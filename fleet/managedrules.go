package fleet

import (
	"cmp"
	"encoding/json"
	"slices"
	"time"
)

// BuiltIn names the managed rules that are linked into the nodes' program: what runs where there is no release.
const BuiltIn = "built-in"

// ReleaseRecord is a release as the control plane keeps it. Its content is in the members' files.
type ReleaseRecord struct {
	Release
	Signed SignedRelease `json:"signed"`
	// Withdrawn is set when no node may load the release any more.
	Withdrawn *Withdrawal `json:"withdrawn,omitempty"`
	Meta
}

// Withdrawal is when and why a release was withdrawn.
type Withdrawal struct {
	At     time.Time `json:"at"`
	Reason string    `json:"reason"`
}

// MaxReleases bounds the releases of one kind, those that were withdrawn included.
const MaxReleases = 1_000

// GroupRuleset is which release of the managed rules the nodes of a group run, and which one is tried. An empty version is
// BuiltIn.
type GroupRuleset struct {
	Release string `json:"release,omitempty"`
	// Previous is what ran before it, to go back to.
	Previous string         `json:"previous,omitempty"`
	Canary   *RulesetCanary `json:"canary,omitempty"`
	// RollbackReason is why the last trial was taken back.
	RollbackReason string `json:"ended,omitempty"`
}

// RulesetCanary is a release that a rollout has brought to some of the group's nodes.
type RulesetCanary struct {
	Release string   `json:"release"`
	Nodes   []NodeID `json:"nodes,omitempty"`
	// Canary, Since and Bake stand in logs and snapshots from before rollouts took managed rules, which have to decode. They mean nothing.
	Canary NodeID    `json:"canary,omitempty" hidden:"true"`
	Since  time.Time `json:"since,omitzero" hidden:"true"`
	Bake   int       `json:"bake_seconds,omitempty" hidden:"true"`
}

// Rules are the managed rules that the nodes of g run.
func (g Group) Rules() GroupRuleset {
	if g.Ruleset == nil {
		return GroupRuleset{}
	}
	return *g.Ruleset
}

// RollbackVersion is the version that nodes run when they go back from another; BuiltIn is named.
func (r GroupRuleset) RollbackVersion(from string) string {
	if current := cmp.Or(r.Release, BuiltIn); current != from {
		return current
	}
	return cmp.Or(r.Previous, BuiltIn)
}

// StillRuns reports whether nodes still run what a rollout that ended brought them: all if it succeeded, else those of the trial.
func (r GroupRuleset) StillRuns(o NodeRollout) bool {
	if o.State == NodeRolloutSucceeded {
		return cmp.Or(r.Release, BuiltIn) == o.To.Version
	}
	return r.Canary != nil && cmp.Or(r.Canary.Release, BuiltIn) == o.To.Version
}

// ApplyRollout is r after a step of a rollout of managed rules, which was in another state before, or in the same. The nodes that took the release
// are its trial; when it succeeds it is the group's, also of nodes that were away or come later.
func (r GroupRuleset) ApplyRollout(before NodeRolloutState, o NodeRollout) GroupRuleset {
	version := o.To.Version
	if version == BuiltIn {
		version = ""
	}
	switch {
	case o.State == NodeRolloutSucceeded && before != o.State:
		if r.Release != version { // else it waited behind another rollout of the same
			r.Previous = r.Release
		}
		return GroupRuleset{Release: version, Previous: r.Previous}
	case before != o.State && (o.State == NodeRolloutRolledBack || o.State == NodeRolloutSuperseded && !before.IsPending()): // which nobody can undo
		r.Canary, r.RollbackReason = nil, o.Detail
		return r
	case o.State.IsTerminal() || o.State.IsPending():
		return r
	case before == NodeRolloutSucceeded && r.Release == version: // it is undone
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

// Without is r after a release was withdrawn, and whether that is another.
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

// ManagedBundle is what a head of kind managed names: which release of the managed rules each node of a group runs.
type ManagedBundle struct {
	// Release is nil for the rules that are linked into the nodes' program.
	Release *SignedRelease `json:"release,omitempty"`
	// Nodes run Trial instead.
	Nodes  []NodeID       `json:"nodes,omitempty"`
	Canary *SignedRelease `json:"canary,omitempty"`
	// Withdrawn are the contents that no node may load.
	Withdrawn []Digest `json:"withdrawn,omitempty"`
}

// For is the release that a node runs.
func (b ManagedBundle) For(n NodeID) *SignedRelease {
	if slices.Contains(b.Nodes, n) {
		return b.Canary
	}
	return b.Release
}

// Encode is the blob whose digest is the head's root.
func (b ManagedBundle) Encode() []byte {
	raw, _ := json.Marshal(b) //nolint:errchkjson // texts and bytes, which always encode
	return raw
}
