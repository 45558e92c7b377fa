package consensus

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// healthLog is the name of the log's health check.
const healthLog = "raft_log"

// disk is the content of a member's Raft directory: the lock, the write-ahead log with its metadata and watermark, and
// the snapshots.
type disk struct {
	lock  *os.File
	meta  *metadb.BoltMetaDB
	wal   *wal.WAL
	mark  *watermark
	snaps checksummedSnapshots
	// applied is the watermark of the state machine, and appliedIndex its value at startup.
	applied      *watermark
	appliedIndex uint64
}

// openDisk locks the directory, opens its contents and reads them in full. Corruption is thus reported to the operator
// at startup instead of causing a later panic in Raft.
func openDisk(o Options, log hclog.Logger) (_ *disk, err error) {
	walDir := filepath.Join(o.Dir, "wal")
	if err := os.MkdirAll(walDir, 0o700); err != nil {
		return nil, fmt.Errorf("create log directory: %w", err)
	}
	d := &disk{}
	defer func() {
		if err != nil {
			err = errors.Join(err, d.close())
		}
	}()
	if d.lock, err = lockDir(o.Dir); err != nil {
		return nil, err
	}
	var storedIndex uint64
	if d.mark, storedIndex, err = openWatermark(filepath.Join(o.Dir, "mark")); err != nil {
		return nil, fmt.Errorf("open log watermark: %w", err)
	}
	if d.applied, d.appliedIndex, err = openWatermark(filepath.Join(o.Dir, "applied")); err != nil {
		return nil, fmt.Errorf("open applied index watermark: %w", err)
	}
	d.meta = &metadb.BoltMetaDB{}
	if d.wal, err = openWAL(walDir, d.meta, o.segmentBytes, log); err != nil {
		return nil, o.corruptUnlessSystem(err)
	}
	snaps, err := raft.NewFileSnapshotStoreWithLogger(o.Dir, retainSnapshots, log.Named("snapshot"))
	if err != nil {
		return nil, fmt.Errorf("open snapshot store: %w", err)
	}
	d.snaps = checksummedSnapshots{snaps, filepath.Join(o.Dir, "snapshots")}
	if err := d.check(o, walDir, storedIndex); err != nil {
		return nil, err
	}
	return d, nil
}

// lockDir takes an exclusive lock on dir. The kernel releases it when the process exits.
func lockDir(dir string) (*os.File, error) {
	path := filepath.Join(dir, "lock")
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock file: %w", err)
	}
	switch err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); {
	case errors.Is(err, syscall.EWOULDBLOCK):
		return nil, errors.Join(fleet.NewError(fleet.ErrConflict, "dir",
			"%s is in use by another process: stop that controlplane or use another data directory", dir), f.Close())
	case err != nil:
		return nil, errors.Join(fmt.Errorf("lock %s: %w", path, err), f.Close())
	}
	return f, nil
}

// openWAL opens the write-ahead log. It returns fleet.ErrCorrupt if bbolt panics on a corrupt page or faults on a
// truncated memory-mapped file.
func openWAL(dir string, meta *metadb.BoltMetaDB, segmentBytes int, log hclog.Logger) (w *wal.WAL, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			w, err = nil, fmt.Errorf("%w: %v", fleet.ErrCorrupt, p)
		}
	}()
	segments := newSegments(dir)
	if err := finishRotation(dir, segments); err != nil {
		return nil, err
	}
	return wal.Open(dir, wal.WithMetaStore(meta), wal.WithSegmentFiler(segments), wal.WithSegmentSize(segmentBytes),
		wal.WithLogger(log.Named("wal")))
}

// check reads every entry and the newest snapshot. It also verifies that the log reaches the watermark and that there
// is no gap between the snapshot and the first entry.
func (d *disk) check(o Options, walDir string, storedIndex uint64) error {
	first, err := d.wal.FirstIndex()
	if err != nil {
		return fmt.Errorf("read first log index: %w", err)
	}
	last, err := d.wal.LastIndex()
	if err != nil {
		return fmt.Errorf("read last log index: %w", err)
	}
	for i := first; i <= last && last > 0; i++ {
		if err := getLog(d.wal, i, new(raft.Log)); err != nil {
			return o.corrupt("segment %s, entry %d: %v", segmentOf(walDir, i), i, err)
		}
	}
	if last < storedIndex {
		return o.corrupt("segment %s ends at entry %d, but entry %d was stored", segmentOf(walDir, last+1), last, storedIndex)
	}
	snapshot, err := d.checkSnapshot(o)
	if err != nil {
		return err
	}
	switch {
	case last == 0:
		return nil
	case first > snapshot+1:
		return o.corrupt("entries %d to %d are in neither a snapshot nor a segment", snapshot+1, first-1)
	case last < snapshot:
		// The member crashed after receiving a snapshot but before deleting the superseded log. Raft appends after the
		// snapshot, which the write-ahead log would reject as a gap.
		if err := d.mark.lower(0); err != nil {
			return err
		}
		if err := d.wal.DeleteRange(first, last); err != nil {
			return fmt.Errorf("delete superseded log entries: %w", err)
		}
	}
	return nil
}

