package manifest

import (
	"crypto/ed25519"
	"encoding/json"
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
)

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
		return a, fleet.NewError(fleet.ErrDenied, "node", "the assignment is for node %.64s, but this node is %s", a.Node, node)
	}
	return a, a.Validate()
}
