package command

import "github.com/edgefleet/edgefleet/fleet"

// Commands that archive the audit log and delete expired join tokens. The archiving commands are not audited: they do
// not change the content of the log, and each new entry would need archiving in turn.
type (
	// AuditArchive groups the oldest unarchived entries into a segment, which every member then writes to disk.
	AuditArchive struct {
		Segment fleet.AuditSegment `json:"segment"`
	}
	// AuditDrop deletes from the state the entries of the oldest segment that still has them. It is proposed once a
	// majority of the members has stored the segment file.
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
