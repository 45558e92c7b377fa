package fleet

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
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
			return NewError(ErrCorrupt, "audit", "audit entry %d is inconsistent with the start of the chain: entries were removed or added", e.Seq)
		}
		if i > 0 && (e.Seq != entries[i-1].Seq+1 || e.Prev != entries[i-1].Hash) {
			return NewError(ErrCorrupt, "audit", "audit entry %d does not follow entry %d: entries were removed, added or reordered", e.Seq, entries[i-1].Seq)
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
