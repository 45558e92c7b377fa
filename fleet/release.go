package fleet

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"
)

// Digest is the content address of a blob: "sha256:" and 64 hex digits.
type Digest string

const digestPrefix = "sha256:"

// DigestOf is the digest of b.
func DigestOf(b []byte) Digest {
	sum := sha256.Sum256(b)
	return Digest(digestPrefix + hex.EncodeToString(sum[:]))
}

// Validate checks the shape of d.
func (d Digest) Validate() error {
	h, ok := strings.CutPrefix(string(d), digestPrefix)
	if b, err := hex.DecodeString(h); !ok || err != nil || len(b) != sha256.Size || strings.ToLower(h) != h {
		return Invalid("digest", "%q is not a digest of the form sha256:<64 hex digits>", string(d))
	}
	return nil
}

// Hex is d without its prefix; it is the file name of the blob.
func (d Digest) Hex() string { return strings.TrimPrefix(string(d), digestPrefix) }

// Short is enough of d for people.
func (d Digest) Short() string {
	h := d.Hex()
	return h[:min(12, len(h))]
}

// ManifestKind is what a head is about.
type ManifestKind string

// The kinds of heads that nodes follow. Programs and patch plans come by assignments.
const (
	// ManifestKillSwitch: which kill switches are on.
	ManifestKillSwitch ManifestKind = "killswitch"
	// ManifestManaged: which release of the managed rules runs.
	ManifestManaged ManifestKind = "managed"
	// ManifestConfig: hosts, origins and modes.
	ManifestConfig ManifestKind = "config"
	// ManifestRuleset: the tenants' rules and masks.
	ManifestRuleset ManifestKind = "ruleset"
	// ManifestCerts: certificates with sealed keys, and pending challenge answers.
	ManifestCerts ManifestKind = "certs"
	// ManifestLists: the tenants' IP lists.
	ManifestLists ManifestKind = "lists"
)

// ManifestKinds lists the kinds in the order in which a node applies them: a host never appears before its certificate.
var ManifestKinds = []ManifestKind{ManifestKillSwitch, ManifestManaged, ManifestCerts, ManifestLists, ManifestRuleset, ManifestConfig}

// TenantKinds are those whose heads name bundles of tenants.
var TenantKinds = []ManifestKind{ManifestCerts, ManifestLists, ManifestRuleset, ManifestConfig}

// Validate reports whether k is one of HeadKinds.
func (k ManifestKind) Validate() error {
	if !slices.Contains(ManifestKinds, k) {
		return Invalid("kind", "%q is not a kind of head", string(k))
	}
	return nil
}

// Version orders heads: first by the life of the cluster, then within it.
type Version struct {
	// Incarnation is one life of the cluster between restores, from 1.
	Incarnation uint64 `json:"incarnation"`
	// Generation counts the heads of one group and kind within an incarnation, from 1.
	Generation uint64 `json:"generation"`
}

// Compare is negative when v is older than w, zero when equal, positive when newer.
func (v Version) Compare(w Version) int {
	switch {
	case v == w:
		return 0
	case v.Incarnation < w.Incarnation, v.Incarnation == w.Incarnation && v.Generation < w.Generation:
		return -1
	}
	return 1
}

// GroupManifest is the desired head of one kind for all nodes of a group, as the leader committed it.
type GroupManifest struct {
	Group   GroupName    `json:"group"`
	Kind    ManifestKind `json:"kind"`
	Version Version      `json:"version"`
	// Root is the digest of the bundle tree.
	Root Digest `json:"root"`
	// Canary, if set, is what one node runs in its place.
	Canary *CanaryManifest `json:"canary,omitempty"`
	Meta
}

// CanaryManifest is the head of the one node that runs changes before the others. Its generation is after that of the group,
// whose next one is after both.
type CanaryManifest struct {
	Node    NodeID  `json:"node"`
	Version Version `json:"version"`
	Root    Digest  `json:"root"`
}

