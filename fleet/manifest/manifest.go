// Package manifest signs, verifies and orders manifests. A manifest is a signed statement of the content of one kind
// that a node group, or a single node, must run. The package also signs node assignments and incarnation statements.
//
// Manifests can travel over untrusted transports. A node accepts a manifest only if its signature is valid and its
// version (incarnation, generation) is newer than the current version.
package manifest

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
)

// Manifest specifies the content that a node or group must run. Exactly one of Node and Group is set.
type Manifest struct {
	// Node is the node that the manifest is addressed to.
	Node fleet.NodeID `json:"node,omitempty"`
	// Group is the node group that the manifest is addressed to.
	Group fleet.GroupName `json:"group,omitempty"`
	// Kind is killswitch, managed, certs, lists, ruleset or config.
	Kind fleet.ManifestKind `json:"kind"`
	// Version is the position of the manifest in the order of its kind.
	Version fleet.Version `json:"version"`
	// Root is the digest of the bundle tree to fetch.
	Root fleet.Digest `json:"root"`
}

// manifestContext is the domain separation prefix for manifest signatures.
const manifestContext = "edgefleet head v1\x00"

// maxEncoded is the maximum size of a signed payload in bytes.
const maxEncoded = 4 << 10

// Validate checks the invariants of m.
func (m Manifest) Validate() error {
	if (m.Node == "") == (m.Group == "") {
		return fleet.Invalid("manifest", "a manifest must be addressed to either a node or a group")
	}
	if m.Version.Incarnation == 0 || m.Version.Generation == 0 {
		return fleet.Invalid("version", "incarnations and generations start at 1")
	}
	if err := m.Kind.Validate(); err != nil {
		return err
	}
	return m.Root.Validate()
}

// KeyID returns the first 8 bytes of the SHA-256 of pub, hex-encoded.
func KeyID(pub ed25519.PublicKey) string {
	sum := sha256.Sum256(pub)
	return hex.EncodeToString(sum[:8])
}

// Sign encodes and signs m. The output is deterministic, so all members produce the same bytes.
func Sign(m Manifest, key ed25519.PrivateKey) (fleet.SignedManifest, error) {
	if err := m.Validate(); err != nil {
		return fleet.SignedManifest{}, fmt.Errorf("sign manifest: %w", err)
	}
	b, err := json.Marshal(m)
	if err != nil {
		return fleet.SignedManifest{}, fmt.Errorf("sign manifest: %w", err)
	}
	id, signature := signWith(key, manifestContext, b)
	return fleet.SignedManifest{Manifest: b, KeyID: id, Signature: signature}, nil
}

// signWith signs b with the given domain separation prefix and returns the key ID and signature.
func signWith(key ed25519.PrivateKey, prefix string, b []byte) (id string, signature []byte) {
	pub, _ := key.Public().(ed25519.PublicKey)
	return KeyID(pub), ed25519.Sign(key, append([]byte(prefix), b...))
}

// verifyWith returns ErrDenied unless the key with the given ID is in keys and signed b with the given prefix.
func verifyWith(keys []ed25519.PublicKey, id, prefix string, b, signature []byte) error {
	if len(b) > maxEncoded {
		return fleet.NewError(fleet.ErrTooLarge, "manifest", "the manifest has %d bytes; the limit is %d", len(b), maxEncoded)
	}
	for _, k := range keys {
		if len(k) == ed25519.PublicKeySize && KeyID(k) == id && ed25519.Verify(k, append([]byte(prefix), b...), signature) {
			return nil
		}
	}
	return fleet.NewError(fleet.ErrDenied, "manifest", "manifest is not signed by a key of this cluster (key %q)", id)
}

// Verify returns the manifest in s, or ErrDenied unless one of keys signed it. It does not check the version; see
// [Accept].
func Verify(s fleet.SignedManifest, keys []ed25519.PublicKey) (Manifest, error) {
	if err := verifyWith(keys, s.KeyID, manifestContext, s.Manifest, s.Signature); err != nil {
		return Manifest{}, err
	}
	var m Manifest
	if err := fleet.DecodeStrict(s.Manifest, &m); err != nil {
		return Manifest{}, fmt.Errorf("verify manifest: %w", err)
	}
	return m, m.Validate()
}

// Accept checks whether a node at the current version and root may apply m. It returns ErrStale if m is older or
// identical, and ErrConflict if m has the same version but a different root.
func Accept(current fleet.Version, root fleet.Digest, m Manifest) error {
	switch c := m.Version.Compare(current); {
	case c > 0:
		return nil
	case c == 0 && m.Root != root:
		return fleet.NewError(fleet.ErrConflict, "manifest", "two manifests of kind %s have generation %d: %s and %s",
			m.Kind, m.Version.Generation, root.Short(), m.Root.Short())
	default:
		return fleet.NewError(fleet.ErrStale, "manifest", "manifest %d/%d of kind %s is not newer than %d/%d",
			m.Version.Incarnation, m.Version.Generation, m.Kind, current.Incarnation, current.Generation)
	}
}

// assignmentContext is the domain separation prefix for assignment signatures.
const assignmentContext = "edgefleet assignment v1\x00"

// SignAssignment encodes a and signs it with the manifest key. The output is deterministic, so all members produce the
// same bytes.
func SignAssignment(a fleet.Assignment, key ed25519.PrivateKey) (fleet.SignedAssignment, error) {
	if err := a.Validate(); err != nil {
		return fleet.SignedAssignment{}, fmt.Errorf("sign assignment: %w", err)
	}
	b, err := json.Marshal(a)
	if err != nil {
		return fleet.SignedAssignment{}, fmt.Errorf("sign assignment: %w", err)
	}
	id, signature := signWith(key, assignmentContext, b)
	return fleet.SignedAssignment{Assignment: b, KeyID: id, Signature: signature}, nil
}

// VerifyAssignment returns the assignment in s. It returns ErrDenied unless s is signed by one of keys and addressed to
// node. The caller must check that the version is newer than the last accepted version.
func VerifyAssignment(s fleet.SignedAssignment, node fleet.NodeID, keys []ed25519.PublicKey) (fleet.Assignment, error) {
	var a fleet.Assignment
	if err := verifyWith(keys, s.KeyID, assignmentContext, s.Assignment, s.Signature); err != nil {
		return a, err
	}
	if err := fleet.DecodeStrict(s.Assignment, &a); err != nil {
		return a, fmt.Errorf("verify assignment: %w", err)
	}
	if a.Node != node {
		return a, fleet.NewError(fleet.ErrDenied, "node", "the assignment is for node %.64s, but this node is %s",
			a.Node, node)
	}
	return a, a.Validate()
}
