package consensus

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
)

// watermark persists a log index. For the write-ahead log, it is the last index known to be stored. On open, raft-wal
// treats corruption in the last segment as a torn write and silently drops the remaining entries, even acknowledged
// ones. That could lose committed data. The watermark distinguishes the two cases.
//
// It is written without fsync after each append, so it survives a process crash but may lag after a power failure. It
// can then miss corruption, but never reports a false positive. It is lowered and synced before entries are deleted.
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
