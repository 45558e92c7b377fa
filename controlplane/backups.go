package controlplane

import (
	"context"
	"io"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
)

func (b Backup) location() backup.Location {
	return backup.Location{Destination: b.Destination, Region: b.Region, CredentialsFile: b.CredentialsFile, CAFile: b.CAFile}
}

func (b Backup) validate() error {
	if b.Interval < time.Minute || b.Interval > 7*24*time.Hour {
		return fleet.Invalid("backup.interval", "%s is not between 1m and 168h", b.Interval)
	}
	if b.Retain < 1 || b.Retain > 10000 {
		return fleet.Invalid("backup.retain", "%d is not between 1 and 10000", b.Retain)
	}
	if b.Destination == "" {
		return nil
	}
	return b.location().Validate()
}

// snapshot writes a snapshot of the local state to w, a file in the data directory.
func (m *member) snapshot(w io.Writer) (snapshot.Envelope, error) {
	return backup.Write(&spaceGuard{w: w, dir: m.config.DataDir}, m.backupSource())
}

// scheduledSnapshot is a throttled snapshot for background backups.
func (m *member) scheduledSnapshot(ctx context.Context, w io.Writer) (snapshot.Envelope, error) {
	return backup.WriteThrottled(ctx, &spaceGuard{w: w, dir: m.config.DataDir}, m.backupSource())
}

func (m *member) backupSource() backup.Source {
	return backup.Source{View: m.state.Read(), Term: m.node.Stats().Term, Member: m.config.Member, Keys: m.keys, Now: time.Now()}
}

// spaceGuard is a writer that fails before it would use the disk space reserved for the Raft log.
type spaceGuard struct {
	w   io.Writer
	dir string
	// remaining is the number of bytes until the next free space check.
	remaining int
}

// spaceCheckBytes is the number of bytes written between free space checks.
const spaceCheckBytes = 4 << 20

// Write implements io.Writer.
func (f *spaceGuard) Write(p []byte) (int, error) {
	if f.remaining -= len(p); f.remaining < 0 {
		if err := requireSpace(f.dir, uint64(spaceCheckBytes+len(p))); err != nil {
			return 0, err
		}
		f.remaining = spaceCheckBytes
	}
	return f.w.Write(p)
}

// requireSpace returns an error if writing n bytes to dir would leave too little space for the Raft log.
func requireSpace(dir string, n uint64) error {
	left, err := freeBytes(dir)
	if err == nil && left < criticalFreeBytes+n {
		err = fleet.NewError(fleet.ErrUnavailable, "data_dir", "only %d MiB are free at %s, but %d MiB are needed in addition to the %d MiB reserved for the log: free disk space", left>>20, dir, (n+1<<20-1)>>20, criticalFreeBytes>>20)
	}
	return err
}

// openBackups creates the leader loop for scheduled backups, if a destination and the KEK are available.
func (m *member) openBackups(context.Context) error {
	if m.config.Backup.Destination == "" || m.keys == nil {
		return nil
	}
	target, err := m.config.Backup.location().Open()
	if err != nil {
		return err
	}
	m.backups = backup.NewLoop(backup.LoopOptions{
		Target: target, Destination: m.config.Backup.Destination, Cluster: m.trust.Cluster, Member: m.config.Member, Interval: m.config.Backup.Interval, Retain: m.config.Backup.Retain,
		Take: m.scheduledSnapshot, Scratch: m.config.DataDir, Telemetry: m.tel, Now: utcNow,
	})
	return nil
}

// backupStatus returns the status of scheduled backups on this member.
func (m *member) backupStatus() fleet.BackupStatus {
	switch {
	case m.backups != nil:
		return m.backups.Status()
	case m.config.Backup.Destination == "":
		return fleet.BackupStatus{Member: m.config.Member, Retained: []fleet.Backup{}}
	}
	return fleet.BackupStatus{Member: m.config.Member, Destination: m.config.Backup.Destination, Retained: []fleet.Backup{}, Error: "member " + string(m.config.Member) + " is the leader but cannot create backups without the key-encryption key: copy it from another " +
		"member out of band and set kek_file"}
}
