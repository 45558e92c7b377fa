package fleet

import "time"

// SignedIncarnation is a statement, signed with the recovery key, that starts a new incarnation of a cluster. Nodes
// require it before they accept manifests of a higher incarnation, so the manifest key alone cannot start one. Package
// manifest signs and verifies it.
type SignedIncarnation struct {
	// Statement is the exact JSON that was signed.
	Statement []byte `json:"statement"`
	// Signature is the recovery key's Ed25519 signature.
	Signature []byte `json:"signature"`
}

// IncarnationCause is the reason for a new incarnation.
type IncarnationCause string

// Incarnation causes.
const (
	// IncarnationByRestore means that the state was restored from a snapshot.
	IncarnationByRestore IncarnationCause = "restore"
	// IncarnationByRecovery means that a single member was recovered after quorum loss.
	IncarnationByRecovery IncarnationCause = "recover"
	// IncarnationByOperator means that an operator requested it, for example after the manifest key was compromised.
	IncarnationByOperator IncarnationCause = "operator"
)

// IncarnationRecord describes an incarnation after the first.
type IncarnationRecord struct {
	// Number is the incarnation number.
	Number uint64 `json:"number"`
	// Cause is restore, recover or operator.
	Cause IncarnationCause `json:"cause"`
	// From is the previous incarnation known to the cluster.
	From uint64 `json:"from"`
	// Snapshot is the restored snapshot, if any.
	Snapshot *SnapshotOrigin `json:"snapshot,omitempty"`
	// Statement is the signed statement for nodes. Without it, they keep their last-known-good state.
	Statement *SignedIncarnation `json:"statement,omitempty"`
	Meta
}

// SnapshotOrigin identifies the snapshot from which the state was restored.
type SnapshotOrigin struct {
	// Incarnation is the incarnation in which the snapshot was taken.
	Incarnation uint64 `json:"incarnation"`
	// Index is the last Raft log index that the snapshot includes.
	Index uint64 `json:"index"`
	// Time is when the snapshot was taken.
	Time time.Time `json:"time"`
	// StateHash is the hash of the state in the snapshot.
	StateHash string `json:"state_hash"`
}
