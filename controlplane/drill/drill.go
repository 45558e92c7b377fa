// Package drill implements the parts of failure drills that run inside a member: the simulated power failure ([Crash])
// and the restore drill ([Loop]), which proves that the newest backup yields a working cluster.
package drill

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/datadir"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/membership"
	"github.com/edgefleet/edgefleet/controlplane/recovery"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Crash kills the process without any cleanup, to simulate a power failure.
func Crash() {
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // does not return
}

const (
	// restoreDrillTimeout limits one restore drill.
	restoreDrillTimeout = 30 * time.Minute
	// unusedAddr is the advertised address of a drill's single-member cluster. It is never dialed.
	unusedAddr = "127.0.0.1:1"
)

// Backups provides the scheduled backups.
type Backups interface {
	Newest(ctx context.Context) (fleet.Backup, io.ReadCloser, error)
}

// Loop is the leader loop that runs restore drills.
type Loop struct {
	// Self is the record of this member.
	Self fleet.Member
	// Dir is the data directory, in which a drill creates its temporary files.
	Dir      datadir.Dir
	State    *state.Store
	Proposer leader.Proposer
	// Keys is nil without the KEK, in which case drills fail.
	Keys *keys.Keys
	// Backups is nil unless backups are scheduled. A drill then restores a snapshot that Snapshot writes.
	Backups  Backups
	Snapshot func(io.Writer) (snapshot.Envelope, error)
	// RaftTimeout is the election timeout of the restored cluster.
	RaftTimeout time.Duration
	Logger      *slog.Logger
	Now         func() time.Time
}

// Run runs restore drills on the leader. Other drills are run by the client that requested them. A drill that a
// previous leader started is marked failed instead of retried, because a drill that exhausts memory or disk would crash
// each leader in turn.
func (l *Loop) Run(ctx context.Context) error {
	for _, d := range l.runningRestoreDrills() {
		if d.Detail == "" {
			continue // not started yet
		}
		d.Detail += "; interrupted because the member exited or lost leadership: check its log and memory, then run it again"
		d.State, d.EndedAt = fleet.DrillFailed, l.Now()
		if _, err := l.saveDrill(ctx, d); err != nil {
			return err
		}
	}
	for {
		ws := l.State.Watch(state.Drills)
		for _, d := range l.runningRestoreDrills() {
			if err := l.runRestoreDrill(ctx, d); err != nil {
				return err
			}
		}
		if err := ws.WatchCtx(ctx); err != nil {
			return nil //nolint:nilerr // leadership ended
		}
	}
}

// runningRestoreDrills returns the unfinished restore drills.
func (l *Loop) runningRestoreDrills() []fleet.Drill {
	return slices.DeleteFunc(l.State.Read().Drills(), func(d fleet.Drill) bool {
		return d.Kind != fleet.DrillRestore || d.State != fleet.DrillRunning
	})
}

// saveDrill stores d unless it was modified concurrently.
func (l *Loop) saveDrill(ctx context.Context, d fleet.Drill) (fleet.Drill, error) {
	result, err := l.Proposer.Propose(ctx, leader.Header("drill", l.Now()),
		command.DrillPut{Put: command.Put{IfRevision: d.Revision}, Drill: d})
	if saved, ok := result.(fleet.Drill); ok {
		d = saved
	}
	return d, err
}

// runRestoreDrill marks the drill as started, performs a test restore, and records the result.
func (l *Loop) runRestoreDrill(ctx context.Context, d fleet.Drill) error {
	start := time.Now()
	d.Detail = fmt.Sprintf("member %s is restoring the newest backup", l.Self.ID)
	d, err := l.saveDrill(ctx, d)
	if err != nil {
		return ignoreConflict(err)
	}
	drillCtx, cancel := context.WithTimeout(ctx, restoreDrillTimeout)
	defer cancel()
	result, err := l.testRestore(drillCtx, start)
	if ctx.Err() != nil {
		return nil //nolint:nilerr // the next leader marks the drill as interrupted
	}
	d.RTO, d.EndedAt = time.Since(start).Milliseconds(), l.Now()
	if d.Target, d.RPO, d.Detail, d.State = result.from, result.rpo.Milliseconds(), result.detail,
		fleet.DrillPassed; err != nil {
		text := err.Error()
		d.State, d.Detail = fleet.DrillFailed, text[:min(len(text), 500)]
	}
	l.Logger.InfoContext(ctx, "restore drill finished", "drill", d.ID, "state", d.State, "rto_ms", d.RTO, "rpo_ms", d.RPO)
	_, err = l.saveDrill(ctx, d)
	return ignoreConflict(err)
}

// ignoreConflict returns err unless it reports a concurrent modification.
func ignoreConflict(err error) error {
	if errors.Is(err, fleet.ErrConflict) || errors.Is(err, fleet.ErrChanged) {
		return nil
	}
	return err
}

