package fleet

import (
	"crypto/sha256"
	"fmt"
	"time"
)

// MaxNodeAbsence is how long after its certificate expired a node can still renew it with its key. After that, the risk
// that the disk has changed hands is too high.
const MaxNodeAbsence = 90 * 24 * time.Hour

// NodeRenewal is the state of a node's key rotation. Each renewal is signed with the previous key and introduces a new
// key. If two machines share an identity, only the first can renew and the second is detected.
type NodeRenewal struct {
	// Generation is the number of keys that the node has had since enrollment.
	Generation uint64 `json:"generation,omitempty"`
}

// NodeLock records why a node is locked. Its identity is rejected until an operator unlocks or revokes it.
type NodeLock struct {
	// At is when the node was locked.
	At time.Time `json:"at"`
	// Reason is the evidence that led to the lock.
	Reason string `json:"reason"`
}

// CheckAccess returns ErrDenied if the node is revoked or locked.
func (n Node) CheckAccess() error {
	switch {
	case !n.Identity.RevokedAt.IsZero():
		return NewError(ErrDenied, "node", "node %s was revoked at %s and its ID cannot be reused: enroll the machine as a new node with a "+
			"token from `fleetctl node join-token`", n.ID, n.Identity.RevokedAt.UTC().Format(time.RFC3339))
	case n.Lock != nil:
		return NewError(ErrDenied, "node", "node %s is locked since %s: %s; it keeps serving its last configuration. Stop the other machine and "+
			"run `fleetctl node unlock %[1]s`, or run `fleetctl node revoke %[1]s` and enroll again",
			n.ID, n.Lock.At.UTC().Format(time.RFC3339), n.Lock.Reason)
	}
	return nil
}

// RenewRequest requests a node certificate for a new key. It is signed with the key of the previous certificate, so it
// also works after that certificate has expired.
type RenewRequest struct {
	// Node is the ID of the requesting node.
	Node NodeID `json:"node" maxLength:"63"`
	// CSR is the PEM-encoded certificate signing request. Only its public key is used.
	CSR string `json:"csr" maxLength:"16384"`
	// Certificate is the node's previous certificate, PEM-encoded.
	Certificate string `json:"certificate" maxLength:"16384"`
	// Sent is the time on the node's clock. The request is rejected if the skew exceeds 60 seconds.
	Sent time.Time `json:"sent"`
	// Signature is the previous key's signature over the renewal statement.
	Signature []byte `json:"signature" maxLength:"1024"`
}

// Statement returns the message to sign. It binds the cluster, node, time and CSR.
func (r RenewRequest) Statement(c ClusterID) []byte {
	return fmt.Appendf(nil, "edgefleet node renewal\n%s\n%s\n%s\n%x\n", c, r.Node, r.Sent.UTC().Format(time.RFC3339Nano), sha256.Sum256([]byte(r.CSR)))
}
