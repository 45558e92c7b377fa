package fleet

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"time"
)

// Actor identifies the caller that requested a mutation.
type Actor struct {
	// Name is the ID of the caller's token, or "leader/<loop>" for the control plane.
	Name string `json:"name"`
	// Party is the caller's side of the shared-responsibility table: vendor or client.
	Party Party `json:"party"`
	// Source is the caller's remote address. It is empty for the control plane.
	Source string `json:"source,omitempty"`
	// User is the user who owns the token.
	User UserID `json:"user,omitempty"`
	// ApprovedBy is the approving user if the operation needed two-person approval.
	ApprovedBy UserID `json:"approved_by,omitempty"`
}

// AuditEntry records a mutation with its actor, its reason and the object before and after. Before and After never
// contain secrets.
type AuditEntry struct {
	// Seq is the sequence number of the entry. Numbers start at 1 and have no gaps.
	Seq uint64 `json:"seq"`
	// Time is the time of the mutation.
	Time time.Time `json:"time"`
	Actor
	// RequestID is the ID of the API request that caused the mutation.
	RequestID string `json:"request_id,omitempty"`
	// Reason is the caller's justification.
	Reason string `json:"reason,omitempty"`
	// Operation is the name of the command, such as host_put.
	Operation string `json:"operation"`
	// Object is the changed object, such as host/api.example.com.
	Object string `json:"object"`
	// Tenant is the tenant that owns the object. A tenant can read its own entries.
	Tenant TenantID `json:"tenant,omitempty"`
	// Before is the object before the mutation.
	Before json.RawMessage `json:"before,omitempty"`
	// After is the object after the mutation.
	After json.RawMessage `json:"after,omitempty"`
	// Prev is the hash of the previous entry, or 64 zeros for the first entry.
	Prev string `json:"prev"`
	// Hash is the hex-encoded SHA-256 of this entry's JSON encoding with an empty hash.
	Hash string `json:"hash"`
}

// AuditGenesis is the Prev value of the first entry.
const AuditGenesis = "0000000000000000000000000000000000000000000000000000000000000000"

// Chain returns e linked to the hash prev, with Hash set.
func (e AuditEntry) Chain(prev string) (AuditEntry, error) {
	e.Prev, e.Hash = prev, ""
	b, err := json.Marshal(e)
	if err != nil {
		return e, err
	}
	sum := sha256.Sum256(b)
	e.Hash = hex.EncodeToString(sum[:])
	return e, nil
}

// VerifyAudit verifies the hash chain of consecutive entries. The error identifies the first entry that was changed,
// removed or added.
func VerifyAudit(entries []AuditEntry) error {
	for i, e := range entries {
		if (e.Seq == 1) != (e.Prev == AuditGenesis) {
			return NewError(ErrCorrupt, "audit",
				"audit entry %d is inconsistent with the start of the chain: entries were removed or added", e.Seq)
		}
		if i > 0 && (e.Seq != entries[i-1].Seq+1 || e.Prev != entries[i-1].Hash) {
			return NewError(ErrCorrupt, "audit",
				"audit entry %d does not follow entry %d: entries were removed, added or reordered", e.Seq, entries[i-1].Seq)
		}
		want, err := e.Chain(e.Prev)
		if err != nil {
			return err
		}
		if want.Hash != e.Hash {
			return NewError(ErrCorrupt, "audit", "audit entry %d was changed after it was written", e.Seq)
		}
	}
	return nil
}

// AuditCheckpoint is a signed commitment to a range of the audit log. Rewriting a covered entry without detection
// requires the audit key.
type AuditCheckpoint struct {
	// Cluster is the ID of the cluster that wrote the entries.
	Cluster ClusterID `json:"cluster"`
	// From is the sequence number of the first covered entry.
	From uint64 `json:"from"`
	// Seq is the sequence number of the last covered entry.
	Seq uint64 `json:"seq"`
	// Hash is the chain hash of the last covered entry.
	Hash string `json:"hash"`
	// Root is the root of the Merkle tree whose leaves are the covered entries.
	Root string `json:"root"`
	// Time is when the checkpoint was created.
	Time time.Time `json:"time"`
	// Signature is the audit key's Ed25519 signature over all other fields.
	Signature []byte `json:"signature"`
}

// checkpointContext is the domain separation prefix for checkpoint signatures.
const checkpointContext = "edgefleet audit checkpoint 1\n"

func (c AuditCheckpoint) signedBytes() ([]byte, error) {
	c.Signature = nil
	b, err := json.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("encode audit checkpoint %d: %w", c.Seq, err)
	}
	return append([]byte(checkpointContext), b...), nil
}

// AuditSigner signs a message with the cluster's audit key.
type AuditSigner func(message []byte) (signature []byte, err error)

// Sign returns c with its signature.
func (c AuditCheckpoint) Sign(sign AuditSigner) (AuditCheckpoint, error) {
	b, err := c.signedBytes()
	if err != nil {
		return c, err
	}
	c.Signature, err = sign(b)
	return c, err
}

// Verify returns ErrCorrupt unless key signed c.
func (c AuditCheckpoint) Verify(key ed25519.PublicKey) error {
	b, err := c.signedBytes()
	if err != nil {
		return err
	}
	if len(key) != ed25519.PublicKeySize || !ed25519.Verify(key, b, c.Signature) {
		return NewError(ErrCorrupt, "checkpoint",
			"the audit checkpoint at entry %d is not signed by this cluster's audit key: it was forged or changed", c.Seq)
	}
	return nil
}

// AuditSegment describes an archived range of the audit log. The entries are in an immutable file on the members'
// disks, named by its digest. Once a majority of members stores the file, only this record stays in the replicated
// state.
type AuditSegment struct {
	// From is the sequence number of the first entry.
	From uint64 `json:"from"`
	// To is the sequence number of the last entry.
	To uint64 `json:"to"`
	// Prev is the hash of the entry that precedes the segment.
	Prev string `json:"prev"`
	// Hash is the hash of the last entry.
	Hash string `json:"hash"`
	// Bytes is the size of the entries as encoded in the file.
	Bytes int64 `json:"bytes"`
	// Digest is the digest of the entries as encoded in the file.
	Digest Digest `json:"digest"`
	// Checkpoint is the signed checkpoint that covers exactly these entries.
	Checkpoint AuditCheckpoint `json:"checkpoint"`
	// Dropped reports whether the entries were removed from the replicated state and exist only in the file.
	Dropped bool `json:"dropped,omitempty"`
}

// MaxAuditSegment is the maximum number of entries in a segment. It keeps the removal of a segment from stalling the
// state machine.
const MaxAuditSegment = 1000

// Validate checks that s is self-consistent. The state machine checks that it continues the chain.
func (s AuditSegment) Validate() error {
	c := s.Checkpoint
	switch {
	case s.From == 0 || s.To < s.From || s.To-s.From >= MaxAuditSegment:
		return Invalid("to", "an audit segment must have 1 to %d entries, got the range %d to %d",
			MaxAuditSegment, s.From, s.To)
	case c.From != s.From || c.Seq != s.To || c.Hash != s.Hash:
		return Invalid("checkpoint",
			"the checkpoint covers audit entries %d to %d with hash %s, but the segment covers %d to %d with hash %s",
			c.From, c.Seq, c.Hash, s.From, s.To, s.Hash)
	case s.Bytes <= 0:
		return Invalid("bytes", "an audit segment must not be empty")
	}
	return s.Digest.Validate()
}