type restoreResult struct {
	// from names the backup. rpo is its age at the start of the drill, the window of potential data loss.
	from   string
	rpo    time.Duration
	detail string
}

// testRestore restores the newest backup as a single-member cluster in a temporary directory and commits a write to it.
// It verifies the whole backup and checks that the state hash is unchanged after the new cluster starts from disk. It
// needs memory for a second copy of the state.
func (l *Loop) testRestore(ctx context.Context, start time.Time) (out restoreResult, err error) {
	if err := l.Keys.Check(); err != nil {
		return out, err
	}
	out.from = "no backup"
	file, err := l.openNewestBackup(ctx, &out)
	if err != nil {
		return out, err
	}
	loaded, err := backup.Load(file, l.Keys.Sealer)
	if err = errors.Join(err, file.Close()); err != nil {
		return out, err
	}
	out.rpo = max(0, start.Sub(loaded.Envelope.Time))
	if err := l.Dir.RequireSpace(datadir.ReservedBytes + 2*uint64(loaded.Envelope.Bytes)); err != nil {
		return out, err
	}
	tmp, err := os.MkdirTemp(l.Dir.Root, datadir.DrillPrefix+"*")
	if err != nil {
		return out, fmt.Errorf("create drill directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()
	dir, self := l.Dir, l.Self
	dir.Root, dir.Advertise, self.Raft = filepath.Join(tmp, "data"), "127.0.0.1", unusedAddr
	if _, err := dir.RequireEmpty("drill"); err != nil { // also creates the directory
		return out, err
	}
	if _, _, err := recovery.Restore(dir, self, loaded, recovery.Options{Now: time.Now()}); err != nil {
		return out, fmt.Errorf("restore %s: %w", out.from, err)
	}
	want, err := loaded.State.Read().Hash()
	if err != nil {
		return out, err
	}
	loaded.State = nil
	out.detail = fmt.Sprintf("index %d; state hash %s verified against the backup and after the restored member started",
		loaded.Envelope.Index, loaded.Envelope.StateHash)
	return out, l.verifyRestored(ctx, dir, want)
}

// openNewestBackup opens the newest backup, or takes a snapshot if no backups are scheduled.
func (l *Loop) openNewestBackup(ctx context.Context, out *restoreResult) (io.ReadCloser, error) {
	if l.Backups != nil {
		b, r, err := l.Backups.Newest(ctx)
		if err == nil {
			out.from = b.Name
		}
		return r, err
	}
	out.from = "a snapshot taken for the drill: no backups are scheduled"
	f, err := os.CreateTemp(l.Dir.Root, datadir.BackupPrefix+"*")
	if err != nil {
		return nil, fmt.Errorf("create snapshot: %w", err)
	}
	err = os.Remove(f.Name()) // unlinked, so the space is freed on close
	if err == nil {
		_, err = l.Snapshot(f)
	}
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("create snapshot: %w", err), f.Close())
	}
	return f, nil
}

// verifyRestored starts the restored member from disk, compares its state hash, and commits a write.
func (l *Loop) verifyRestored(ctx context.Context, dir datadir.Dir, want string) (err error) {
	t, err := dir.OpenIdentity()
	if err != nil {
		return err
	}
	store, allow := state.New(), mtls.MembersOnly(t.Cluster)
	node, err := consensus.Open(consensus.Options{
		Dir: dir.RaftDir(), Member: dir.Member, Bind: "127.0.0.1:0", Advertise: unusedAddr, FSM: fsm.New(store),
		Telemetry: observability.Discard(),
		ServerTLS: t.RaftServerTLS(allow), ClientTLS: t.RaftClientTLS(allow),
		ElectionTimeout: l.RaftTimeout, HeartbeatTimeout: l.RaftTimeout,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, node.Close(context.WithoutCancel(ctx))) }()
	ctx, cancel := context.WithTimeout(ctx, restoreDrillTimeout)
	defer cancel()
	done, stop := context.WithCancel(ctx)
	defer stop()
	err = node.RunLeader(done, func(ctx context.Context) error {
		defer stop()
		got, err := store.Read().Hash()
		if err != nil {
			return err
		}
		if got != want {
			return fleet.NewError(fleet.ErrCorrupt, "snapshot",
				"the restored cluster has state hash %.12s, expected %.12s", got, want)
		}
		marker := fleet.Drill{ID: "drill-restored", Kind: fleet.DrillRestore, State: fleet.DrillPassed}
		raft := membership.NewRaft(membership.RaftOptions{Node: node})
		_, err = raft.Propose(ctx, leader.Header("drill", l.Now()),
			command.DrillPut{Put: command.Put{Create: true}, Drill: marker})
		return err
	})
	if err == nil && ctx.Err() != nil {
		err = fleet.NewError(fleet.ErrTimeout, "", "the restored cluster did not start within %s", restoreDrillTimeout)
	}
	return err
}
