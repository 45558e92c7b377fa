package command

import (
	"github.com/edgefleet/edgefleet/fleet"
)

// LeaderTransfer records a leadership transfer in the audit log and has no other effect. If To is empty, Raft chooses
// the new leader.
type LeaderTransfer struct {
	From fleet.MemberID `json:"from"`
	To   fleet.MemberID `json:"to,omitempty"`
}

// Type implements Body.
func (LeaderTransfer) Type() Type { return TypeLeaderTransfer }

// MemberRetire permanently removes a member. Its certificates are rejected afterward.
type MemberRetire struct {
	ID fleet.MemberID `json:"id"`
}

// Type implements Body.
func (MemberRetire) Type() Type { return TypeMemberRetire }

type (
	// SnapshotStage uploads one part of a snapshot ahead of ClusterRestore, because a snapshot can exceed the size of a
	// log entry. Part 0 first deletes all staged parts. A part with empty Data is not stored. The command is not
	// audited because staged parts have no effect.
	SnapshotStage struct {
		Restore string `json:"restore"`
		Seq     uint64 `json:"seq"`
		Data    []byte `json:"data,omitempty"`
	}
	// ClusterRestore atomically replaces the desired state with the staged snapshot and starts a new incarnation. The
	// result is a fleet.IncarnationRecord.
	ClusterRestore struct {
		Restore string `json:"restore"`
		Parts   uint64 `json:"parts"`
		// SHA256 is the digest of the snapshot's envelope.
		SHA256    string                  `json:"sha256"`
		Statement fleet.SignedIncarnation `json:"statement"`
	}
	// IncarnationStart starts a new incarnation. The result is a fleet.IncarnationRecord.
	IncarnationStart struct {
		Number uint64                 `json:"number"`
		Cause  fleet.IncarnationCause `json:"cause"`
		// Statement is the signed statement that is sent to nodes. Without it, nodes keep their current state.
		Statement fleet.SignedIncarnation `json:"statement,omitzero"`
		// Snapshot identifies the snapshot from which the state was restored, if any.
		Snapshot fleet.SnapshotOrigin `json:"snapshot,omitzero"`
		// Members, if not empty, replaces all members.
		Members []fleet.Member `json:"members,omitempty"`
		// Token is a new operator token. It is ignored if its ID is empty.
		Token fleet.TokenRecord `json:"token,omitzero"`
	}
	// DrillPut creates or updates a drill. The result is a fleet.Drill.
	DrillPut struct {
		Put
		Drill fleet.Drill `json:"drill"`
	}
)

// Type implements Body.
func (SnapshotStage) Type() Type { return TypeSnapshotStage }

// Type implements Body.
func (ClusterRestore) Type() Type { return TypeClusterRestore }

// Type implements Body.
func (IncarnationStart) Type() Type { return TypeIncarnationStart }

// Type implements Body.
func (DrillPut) Type() Type { return TypeDrillPut }

// Commands that archive the audit log and delete expired join tokens. The archiving commands are not audited: they do
// not change the content of the log, and each new entry would need archiving in turn.
type (
	// AuditArchive groups the oldest unarchived entries into a segment, which every member then writes to disk.
	AuditArchive struct {
		Segment fleet.AuditSegment `json:"segment"`
	}
	// AuditDrop deletes a segment's entries from the state. The segment must be the oldest whose entries are still
	// there. The command is proposed once a majority of the voters has stored the segment file.
	AuditDrop struct {
		From uint64 `json:"from"`
	}
	// AuditCheckpoint stores a signed checkpoint of the unarchived entries.
	AuditCheckpoint struct {
		Checkpoint fleet.AuditCheckpoint `json:"checkpoint"`
	}
	// JoinTokensReap deletes expired join tokens and writes an audit entry for each.
	JoinTokensReap struct {
		IDs []fleet.TokenID `json:"ids"`
	}
)

// Type implements Body.
func (AuditArchive) Type() Type { return TypeAuditArchive }

// Type implements Body.
func (AuditDrop) Type() Type { return TypeAuditDrop }

// Type implements Body.
func (AuditCheckpoint) Type() Type { return TypeAuditCheckpoint }

// Type implements Body.
func (JoinTokensReap) Type() Type { return TypeJoinTokensReap }
