package fleet

import "time"

// EpochLifetime is the maximum time for which a group key is used.
const EpochLifetime = 24 * time.Hour

// EpochCause is the reason for a group key rotation.
type EpochCause string

// Epoch causes.
const (
	// EpochFirst means that the group was created.
	EpochFirst EpochCause = "first"
	// EpochDaily means that the previous epoch reached EpochLifetime.
	EpochDaily EpochCause = "daily"
	// EpochEvicted means that a node with the previous key was revoked.
	EpochEvicted EpochCause = "evicted"
	// EpochRekey means that an operator requested the rotation.
	EpochRekey EpochCause = "rekey"
)

// GroupEpoch identifies the current key of a node group. The key is never stored. It is derived from the cluster's
// encrypted group master key, the group name and the epoch.
type GroupEpoch struct {
	// Group is the node group.
	Group GroupName `json:"group"`
	// Number is the epoch number, starting at 1.
	Number uint64 `json:"number"`
	// Since is when the epoch began.
	Since time.Time `json:"since"`
	// Cause is the reason for the new epoch: first, daily, evicted or rekey.
	Cause EpochCause `json:"cause"`
	// Node is the node whose revocation ended the previous epoch.
	Node NodeID `json:"node,omitempty"`
	// RekeyedAt is when an operator last requested new private keys for all certificates of the group's tenants.
	RekeyedAt time.Time `json:"rekeyed_at,omitzero"`
	// RekeyedBefore is the revision of that request. Certificates with a lower revision are renewed immediately.
	RekeyedBefore uint64 `json:"rekeyed_before,omitempty"`
	Meta
}

// incarnationBits is the bit offset of the incarnation in a key epoch.
const incarnationBits = 32

// Key returns the epoch value used in key derivation and envelopes. It includes the incarnation because a restore
// rewinds Number, and a node that was revoked after the backup may know the keys for those numbers.
func (e GroupEpoch) Key(incarnation uint64) uint64 {
	return (max(incarnation, 1)-1)<<incarnationBits + e.Number
}

// NeedsRekey reports whether c must be renewed because its private key may be compromised.
func (e GroupEpoch) NeedsRekey(c Certificate) bool { return c.Revision < e.RekeyedBefore }

// OriginNeedsRekey is like NeedsRekey for an origin client certificate, which its owner must replace.
func (e GroupEpoch) OriginNeedsRekey(c OriginCert) bool { return c.Revision < e.RekeyedBefore }
