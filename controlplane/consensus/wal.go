package consensus

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/edgefleet/edgefleet/fleet"
)

// checkedSegments prefixes each entry with a CRC-32C and verifies it on every read. raft-wal only verifies the last
// batch, on open, so a flipped bit in an older entry would be applied and replicated. A custom codec is not an option
// because raft-wal 0.4.0 cannot reopen a log written with it.
type checkedSegments struct{ types.SegmentFiler }

const checksumBytes = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func newSegments(dir string) checkedSegments {
	return checkedSegments{segment.NewFiler(dir, walfs.New())}
}

// Create implements types.SegmentFiler.
func (s checkedSegments) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	return checkWriter(s.SegmentFiler.Create(info))
}

// RecoverTail implements types.SegmentFiler.
func (s checkedSegments) RecoverTail(info types.SegmentInfo) (types.SegmentWriter, error) {
	return checkWriter(s.SegmentFiler.RecoverTail(info))
}

func checkWriter(w types.SegmentWriter, err error) (types.SegmentWriter, error) {
	if err != nil {
		return nil, err
	}
	return checkedWriter{w}, nil
}

// Open implements types.SegmentFiler. A segment truncated after a log conflict is sealed only in the metadata and has
// no index block. raft-wal 0.4.0 fails to reopen it ("sealed segment has no index block"), so it is opened as a tail
// segment.
func (s checkedSegments) Open(info types.SegmentInfo) (types.SegmentReader, error) {
	if info.IndexStart == 0 {
		return s.RecoverTail(info)
	}
	r, err := s.SegmentFiler.Open(info)
	if err != nil {
		return nil, err
	}
	return checkedReader{r}, nil
}

type checkedWriter struct{ types.SegmentWriter }

// Append implements types.SegmentWriter.
func (w checkedWriter) Append(entries []types.LogEntry) error {
	checked := make([]types.LogEntry, len(entries))
	for i, e := range entries {
		checked[i] = types.LogEntry{Index: e.Index, Data: addChecksum(e.Data)}
	}
	return w.SegmentWriter.Append(checked)
}

// GetLog implements types.SegmentReader.
func (w checkedWriter) GetLog(index uint64) (*types.PooledBuffer, error) {
	return checkedReader{w.SegmentWriter}.GetLog(index)
}

type checkedReader struct{ types.SegmentReader }

// GetLog implements types.SegmentReader. It returns raft.ErrLogNotFound unwrapped because Raft compares it with ==.
func (r checkedReader) GetLog(index uint64) (*types.PooledBuffer, error) {
	buf, err := r.SegmentReader.GetLog(index)
	if err != nil {
		return nil, err
	}
	entry, err := cutChecksum(buf.Bs)
	if err != nil {
		return nil, errors.Join(err, buf.Close())
	}
	buf.Bs = entry
	return buf, nil
}

func addChecksum(entry []byte) []byte {
	out := make([]byte, checksumBytes, checksumBytes+len(entry))
	binary.LittleEndian.PutUint32(out, crc32.Checksum(entry, castagnoli))
	return append(out, entry...)
}

// cutChecksum verifies and strips the prefix written by addChecksum. It returns fleet.ErrCorrupt on a mismatch.
func cutChecksum(b []byte) ([]byte, error) {
	if len(b) < checksumBytes {
		return nil, fmt.Errorf("%w: entry of %d bytes is too short", fleet.ErrCorrupt, len(b))
	}
	entry := b[checksumBytes:]
	if crc32.Checksum(entry, castagnoli) != binary.LittleEndian.Uint32(b) {
		return nil, fmt.Errorf("%w: entry checksum mismatch", fleet.ErrCorrupt)
	}
	return entry, nil
}

// finishRotation completes a segment rotation that a crash or full disk interrupted after the tail segment was sealed
// but before the metadata listed its successor. raft-wal 0.4.0 opens such a log and then rejects every append.
func finishRotation(dir string, segments types.SegmentFiler) (err error) {
	meta := &metadb.BoltMetaDB{}
	defer func() { err = errors.Join(err, meta.Close()) }()
	state, err := meta.Load(dir)
	if err != nil || len(state.Segments) == 0 {
		return err
	}
	tail := &state.Segments[len(state.Segments)-1]
	if !tail.SealTime.IsZero() {
		return nil
	}
	w, err := segments.RecoverTail(*tail)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // raft-wal creates it on open
	}
	if err != nil {
		return err
	}
	sealed, index, err := w.Sealed()
	last := w.LastIndex()
	if err = errors.Join(err, w.Close()); err != nil || !sealed {
		return err
	}
	if complete, err := unsealIfTorn(filepath.Join(dir, segment.FileName(*tail)), int64(index)); err != nil || !complete {
		return err
	}
	now := time.Now()
	tail.SealTime, tail.MaxIndex, tail.IndexStart = now, last, index
	next := types.SegmentInfo{
		ID: state.NextSegmentID, BaseIndex: last + 1, MinIndex: last + 1, SizeLimit: tail.SizeLimit, Codec: tail.Codec,
		CreateTime: now,
	}
	state.Segments, state.NextSegmentID = append(state.Segments, next), state.NextSegmentID+1
	if err := meta.CommitState(state); err != nil {
		return fmt.Errorf("finish log segment rotation: %w", err)
	}
	return nil
}

