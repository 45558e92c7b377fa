package consensus

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft-wal/fs"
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
	return checkedSegments{segment.NewFiler(dir, fs.New())}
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
