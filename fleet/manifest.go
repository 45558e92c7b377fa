package fleet

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
)

// Digest is the content address of a blob: "sha256:" and 64 hex digits.
type Digest string

const digestPrefix = "sha256:"

// DigestOf returns the digest of b.
func DigestOf(b []byte) Digest {
	sum := sha256.Sum256(b)
	return Digest(digestPrefix + hex.EncodeToString(sum[:]))
}

// Validate checks the syntax of d.
func (d Digest) Validate() error {
	h, ok := strings.CutPrefix(string(d), digestPrefix)
	if b, err := hex.DecodeString(h); !ok || err != nil || len(b) != sha256.Size || strings.ToLower(h) != h {
		return Invalid("digest", "%q is not a digest of the form sha256:<64 hex digits>", string(d))
	}
	return nil
}

// Hex returns d without its prefix. It is the file name of the blob.
func (d Digest) Hex() string { return strings.TrimPrefix(string(d), digestPrefix) }

// Short returns the first 12 hex digits of d for display.
func (d Digest) Short() string {
	h := d.Hex()
	return h[:min(12, len(h))]
}

// ManifestKind is the kind of content that a manifest refers to.
type ManifestKind string

// Manifest kinds. Binary releases and patch plans use assignments instead.
const (
	// ManifestKillSwitch covers the active kill switches.
	ManifestKillSwitch ManifestKind = "killswitch"
	// ManifestManaged covers the managed rules release.
	ManifestManaged ManifestKind = "managed"
	// ManifestConfig covers hosts, origins and modes.
	ManifestConfig ManifestKind = "config"
	// ManifestRuleset covers tenant rules, including masking rules.
	ManifestRuleset ManifestKind = "ruleset"
	// ManifestCerts covers certificates with their encrypted keys, and pending challenges.
	ManifestCerts ManifestKind = "certs"
	// ManifestLists covers tenant IP lists.
	ManifestLists ManifestKind = "lists"
)

// ManifestKinds lists the kinds in the order in which nodes apply them, so a host never appears before its certificate.
var ManifestKinds = []ManifestKind{
	ManifestKillSwitch, ManifestManaged, ManifestCerts, ManifestLists, ManifestRuleset, ManifestConfig,
}

// TenantKinds lists the manifest kinds that refer to tenant bundles.
var TenantKinds = []ManifestKind{ManifestCerts, ManifestLists, ManifestRuleset, ManifestConfig}

// Validate returns an error unless k is in ManifestKinds.
func (k ManifestKind) Validate() error {
	if !slices.Contains(ManifestKinds, k) {
		return Invalid("kind", "invalid manifest kind %q", string(k))
	}
	return nil
}

// Version orders manifests by incarnation, then by generation.
type Version struct {
	// Incarnation is a counter that starts at 1 and increases with each restore or recovery of the cluster.
	Incarnation uint64 `json:"incarnation"`
	// Generation is the sequence number within an incarnation for one group and kind, starting at 1.
	Generation uint64 `json:"generation"`
}

// Compare returns -1 if v is older than w, 0 if they are equal, and +1 if v is newer.
func (v Version) Compare(w Version) int {
	switch {
	case v == w:
		return 0
	case v.Incarnation < w.Incarnation, v.Incarnation == w.Incarnation && v.Generation < w.Generation:
		return -1
	}
	return 1
}

// GroupManifest is the committed manifest of one kind for a node group.
type GroupManifest struct {
	// Group is the node group.
	Group GroupName `json:"group"`
	// Kind is killswitch, managed, certs, lists, ruleset or config.
	Kind ManifestKind `json:"kind"`
	// Version is the version of the manifest.
	Version Version `json:"version"`
	// Root is the digest of the bundle tree.
	Root Digest `json:"root"`
	// Canary is the manifest that the canary node runs instead, if any.
	Canary *CanaryManifest `json:"canary,omitempty"`
	Meta
}

// CanaryManifest is the manifest for the node that receives changes first. Its generation is higher than that of the
// group's current manifest and lower than that of the group's next manifest.
type CanaryManifest struct {
	// Node is the canary node.
	Node NodeID `json:"node"`
	// Version is the version of the manifest.
	Version Version `json:"version"`
	// Root is the digest of the bundle tree.
	Root Digest `json:"root"`
}

// Next returns the first version that is newer than both h and its canary.
func (h GroupManifest) Next() Version {
	v := h.Version
	if h.Canary != nil && h.Canary.Version.Compare(v) > 0 {
		v = h.Canary.Version
	}
	v.Generation++
	return v
}

// For returns the version and root for node n.
func (h GroupManifest) For(n NodeID) (Version, Digest) {
	if h.Canary != nil && h.Canary.Node == n {
		return h.Canary.Version, h.Canary.Root
	}
	return h.Version, h.Root
}
