package controlplane

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// crash kills the process without any cleanup, to simulate a power failure.
func crash() {
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL) // does not return
}

// crasher returns the crash hook for the API, or nil if drills are disabled.
func (m *member) crasher() func() {
	if !m.config.Drills {
		return nil
	}
	return crash
}

const (
	// restoreDrillTimeout limits one restore drill.
	restoreDrillTimeout = 30 * time.Minute
	drillPrefix         = "drill-"
	scratchPrefix       = "backup-"
	uploadPrefix        = "upload-" // used by package api
	// unusedAddr is the advertised address of a drill's single-member cluster. It is never dialed.
	unusedAddr = "127.0.0.1:1"
)

// removeTempFiles deletes the state copies, uploads and drill keys that a killed process left behind.
func (c Config) removeTempFiles() error {
	for _, prefix := range []string{drillPrefix, scratchPrefix, uploadPrefix} {
		paths, _ := filepath.Glob(c.path(prefix + "*")) // Glob only fails on a bad pattern
		for _, path := range paths {
			if err := os.RemoveAll(path); err != nil {
				return fmt.Errorf("remove temporary files: %w", err)
			}
		}
	}
	return nil
}

// drillLoop runs restore drills on the leader. Other drills are run by the client that requested them. A drill that a
// previous leader started is marked failed instead of retried, because a drill that exhausts memory or disk would crash
// each leader in turn.
func (m *member) drillLoop(ctx context.Context) error {
	for _, d := range m.runningRestoreDrills() {
		if d.Detail == "" {
			continue // not started yet
		}
		d.Detail += "; interrupted because the member exited or lost leadership: check its log and memory, then run it again"
		d.State, d.EndedAt = fleet.DrillFailed, utcNow()
		if _, err := m.saveDrill(ctx, d); err != nil {
			return err
		}
	}
	for {
		ws := m.state.Watch(state.Drills)
		for _, d := range m.runningRestoreDrills() {
			if err := m.runRestoreDrill(ctx, d); err != nil {
				return err
			}
		}
		if err := ws.WatchCtx(ctx); err != nil {
			return nil //nolint:nilerr // leadership ended
		}
	}
}

// runningRestoreDrills returns the unfinished restore drills.
func (m *member) runningRestoreDrills() []fleet.Drill {
	return slices.DeleteFunc(m.state.Read().Drills(), func(d fleet.Drill) bool {
		return d.Kind != fleet.DrillRestore || d.State != fleet.DrillRunning
	})
}

// saveDrill stores d unless it was modified concurrently.
func (m *member) saveDrill(ctx context.Context, d fleet.Drill) (fleet.Drill, error) {
	result, err := m.raft.Propose(ctx, leader.Header("drill", utcNow()), command.DrillPut{Put: command.Put{IfRevision: d.Revision}, Drill: d})
	if saved, ok := result.(fleet.Drill); ok {
		d = saved
	}
	return d, err
}