// unsealIfTorn reports whether the segment's index frame is followed by a commit frame. If not, it erases the index
// header, so that the segment resumes at its last commit and the unacknowledged entries after it are dropped. Each
// frame has an 8-byte header with its type and length, and is padded to a multiple of 8 bytes.
func unsealIfTorn(file string, index int64) (complete bool, err error) {
	const header = 8
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	var frame [header]byte
	if _, err := f.ReadAt(frame[:], index-header); err != nil {
		return false, err
	}
	length := int64(binary.LittleEndian.Uint32(frame[4:]))
	_, err = f.ReadAt(frame[:], index+(length+header-1)/header*header)
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	if err == nil && frame[0] == segment.FrameCommit {
		return true, nil
	}
	if _, err := f.WriteAt(make([]byte, header), index-header); err != nil {
		return false, err
	}
	return false, f.Sync()
}

// watermark persists a log index. For the write-ahead log, it is the last index known to be stored. On open, raft-wal
// treats corruption in the last segment as a torn write and silently drops the remaining entries, even if they were
// acknowledged. That could lose committed data. A log that ends below the watermark is corrupt, not torn.
//
// The watermark is written without fsync after each append, so it survives a process crash but may lag after a power
// failure. It can then miss corruption, but never reports a false positive. It is lowered and synced before entries are
// deleted.
type watermark struct{ file *os.File }

const watermarkBytes = 12

// openWatermark opens or creates a watermark file. stored is 0 if the file is new, truncated or corrupt.
func openWatermark(path string) (m *watermark, stored uint64, err error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, 0, err
	}
	var b [watermarkBytes]byte
	if _, err := f.ReadAt(b[:], 0); err != nil {
		return &watermark{f}, 0, nil
	}
	if crc32.Checksum(b[:8], castagnoli) != binary.LittleEndian.Uint32(b[8:]) {
		return &watermark{f}, 0, nil
	}
	return &watermark{f}, binary.LittleEndian.Uint64(b[:8]), nil
}

// raise records that entries up to index are stored.
func (m *watermark) raise(index uint64) error {
	var b [watermarkBytes]byte
	binary.LittleEndian.PutUint64(b[:8], index)
	binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b[:8], castagnoli))
	if _, err := m.file.WriteAt(b[:], 0); err != nil {
		return fmt.Errorf("write watermark: %w", err)
	}
	return nil
}

// lower durably records that entries above index are about to be deleted.
func (m *watermark) lower(index uint64) error {
	if err := m.raise(index); err != nil {
		return err
	}
	if err := m.file.Sync(); err != nil {
		return fmt.Errorf("sync watermark: %w", err)
	}
	return nil
}

func (m *watermark) close() error { return errors.Join(m.file.Sync(), m.file.Close()) }

// stableStore stores Raft's term and vote and discards writes after close. Raft handles heartbeats on transport
// goroutines that its shutdown does not wait for, and panics if a late heartbeat cannot store a new term. Discarding is
// safe because all connections are already closed, so the response is never delivered.
type stableStore struct {
	raft.StableStore

	mu     sync.Mutex
	closed bool
	writes sync.WaitGroup
}

// Set implements raft.StableStore.
func (s *stableStore) Set(key, val []byte) error {
	if !s.beginWrite() {
		return nil
	}
	defer s.writes.Done()
	return s.StableStore.Set(key, val)
}

// SetUint64 implements raft.StableStore.
func (s *stableStore) SetUint64(key []byte, val uint64) error {
	if !s.beginWrite() {
		return nil
	}
	defer s.writes.Done()
	return s.StableStore.SetUint64(key, val)
}

// beginWrite registers a write and reports whether the store is still open. No lock is held during the write, which may
// be slow.
func (s *stableStore) beginWrite() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.closed {
		s.writes.Add(1)
	}
	return !s.closed
}

// close waits for pending writes. The wrapped store may be closed afterwards.
func (s *stableStore) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.writes.Wait()
}
