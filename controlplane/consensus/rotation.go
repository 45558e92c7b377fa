package consensus

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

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
		ID: state.NextSegmentID, BaseIndex: last + 1, MinIndex: last + 1, SizeLimit: tail.SizeLimit, Codec: tail.Codec, CreateTime: now,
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