// runRestoreDrill marks the drill as started, performs a test restore, and records the result.
func (m *member) runRestoreDrill(ctx context.Context, d fleet.Drill) error {
	start := time.Now()
	d.Detail = fmt.Sprintf("member %s is restoring the newest backup", m.config.Member)
	d, err := m.saveDrill(ctx, d)
	if err != nil {
		return ignoreConflict(err)
	}
	drillCtx, cancel := context.WithTimeout(ctx, restoreDrillTimeout)
	defer cancel()
	result, err := m.testRestore(drillCtx, start)
	if ctx.Err() != nil {
		return nil //nolint:nilerr // the next leader marks the drill as interrupted
	}
	d.RTO, d.EndedAt = time.Since(start).Milliseconds(), utcNow()
	if d.Target, d.RPO, d.Detail, d.State = result.from, result.rpo.Milliseconds(), result.detail, fleet.DrillPassed; err != nil {
		text := err.Error()
		d.State, d.Detail = fleet.DrillFailed, text[:min(len(text), 500)]
	}
	m.tel.Logger.InfoContext(ctx, "restore drill finished", "drill", d.ID, "state", d.State, "rto_ms", d.RTO, "rpo_ms", d.RPO)
	_, err = m.saveDrill(ctx, d)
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
func (m *member) testRestore(ctx context.Context, start time.Time) (out restoreResult, err error) {
	if err := m.keys.Check(); err != nil {
		return out, err
	}
	out.from = "no backup"
	file, err := m.openNewestBackup(ctx, &out)
	if err != nil {
		return out, err
	}
	loaded, err := backup.Load(file, m.keys.Sealer)
	if err = errors.Join(err, file.Close()); err != nil {
		return out, err
	}
	out.rpo = max(0, start.Sub(loaded.Envelope.Time))
	if err := requireSpace(m.config.DataDir, criticalFreeBytes+2*uint64(loaded.Envelope.Bytes)); err != nil {
		return out, err
	}
	dir, err := os.MkdirTemp(m.config.DataDir, drillPrefix+"*")
	if err != nil {
		return out, fmt.Errorf("create drill directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	c := m.config
	c.DataDir, c.Advertise, c.RaftListen = filepath.Join(dir, "data"), "127.0.0.1", unusedAddr
	if _, err := c.requireEmpty("drill"); err != nil { // also creates the directory
		return out, err
	}
	var restored FromSnapshot
	if err := c.restore(&restored, loaded, RecoverOptions{Now: time.Now()}); err != nil {
		return out, fmt.Errorf("restore %s: %w", out.from, err)
	}
	want, err := loaded.State.Read().Hash()
	if err != nil {
		return out, err
	}
	loaded.State = nil
	out.detail = fmt.Sprintf("index %d; state hash %s verified against the backup and after the restored member started", restored.Envelope.Index, restored.Envelope.StateHash)
	return out, c.verifyRestored(ctx, want)
}

// openNewestBackup opens the newest backup, or takes a snapshot if no backups are scheduled.
func (m *member) openNewestBackup(ctx context.Context, out *restoreResult) (io.ReadCloser, error) {
	if m.backups != nil {
		b, r, err := m.backups.Newest(ctx)
		if err == nil {
			out.from = b.Name
		}
		return r, err
	}
	out.from = "a snapshot taken for the drill: no backups are scheduled"
	f, err := os.CreateTemp(m.config.DataDir, scratchPrefix+"*")
	if err != nil {
		return nil, fmt.Errorf("create snapshot: %w", err)
	}
	err = os.Remove(f.Name()) // unlinked, so the space is freed on close
	if err == nil {
		_, err = m.snapshot(f)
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
func (c Config) verifyRestored(ctx context.Context, want string) (err error) {
	ms, err := c.loadMembership()
	if err != nil {
		return err
	}
	t, err := c.loadTrust(ms)
	if err != nil {
		return err
	}
	store, allow := state.New(), mtls.MembersOnly(t.Cluster)
	node, err := consensus.Open(consensus.Options{
		Dir: c.path("raft"), Member: c.Member, Bind: "127.0.0.1:0", Advertise: unusedAddr, FSM: fsm.New(store), Telemetry: observability.Discard(),
		ServerTLS: mtls.ServerTLS(t.source, t.memberCA, allow), ClientTLS: t.raftTLS(allow),
		ElectionTimeout: c.RaftTimeout, HeartbeatTimeout: c.RaftTimeout,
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
			return fleet.NewError(fleet.ErrCorrupt, "snapshot", "the restored cluster has state hash %.12s, expected %.12s", got, want)
		}
		marker := fleet.Drill{ID: "drill-restored", Kind: fleet.DrillRestore, State: fleet.DrillPassed}
		_, err = proposer{node: node}.Propose(ctx, leader.Header("drill", utcNow()), command.DrillPut{Put: command.Put{Create: true}, Drill: marker})
		return err
	})
	if err == nil && ctx.Err() != nil {
		err = fleet.NewError(fleet.ErrTimeout, "", "the restored cluster did not start within %s", restoreDrillTimeout)
	}
	return err
}
