// Package audit encodes and verifies archived audit log segments, Merkle inclusion proofs, and exports for offline
// verification.
//
// It does not access disks, the network or private keys, so auditors run the same code as members. Edited, removed,
// inserted, reordered, truncated or forged data results in fleet.ErrCorrupt with the location of the first problem.
package audit

import (
	"crypto/sha256"
	"encoding/hex"
	"math/bits"

	"github.com/edgefleet/edgefleet/fleet"
)

// Leaves and inner nodes use different hash prefixes to prevent second-preimage attacks (RFC 6962, section 2.1).
const (
	leafPrefix  = 0
	innerPrefix = 1
)

type node = [sha256.Size]byte

func leaf(hash string) node { return sha256.Sum256(append([]byte{leafPrefix}, hash...)) }

func inner(left, right node) node {
	b := make([]byte, 0, 1+2*sha256.Size)
	b = append(b, innerPrefix)
	b = append(b, left[:]...)
	return sha256.Sum256(append(b, right[:]...))
}

// split returns the size of the left subtree for n > 1 leaves: the largest power of two below n.
func split(n int) int { return 1 << (bits.Len(uint(n-1)) - 1) }

// Root returns the hex-encoded root of the Merkle tree over hashes.
func Root(hashes []string) string {
	if len(hashes) == 0 {
		return ""
	}
	r := root(hashes)
	return hex.EncodeToString(r[:])
}

func root(hashes []string) node {
	if len(hashes) == 1 {
		return leaf(hashes[0])
	}
	k := split(len(hashes))
	return inner(root(hashes[:k]), root(hashes[k:]))
}

// Prove returns the inclusion proof for hashes[i]: the sibling hashes from the leaf up to the root.
func Prove(hashes []string, i int) []string {
	if len(hashes) <= 1 {
		return nil
	}
	k := split(len(hashes))
	if i < k {
		return append(Prove(hashes[:k], i), Root(hashes[k:]))
	}
	return append(Prove(hashes[k:], i-k), Root(hashes[:k]))
}

// CheckProof verifies that hash is leaf i of the tree with n leaves and the root want.
func CheckProof(hash string, i, n int, proof []string, want string) error {
	got, err := rootFromProof(hash, i, n, proof)
	if err == nil && hex.EncodeToString(got[:]) != want {
		err = fleet.NewError(fleet.ErrCorrupt, "proof", "the proof does not lead to the signed root")
	}
	return err
}

func rootFromProof(hash string, i, n int, proof []string) (node, error) {
	if i < 0 || i >= n || n == 1 && len(proof) != 0 || n > 1 && len(proof) == 0 {
		return node{}, fleet.NewError(fleet.ErrCorrupt, "proof", "the proof has the wrong length for entry %d of %d", i+1, n)
	}
	if n == 1 {
		return leaf(hash), nil
	}
	var sibling node
	last := len(proof) - 1
	if b, err := hex.DecodeString(proof[last]); err != nil || copy(sibling[:], b) != sha256.Size || len(b) != sha256.Size {
		return node{}, fleet.NewError(fleet.ErrCorrupt, "proof", "the proof contains an invalid hash")
	}
	k := split(n)
	if i < k {
		subtree, err := rootFromProof(hash, i, k, proof[:last])
		return inner(subtree, sibling), err
	}
	subtree, err := rootFromProof(hash, i-k, n-k, proof[:last])
	return inner(sibling, subtree), err
}