// Next is the version after h, and after that of its canary.
func (h GroupManifest) Next() Version {
	v := h.Version
	if h.Canary != nil && h.Canary.Version.Compare(v) > 0 {
		v = h.Canary.Version
	}
	v.Generation++
	return v
}

// For is the version and root that a node is to run.
func (h GroupManifest) For(n NodeID) (Version, Digest) {
	if h.Canary != nil && h.Canary.Node == n {
		return h.Canary.Version, h.Canary.Root
	}
	return h.Version, h.Root
}

// ReleaseKind is what a release changes.
type ReleaseKind string

// The kinds of release.
const (
	// ReleaseNode: the programs of an edge node.
	ReleaseNode ReleaseKind = "node"
	// ReleaseRuleset: the managed rules.
	ReleaseRuleset ReleaseKind = "ruleset"
	// ReleaseConfig: a tenant's hosts and rules; see TenantRollout.
	ReleaseConfig ReleaseKind = "config"
	// ReleaseKillSwitch: something is turned off everywhere.
	ReleaseKillSwitch ReleaseKind = "killswitch"
	// ReleaseOSPatch: packages and reboots of node hosts.
	ReleaseOSPatch ReleaseKind = "os_patch"
)

// ReleaseKinds lists the kinds of release.
var ReleaseKinds = []ReleaseKind{ReleaseNode, ReleaseRuleset, ReleaseConfig, ReleaseKillSwitch, ReleaseOSPatch}

// ManifestKind is the kind of head that says which nodes run a release of kind k; empty if their supervisors get assignments.
func (k ReleaseKind) ManifestKind() ManifestKind {
	return releaseManifestKinds[k]
}

var releaseManifestKinds = map[ReleaseKind]ManifestKind{ReleaseRuleset: ManifestManaged, ReleaseKillSwitch: ManifestKillSwitch}

// Release is an immutable, content-addressed version of something that reaches nodes in stages.
type Release struct {
	Kind ReleaseKind `json:"kind"`
	// Version is MAJOR.MINOR.PATCH (semver.org, without pre-release and build parts).
	Version string `json:"version"`
	// Digest is of the content, Size its length in bytes.
	Digest Digest `json:"digest"`
	Size   int64  `json:"size"`
	// UpgradesFrom are the versions that it may follow; none means that only a new node takes it.
	UpgradesFrom []string `json:"edges,omitempty"`
}

// SignedRelease is the statement of a release and who signed it; package release makes and checks it.
type SignedRelease struct {
	// Statement is the exact JSON that was signed: a Release.
	Statement []byte `json:"statement"`
	// Signatures are of different keys.
	Signatures []ReleaseSignature `json:"signatures,omitempty"`
}

// ReleaseSignature is one signature under a release.
type ReleaseSignature struct {
	// KeyID is the first 8 bytes of the SHA-256 of the public key, hex.
	KeyID     string `json:"key_id"`
	Signature []byte `json:"signature"`
}

// CompareVersions orders versions of releases: negative when a is older than b.
func CompareVersions(a, b string) int {
	number := func(s string) uint64 {
		n, _ := strconv.ParseUint(s, 10, 64) // of a valid version
		return n
	}
	return slices.CompareFunc(strings.Split(a, "."), strings.Split(b, "."), func(x, y string) int { return cmp.Compare(number(x), number(y)) })
}

// Validate checks the invariants of r.
func (r Release) Validate() error {
	if !slices.Contains(ReleaseKinds, r.Kind) {
		return Invalid("kind", "%q is not a kind of release: use one of %v", string(r.Kind), ReleaseKinds)
	}
	for _, v := range append([]string{r.Version}, r.UpgradesFrom...) {
		if !validVersion(v) {
			return Invalid("version", "%q is not a version: use MAJOR.MINOR.PATCH, such as 1.4.2", v)
		}
	}
	if slices.Contains(r.UpgradesFrom, r.Version) {
		return Invalid("edges", "release %s cannot follow itself", r.Version)
	}
	if r.Size <= 0 {
		return Invalid("size", "release %s has %d bytes", r.Version, r.Size)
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