// checkSnapshot verifies the newest snapshot by opening it and returns its index, or 0 if there is none.
func (d *disk) checkSnapshot(o Options) (uint64, error) {
	if err := d.snaps.check(); err != nil {
		return 0, o.corruptUnlessSystem(err)
	}
	metas, err := d.snaps.List()
	if err != nil {
		return 0, fmt.Errorf("list snapshots: %w", err)
	}
	if len(metas) == 0 {
		return 0, nil
	}
	_, r, err := d.snaps.Open(metas[0].ID)
	if err != nil {
		return 0, o.corrupt("snapshot %s: %v", metas[0].ID, err)
	}
	return metas[0].Index, r.Close()
}

// corrupt returns a fleet.ErrCorrupt that tells the operator to rejoin the member, which restores its data from the
// other members.
func (o Options) corrupt(format string, args ...any) error {
	return fleet.NewError(fleet.ErrCorrupt, "dir",
		"write-ahead log of member %[1]s is corrupt (%[2]s): move %[3]s aside and rejoin: fleetctl cluster remove "+
			"%[1]s; controlplane join",
		o.Member, fmt.Sprintf(format, args...), o.Dir)
}

// corruptUnlessSystem reports err as corruption unless it is a permission, disk space or resource error.
func (o Options) corruptUnlessSystem(err error) error {
	for _, system := range []error{
		fs.ErrPermission, syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM,
	} {
		if errors.Is(err, system) {
			return fmt.Errorf("open write-ahead log of member %s in %s: %w", o.Member, o.Dir, err)
		}
	}
	return o.corrupt("%v", err)
}

// segmentOf returns the name of the segment file that should contain index. File names start with the zero-padded index
// of their first entry, so they sort in log order.
func segmentOf(dir string, index uint64) string {
	name := "(missing)"
	entries, err := os.ReadDir(dir)
	if err != nil {
		return name
	}
	bound := fmt.Sprintf("%020d~", index)
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".wal") && e.Name() < bound {
			name = e.Name()
		}
	}
	return name
}

// close closes all open files, the lock last. The write-ahead log does not close its metadata store.
func (d *disk) close() error {
	var errs []error
	if d.wal != nil {
		errs = append(errs, d.wal.Close())
	}
	if d.meta != nil {
		errs = append(errs, d.meta.Close())
	}
	if d.mark != nil {
		errs = append(errs, d.mark.close())
	}
	if d.applied != nil {
		errs = append(errs, d.applied.close())
	}
	if d.lock != nil {
		errs = append(errs, d.lock.Close())
	}
	return errors.Join(errs...)
}

// getLog reads an entry and verifies its index.
func getLog(s raft.LogStore, index uint64, l *raft.Log) error {
	if err := s.GetLog(index, l); err != nil {
		return err
	}
	if l.Index != index {
		return fmt.Errorf("%w: found entry %d instead", fleet.ErrCorrupt, l.Index)
	}
	return nil
}

// monitoredLog wraps the write-ahead log to maintain the watermark and report disk health.
type monitoredLog struct {
	raft.LogStore
	// mark is nil for an in-memory log.
	mark   *watermark
	health *observability.Health
	log    *slog.Logger
	// corrupt is set after a failed read or verification. Successful appends do not clear it.
	corrupt atomic.Bool
	// failed is the first append error since the last success. Later errors only report that the log is sealed.
	failed atomic.Pointer[error]
}

// StoreLog implements raft.LogStore.
func (w *monitoredLog) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore. On error, a leader steps down and a follower rejects the entries.
func (w *monitoredLog) StoreLogs(logs []*raft.Log) error {
	err := w.LogStore.StoreLogs(logs)
	if err != nil {
		err = fmt.Errorf("append to the write-ahead log (free disk space and restart this member): %w", err)
		w.failed.CompareAndSwap(nil, &err)
		w.health.Set(healthLog, *w.failed.Load())
		return err
	}
	w.failed.Store(nil)
	if w.mark != nil && len(logs) > 0 {
		// The entries are durable. A lagging watermark only weakens corruption detection.
		if err := w.mark.raise(logs[len(logs)-1].Index); err != nil {
			w.log.WarnContext(context.Background(), "failed to update the log watermark", "err", err)
		}
	}
	if !w.corrupt.Load() {
		w.health.Set(healthLog, nil)
	}
	return nil
}

// GetLog implements raft.LogStore.
func (w *monitoredLog) GetLog(index uint64, l *raft.Log) error {
	err := getLog(w.LogStore, index, l)
	if err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		w.markCorrupt(fmt.Errorf("read entry %d of the write-ahead log: %w", index, err))
	}
	return err
}

// markCorrupt fails the health check until the member restarts.
func (w *monitoredLog) markCorrupt(err error) {
	w.corrupt.Store(true)
	w.health.Set(healthLog, err)
}

// DeleteRange implements raft.LogStore.
func (w *monitoredLog) DeleteRange(from, to uint64) error {
	last, err := w.LastIndex()
	if err != nil {
		return err
	}
	if w.mark != nil && to >= last && from <= last {
		first, err := w.FirstIndex()
		if err != nil {
			return err
		}
		rest := uint64(0)
		if from > first {
			rest = from - 1
		}
		if err := w.mark.lower(rest); err != nil {
			return err
		}
	}
	return w.LogStore.DeleteRange(from, to)
}

// IsMonotonic implements raft.MonotonicLogStore. A monotonic store rejects the gap that a restored snapshot leaves.
func (w *monitoredLog) IsMonotonic() bool {
	m, ok := w.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}
