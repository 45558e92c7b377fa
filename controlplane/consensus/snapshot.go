package consensus

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/pacing"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// throttledSnapshot is a locally taken snapshot. Snapshots received from the leader are not throttled.
type throttledSnapshot struct {
	raft.FSMSnapshot
	throttle *snapshotThrottle
}

// Persist implements raft.FSMSnapshot.
func (s throttledSnapshot) Persist(sink raft.SnapshotSink) error {
	return s.FSMSnapshot.Persist(throttledSink{sink, s.throttle})
}

// throttledSink applies a snapshotThrottle to each write.
type throttledSink struct {
	raft.SnapshotSink
	throttle *snapshotThrottle
}

// Write implements io.Writer.
func (s throttledSink) Write(b []byte) (int, error) {
	if err := s.throttle.beforeWrite(); err != nil {
		return 0, err
	}
	n, err := s.SnapshotSink.Write(b)
	if err == nil {
		err = s.throttle.afterWrite(n, s.sync)
	}
	return n, err
}

// Close implements raft.SnapshotSink.
func (s throttledSink) Close() error {
	if err := s.throttle.checkCurrent(); err != nil {
		return err
	}
	return s.SnapshotSink.Close()
}

// sync flushes the data written so far if the sink supports it.
func (s throttledSink) sync() error {
	if f, ok := s.SnapshotSink.(interface{ sync() error }); ok {
		return f.sync()
	}
	return nil
}

// syncBytes is the number of snapshot bytes written between syncs. A single sync at the end would saturate the disk
// queue and stall log appends.
const syncBytes = 1 << 20

// snapshotThrottle slows the writing of a local snapshot so that it does not starve client writes of CPU and disk. It
// also aborts a snapshot that has become obsolete.
type snapshotThrottle struct {
	// closing is closed on shutdown, which waits for a running snapshot.
	closing <-chan struct{}
	// urgent reports that the log has reached its growth limit again, which disables throttling.
	urgent func() bool
	// replaced reports that a snapshot from the leader replaced the state.
	replaced func() bool
	pacer    pacing.Pacer
	// unsynced is the number of bytes written since the last sync.
	unsynced int
}

// beforeWrite returns an error if the snapshot must be aborted.
func (p *snapshotThrottle) beforeWrite() error {
	select {
	case <-p.closing:
		return fmt.Errorf("snapshot aborted: %w", errClosed)
	default:
	}
	return p.checkCurrent()
}

// checkCurrent returns an error if the leader's snapshot replaced the state. It is also called before the snapshot is
// finalized. Otherwise Raft would adopt the older snapshot and expect entries that the log no longer has.
func (p *snapshotThrottle) checkCurrent() error {
	if p.replaced() {
		return fmt.Errorf("%w: snapshot aborted: superseded by a snapshot from the leader", fleet.ErrStale)
	}
	return nil
}

// afterWrite accounts for n written bytes, calls sync periodically, and pauses.
func (p *snapshotThrottle) afterWrite(n int, sync func() error) error {
	if p.unsynced += n; p.unsynced >= syncBytes {
		p.unsynced = 0
		if err := sync(); err != nil {
			return fmt.Errorf("sync snapshot: %w", err)
		}
	}
	if p.urgent() {
		p.pacer.Skip()
	} else {
		p.pacer.Pause(p.closing)
	}
	return nil
}

// syncFile syncs a file that is open elsewhere.
func syncFile(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened only to sync
	return f.Sync()
}

// File names of a snapshot's metadata and of the metadata checksum.
const (
	metaFile         = "meta.json"
	metaChecksumFile = "meta.sha256"
)

// checksummedSnapshots adds a checksum to snapshot metadata. Raft's file store checksums only the state. A flipped bit
// in the metadata would silently change the index, term or peers, and an unreadable file would cause a silent fallback
// to an older snapshot.
//
// The checksum is written after the snapshot is finalized. A crash in between leaves a snapshot without a checksum, and
// such a snapshot is accepted.
type checksummedSnapshots struct {
	*raft.FileSnapshotStore
	dir string
}

// Create implements raft.SnapshotStore.
func (s checksummedSnapshots) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.FileSnapshotStore.Create(v, index, term, c, configIndex, t)
	if err != nil {
		return nil, err
	}
	return &checksumSink{SnapshotSink: sink, dir: filepath.Join(s.dir, sink.ID())}, nil
}

// Open implements raft.SnapshotStore.
func (s checksummedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if err := verifyMetaChecksum(filepath.Join(s.dir, id)); err != nil {
		return nil, nil, err
	}
	return s.FileSnapshotStore.Open(id)
}

// check verifies the metadata checksum of every snapshot and that Raft's store lists all of them.
func (s checksummedSnapshots) check() error {
	dirs, err := os.ReadDir(s.dir)
	if err != nil {
		return fmt.Errorf("read snapshot directory: %w", err)
	}
	metas, err := s.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	seen := map[string]bool{}
	for _, m := range metas {
		seen[m.ID] = true
	}
	for _, d := range dirs {
		if !d.IsDir() || strings.HasSuffix(d.Name(), ".tmp") {
			continue
		}
		if err := verifyMetaChecksum(filepath.Join(s.dir, d.Name())); err != nil {
			return fmt.Errorf("snapshot %s: %w", d.Name(), err)
		}
		if !seen[d.Name()] && len(metas) < retainSnapshots {
			return fmt.Errorf("%w: %s of snapshot %s cannot be read", fleet.ErrCorrupt, metaFile, d.Name())
		}
	}
	return nil
}

// verifyMetaChecksum verifies the metadata of the snapshot in dir, if it has a checksum file.
func verifyMetaChecksum(dir string) error {
	want, err := os.ReadFile(filepath.Join(dir, metaChecksumFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read snapshot metadata checksum: %w", err)
	}
	got, err := sumFile(filepath.Join(dir, metaFile))
	if err != nil {
		return err
	}
	if got != string(want) {
		return fmt.Errorf("%w: %s does not match its checksum", fleet.ErrCorrupt, metaFile)
	}
	return nil
}

func sumFile(path string) (string, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("read snapshot metadata: %w", err)
	}
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:]), nil
}

// checksumSink writes the metadata checksum after the snapshot is finalized.
type checksumSink struct {
	raft.SnapshotSink
	dir              string
	closed, canceled bool
}

// Close implements raft.SnapshotSink.
func (s *checksumSink) Close() error {
	if s.closed || s.canceled {
		return s.SnapshotSink.Close()
	}
	s.closed = true
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	sum, err := sumFile(filepath.Join(s.dir, metaFile))
	if err != nil {
		return err
	}
	if err := atomicfile.Replace(filepath.Join(s.dir, metaChecksumFile), 0o600, atomicfile.Bytes([]byte(sum))); err != nil {
		return fmt.Errorf("write snapshot metadata checksum: %w", err)
	}
	return nil
}

// sync flushes the partial snapshot, which Raft's store writes to a temporary directory.
func (s *checksumSink) sync() error { return syncFile(filepath.Join(s.dir+".tmp", "state.bin")) }

// Cancel implements raft.SnapshotSink.
func (s *checksumSink) Cancel() error {
	s.canceled = true
	return s.SnapshotSink.Cancel()
}
