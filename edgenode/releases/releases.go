// Package releases stores a node's release binaries and the journal that records which release runs.
//
// Each release has a subdirectory. The store retains at most the current release, the previous release and the release
// being staged. Every journal update is crash-safe. Package supervisor downloads and runs the binaries. If the disk is
// not writable, the node continues to run its current release and installs no other.
package releases

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// File names of a release's binaries.
const (
	Worker     = "edgenode"
	Supervisor = "edgesupervisor"
)

const (
	journalFile = "journal.json"
	// binariesFile records the sizes and digests of the binaries in its directory.
	binariesFile = "binaries.json"
	// partPrefix marks incomplete files and directories.
	partPrefix = ".part-"
	// maxJournal is the maximum size of the journal, in bytes.
	maxJournal = 1 << 20
)

// Disk is the on-disk release store. It is safe for concurrent use.
type Disk struct {
	dir string
	log *slog.Logger

	mu      sync.Mutex
	journal Journal
}

// Open reads the journal, rolls back any interrupted update and deletes unneeded files. If the journal is unreadable,
// the node falls back to its installed binary.
func Open(dir string, log *slog.Logger) *Disk {
	d := &Disk{dir: dir, log: log}
	j, err := readJournal(filepath.Join(dir, journalFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Error("failed to read release journal; using the installed binary", "err", err)
	}
	d.journal = j
	if err := d.Update(func(j Journal) Journal { return j.AfterRecovery(time.Now()) }); err != nil {
		log.Error("failed to write release journal", "err", err)
	}
	d.sweep()
	return d
}

func readJournal(path string) (Journal, error) {
	f, err := os.Open(path)
	if err != nil {
		return Journal{}, err
	}
	defer func() { _ = f.Close() }()
	var j Journal
	// Allow unknown fields, which a supervisor of another release may have written.
	if err := json.NewDecoder(io.LimitReader(f, maxJournal)).Decode(&j); err != nil {
		return Journal{}, fleet.NewError(fleet.ErrCorrupt, "journal", "%s is corrupt: %v", path, err)
	}
	return j, nil
}

// Journal returns the current journal.
func (d *Disk) Journal() Journal {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.journal
}

// Update applies next to the journal and persists the result durably. On error the update remains in memory, but the
// disk still has the previous journal.
func (d *Disk) Update(next func(Journal) Journal) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	before, err := json.Marshal(d.journal)
	if err != nil {
		return fmt.Errorf("encode journal: %w", err)
	}
	d.journal = next(d.journal)
	b, err := json.Marshal(d.journal)
	if err != nil {
		return fmt.Errorf("encode journal: %w", err)
	}
	if string(b) == string(before) {
		return nil
	}
	if err := os.MkdirAll(d.dir, 0o700); err != nil {
		return fmt.Errorf("write journal: %w", err)
	}
	if err := atomicfile.Write(filepath.Join(d.dir, journalFile), b, 0o600); err != nil {
		return fmt.Errorf("write %s: %w", journalFile, err)
	}
	return nil
}

// Binary returns the path of a release's binary after verifying its digest, so a corrupt file is never run.
func (d *Disk) Binary(version, name string) (string, error) {
	p, err := d.readBinaries(version)
	if err != nil {
		return "", err
	}
	c := &p.Worker
	if name == Supervisor {
		c = p.Supervisor
	}
	if c == nil {
		return "", fleet.NewError(fleet.ErrNotFound, "release", "release %s has no %s", version, name)
	}
	path := filepath.Join(d.dir, version, name)
	return path, verifyFile(path, *c)
}

// Has reports whether the release's binaries are stored and intact.
func (d *Disk) Has(version string, p fleet.Binaries) bool {
	have, err := d.readBinaries(version)
	if err != nil || have.Worker != p.Worker || (have.Supervisor == nil) != (p.Supervisor == nil) {
		return false
	}
	_, err = d.Binary(version, Worker)
	if err == nil && p.Supervisor != nil {
		_, err = d.Binary(version, Supervisor)
	}
	return err == nil
}

func (d *Disk) readBinaries(version string) (fleet.Binaries, error) {
	var p fleet.Binaries
	b, err := os.ReadFile(filepath.Join(d.dir, version, binariesFile))
	if err != nil {
		return p, fmt.Errorf("release %s: %w", version, err)
	}
	if err := json.Unmarshal(b, &p); err != nil {
		return p, fleet.NewError(fleet.ErrCorrupt, "release", "release %s is corrupt: %v", version, err)
	}
	return p, nil
}

// Add verifies the files downloaded to the paths from PartPath and durably installs them as a release.
func (d *Disk) Add(version string, p fleet.Binaries) error {
	dir := filepath.Join(d.dir, partPrefix+version)
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o700)); err != nil {
		return fmt.Errorf("add release %s: %w", version, err)
	}
	files := map[string]fleet.Content{Worker: p.Worker}
	if p.Supervisor != nil {
		files[Supervisor] = *p.Supervisor
	}
	for name, c := range files {
		if err := d.install(filepath.Join(dir, name), c); err != nil {
			return fmt.Errorf("add release %s: %w", version, err)
		}
	}
	b, err := json.Marshal(p)
	if err == nil {
		err = atomicfile.Write(filepath.Join(dir, binariesFile), b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("add release %s: %w", version, err)
	}
	to := filepath.Join(d.dir, version)
	if err := errors.Join(os.RemoveAll(to), os.Rename(dir, to)); err != nil {
		return fmt.Errorf("add release %s: %w", version, err)
	}
	return atomicfile.SyncDir(d.dir)
}

// PartPath returns the download path for c. An existing file is a partial download.
func (d *Disk) PartPath(c fleet.Content) string {
	return filepath.Join(d.dir, partPrefix+c.Digest.Hex())
}

// Sweep deletes partial files and the releases that the journal no longer needs.
func (d *Disk) Sweep() { d.sweep() }

func (d *Disk) sweep() {
	j := d.Journal()
	entries, err := os.ReadDir(d.dir)
	if err != nil {
		return // the directory does not exist yet
	}
	for _, e := range entries {
		name := e.Name()
		switch {
		case name == journalFile, j.needs(name):
			continue
		case strings.HasPrefix(name, partPrefix) && j.State == fleet.SupervisorStaging:
			continue // the download will be resumed
		}
		if err := os.RemoveAll(filepath.Join(d.dir, name)); err != nil {
			d.log.Warn("failed to delete unused release file", "name", name, "err", err)
		}
	}
}

// install verifies a downloaded file and moves it to its final path.
func (d *Disk) install(to string, c fleet.Content) error {
	part := d.PartPath(c)
	if err := verifyFile(part, c); err != nil {
		return errors.Join(err, os.Remove(part)) // restart the download next time
	}
	f, err := os.Open(part)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Chmod(0o700), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(part, to)
}

// verifyFile checks the size and digest of a file.
func verifyFile(path string, c fleet.Content) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	sum := sha256.New()
	n, err := io.Copy(sum, io.LimitReader(f, c.Size+1))
	if err != nil {
		return err
	}
	if n != c.Size || hex.EncodeToString(sum.Sum(nil)) != c.Digest.Hex() {
		return fleet.NewError(fleet.ErrCorrupt, "binary", "%s does not match the released binary", filepath.Base(path))
	}
	return nil
}
