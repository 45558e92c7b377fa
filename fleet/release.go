package fleet

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"
)

// ReleaseKind is the kind of content in a release.
type ReleaseKind string

// Release kinds.
const (
	// ReleaseNode is a release of the node binaries.
	ReleaseNode ReleaseKind = "node"
	// ReleaseRuleset is a release of the managed rules.
	ReleaseRuleset ReleaseKind = "ruleset"
	// ReleaseConfig is a change to a tenant's hosts and rules. See TenantRollout.
	ReleaseConfig ReleaseKind = "config"
	// ReleaseKillSwitch is a change to the active kill switches.
	ReleaseKillSwitch ReleaseKind = "killswitch"
	// ReleaseOSPatch is an operating system patch plan.
	ReleaseOSPatch ReleaseKind = "os_patch"
)

// ManifestKind returns the kind of manifest that distributes releases of kind k, or "" if assignments distribute them.
func (k ReleaseKind) ManifestKind() ManifestKind {
	return releaseManifestKinds[k]
}

var releaseManifestKinds = map[ReleaseKind]ManifestKind{
	ReleaseRuleset: ManifestManaged, ReleaseKillSwitch: ManifestKillSwitch,
}

// RulesRelease identifies a release of the managed rules. It is the TUF target rules/<version>.json.
type RulesRelease struct {
	// Version is the release version in the form MAJOR.MINOR.PATCH.
	Version string `json:"version"`
	Content
}

// CompareVersions compares two valid release versions. The result is negative if a is older than b.
func CompareVersions(a, b string) int {
	number := func(s string) uint64 {
		n, _ := strconv.ParseUint(s, 10, 64) // cannot fail for a valid version
		return n
	}
	return slices.CompareFunc(strings.Split(a, "."), strings.Split(b, "."), func(x, y string) int {
		return cmp.Compare(number(x), number(y))
	})
}

// Validate checks the invariants of r.
func (r RulesRelease) Validate() error {
	if !validVersion(r.Version) {
		return Invalid("version", "%q is not a version: use MAJOR.MINOR.PATCH, such as 1.4.2", r.Version)
	}
	if r.Size <= 0 || r.Size > MaxBundleBytes {
		return Invalid("size", "managed rules %s have %d bytes: must be 1 to %d", r.Version, r.Size, MaxBundleBytes)
	}
	return r.Digest.Validate()
}

func validVersion(v string) bool {
	parts := strings.Split(v, ".")
	if len(parts) != 3 {
		return false
	}
	for _, p := range parts {
		if p == "" || len(p) > 9 || strings.Trim(p, "0123456789") != "" || (len(p) > 1 && p[0] == '0') {
			return false
		}
	}
	return true
}

// BuiltIn is the version name of the managed rules embedded in the worker binary. They apply if no release is deployed.
const BuiltIn = "built-in"

// PublishedRules is a published managed rules release. Its content is in a file on the members.
type PublishedRules struct {
	RulesRelease
	// PublishedAt is the time when the release was first published.
	PublishedAt time.Time `json:"published_at"`
	// Available reports whether a majority of the members stores the content.
	Available bool `json:"available"`
}

// Withdrawal records when and why an operator withdrew a managed rules release.
type Withdrawal struct {
	// At is the time of the withdrawal.
	At time.Time `json:"at"`
	// Reason is the operator's justification.
	Reason string `json:"reason"`
}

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
}

// Rules returns the managed rules deployment of g.
func (g Group) Rules() GroupRuleset {
	if g.Ruleset == nil {
		return GroupRuleset{}
	}
	return *g.Ruleset
}

// RollbackVersion returns the version to run after the version from is rolled back. It returns BuiltIn for the built-in
// rules.
func (r GroupRuleset) RollbackVersion(from string) string {
	if current := cmp.Or(r.Release, BuiltIn); current != from {
		return current
	}
	return cmp.Or(r.Previous, BuiltIn)
}

// StillRuns reports whether the release of the finished rollout o is still deployed. It checks the whole group if o
// succeeded, and the canary nodes otherwise.
func (r GroupRuleset) StillRuns(o NodeRollout) bool {
	if o.State == NodeRolloutSucceeded {
		return cmp.Or(r.Release, BuiltIn) == o.To.Version
	}
	return r.Canary != nil && cmp.Or(r.Canary.Release, BuiltIn) == o.To.Version
}

// ApplyRollout returns r updated for a step of the managed rules rollout o. before is the state of o prior to that
// step. The nodes that received the release form the canary. When o succeeds, its release applies to the whole group,
// including nodes that were unavailable or enroll later.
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

// Versions returns the releases that r refers to.
func (r GroupRuleset) Versions() []string {
	versions := []string{r.Release, r.Previous}
	if r.Canary != nil {
		versions = append(versions, r.Canary.Release)
	}
	return slices.DeleteFunc(versions, func(v string) bool { return v == "" })
}

// Without returns r with the withdrawn version removed.
func (r GroupRuleset) Without(version, reason string) GroupRuleset {
	if r.Canary != nil && r.Canary.Release == version {
		r.Canary, r.RollbackReason = nil, reason
	}
	if r.Previous == version {
		r.Previous = ""
	}
	if r.Release == version {
		r.Release, r.Previous = r.Previous, ""
	}
	return r
}

// ManagedBundle is the content of a managed manifest: the managed rules release for each node of a group.
type ManagedBundle struct {
	// Release is the release for nodes that are not in Nodes. Nil means the built-in rules.
	Release *RulesRelease `json:"release,omitempty"`
	// Nodes is the list of nodes that the current rollout has reached.
	Nodes []NodeID `json:"nodes,omitempty"`
	// Canary is the release for those nodes. Nil means the built-in rules.
	Canary *RulesRelease `json:"canary,omitempty"`
	// Metadata is the digest of the offline-signed TUF metadata that lists the releases.
	Metadata Digest `json:"metadata,omitempty"`
	// Withdrawn is the list of content digests that operators withdrew. Nodes must not load them.
	Withdrawn []Digest `json:"withdrawn,omitempty"`
}

// For returns the release for node n.
func (b ManagedBundle) For(n NodeID) *RulesRelease {
	if slices.Contains(b.Nodes, n) {
		return b.Canary
	}
	return b.Release
}

// Encode returns the blob whose digest is the manifest's root.
func (b ManagedBundle) Encode() []byte {
	raw, _ := json.Marshal(b) //nolint:errchkjson // strings and numbers always encode
	return raw
}
