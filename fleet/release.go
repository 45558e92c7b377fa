package fleet

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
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

// ReleaseKinds lists the kinds of release.
var ReleaseKinds = []ReleaseKind{ReleaseNode, ReleaseRuleset, ReleaseConfig, ReleaseKillSwitch, ReleaseOSPatch}

// ManifestKind returns the kind of manifest that distributes releases of kind k, or "" if assignments distribute them.
func (k ReleaseKind) ManifestKind() ManifestKind {
	return releaseManifestKinds[k]
}

var releaseManifestKinds = map[ReleaseKind]ManifestKind{ReleaseRuleset: ManifestManaged, ReleaseKillSwitch: ManifestKillSwitch}

// Release is an immutable, content-addressed version of an artifact that is rolled out to nodes.
type Release struct {
	// Kind is the kind of content, such as ruleset.
	Kind ReleaseKind `json:"kind"`
	// Version is a semantic version in the form MAJOR.MINOR.PATCH, without pre-release or build parts.
	Version string `json:"version"`
	// Digest is the SHA-256 digest of the content.
	Digest Digest `json:"digest"`
	// Size is the size of the content in bytes.
	Size int64 `json:"size"`
	// UpgradesFrom is the list of versions that can upgrade to this release. Empty means that only new nodes accept it.
	UpgradesFrom []string `json:"upgrades_from,omitempty"`
}

// SignedRelease is a release statement with its signatures. Package release signs and verifies it.
type SignedRelease struct {
	// Statement is the exact JSON encoding of the Release that was signed.
	Statement []byte `json:"statement"`
	// Signatures is the list of signatures, each from a different key.
	Signatures []ReleaseSignature `json:"signatures,omitempty"`
}

// ReleaseSignature is a signature of a release statement.
type ReleaseSignature struct {
	// KeyID is the first 8 bytes of the SHA-256 of the public key, hex-encoded.
	KeyID string `json:"key_id"`
	// Signature is the Ed25519 signature.
	Signature []byte `json:"signature"`
}

// CompareVersions compares two valid release versions. The result is negative if a is older than b.
func CompareVersions(a, b string) int {
	number := func(s string) uint64 {
		n, _ := strconv.ParseUint(s, 10, 64) // cannot fail for a valid version
		return n
	}
	return slices.CompareFunc(strings.Split(a, "."), strings.Split(b, "."), func(x, y string) int { return cmp.Compare(number(x), number(y)) })
}

// Validate checks the invariants of r.
func (r Release) Validate() error {
	if !slices.Contains(ReleaseKinds, r.Kind) {
		return Invalid("kind", "invalid release kind %q: use one of %v", string(r.Kind), ReleaseKinds)
	}
	for _, v := range append([]string{r.Version}, r.UpgradesFrom...) {
		if !validVersion(v) {
			return Invalid("version", "%q is not a version: use MAJOR.MINOR.PATCH, such as 1.4.2", v)
		}
	}
	if slices.Contains(r.UpgradesFrom, r.Version) {
		return Invalid("edges", "release %s cannot upgrade from itself", r.Version)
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
