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

	"github.com/edgefleet/edgefleet/fleet"
)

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
func (s checksummedSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, configIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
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
	return writeSynced(filepath.Join(s.dir, metaChecksumFile), sum)
}

// sync flushes the partial snapshot, which Raft's store writes to a temporary directory.
func (s *checksumSink) sync() error { return syncFile(filepath.Join(s.dir+".tmp", "state.bin")) }

// Cancel implements raft.SnapshotSink.
func (s *checksumSink) Cancel() error {
	s.canceled = true
	return s.SnapshotSink.Cancel()
}

// writeSynced writes a file atomically.
func writeSynced(path, text string) error {
	f, err := os.OpenFile(path+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("write snapshot metadata checksum: %w", err)
	}
	_, err = f.WriteString(text)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("write snapshot metadata checksum: %w", err)
	}
	return os.Rename(path+".tmp", path)
}
