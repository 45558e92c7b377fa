package backup

import (
	"context"
	"io"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/datadir"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

// Snapshotter writes snapshots of a running member's state to files in its data directory. A write fails before it
// would use the disk space that is reserved for the Raft log.
type Snapshotter struct {
	Dir   datadir.Dir
	State *state.Store
	// Term returns the current Raft term.
	Term func() uint64
	Keys *keys.Keys
}

// Write writes a snapshot to w.
func (s *Snapshotter) Write(w io.Writer) (snapshot.Envelope, error) {
	return Write(s.Dir.GuardWriter(w), s.source())
}

// WriteThrottled writes a snapshot to w at the pace of a background backup.
func (s *Snapshotter) WriteThrottled(ctx context.Context, w io.Writer) (snapshot.Envelope, error) {
	return WriteThrottled(ctx, s.Dir.GuardWriter(w), s.source())
}

func (s *Snapshotter) source() Source {
	return Source{View: s.State.Read(), Term: s.Term(), Member: s.Dir.Member, Keys: s.Keys, Now: time.Now()}
}

// DisabledStatus returns the status of a member that has no [Loop], because it has no destination or no KEK.
func DisabledStatus(member fleet.MemberID, destination string) fleet.BackupStatus {
	s := fleet.BackupStatus{Member: member, Destination: destination, Retained: []fleet.Backup{}}
	if destination != "" {
		s.Error = "member " + string(member) + " is the leader but cannot create backups without the key-encryption key: " +
			"copy it from another member out of band and set kek_file"
	}
	return s
}
