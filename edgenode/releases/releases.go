// Package releases keeps the programs of an edge host's releases on its disk, and the journal of which one runs.
//
// It owns the directory: one directory for each release, at most two good ones and the one that is on its way, and the journal,
// which survives a power cut at each step. It asks nobody and runs nothing: package supervise does. With a disk that cannot be written a
// host goes on with the release that it has, and takes no other.
package releases

import (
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
)

// The names of a release's programs.
const (
	Worker     = "edgenode"
	Supervisor = "edgesupervisor"
)

const (
	journalFile = "journal.json"
	// programsFile says what the programs beside it are.
	programsFile = "programs.json"
	// partPrefix is that of files and directories that are not whole yet.
	partPrefix = ".part-"
	// maxJournal bounds the journal when it is read, in bytes.
	maxJournal = 1 << 20
)

// Disk is the directory of releases. Its methods may be called at once.
type Disk struct {
	dir string
	log *slog.Logger

	mu      sync.Mutex
	journal Journal
}

// Open reads the journal, takes back what was not finished when the host ended, and removes what is needed no more. A journal that
// cannot be read is no reason not to serve: the host begins with the program that it was installed with.
func Open(dir string, log *slog.Logger) *Disk {
	d := &Disk{dir: dir, log: log}
	j, err := read(filepath.Join(dir, journalFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Error("journal of releases not read: the installed program runs", "err", err)
	}
	d.journal = j
	if err := d.Change(func(j Journal) Journal { return j.Recovered(time.Now()) }); err != nil {
		log.Error("journal of releases not written", "err", err)
	}
	d.sweep()
	return d
}

func read(path string) (Journal, error) {
	f, err := os.Open(path)
	if err != nil {
		return Journal{}, err
	}
	defer func() { _ = f.Close() }()
	var j Journal
	// Not strict: the supervisor before or after this one may know other fields.
	if err := json.NewDecoder(io.LimitReader(f, maxJournal)).Decode(&j); err != nil {
		return Journal{}, fleet.NewError(fleet.ErrCorrupt, "journal", "%s is damaged: %v", path, err)
	}
	return j, nil
}

// Journal is what became of the host's releases up to now.
func (d *Disk) Journal() Journal {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.journal
}

// Change writes the next entry of the journal. When it returns nil the entry survives a power cut; with an error it holds for this life
// of the supervisor only, and the disk has the one before.
func (d *Disk) Change(next func(Journal) Journal) error {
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
	return writeFile(d.dir, journalFile, b)
}

// Program is the path of a program of a release that is on the disk. It reads the whole file: what a disk damaged does not run.
func (d *Disk) Program(version, name string) (string, error) {
	p, err := d.programs(version)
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
	return path, check(path, *c)
}

// Has reports whether the disk has the programs of a release whole.
func (d *Disk) Has(version string, p fleet.Binaries) bool {
	have, err := d.programs(version)
	if err != nil || have.Worker != p.Worker || (have.Supervisor == nil) != (p.Supervisor == nil) {
		return false
	}
	_, err = d.Program(version, Worker)
	if err == nil && p.Supervisor != nil {
		_, err = d.Program(version, Supervisor)
	}
	return err == nil
}

func (d *Disk) programs(version string) (fleet.Binaries, error) {
	var p fleet.Binaries
	b, err := os.ReadFile(filepath.Join(d.dir, version, programsFile))
	if err != nil {
		return p, fmt.Errorf("release %s: %w", version, err)
	}
	if err := json.Unmarshal(b, &p); err != nil {
		return p, fleet.NewError(fleet.ErrCorrupt, "release", "release %s is damaged: %v", version, err)
	}
	return p, nil
}

// Add makes a release of files that Part named. They are verified once more, and whole on the disk when it returns nil.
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
		if err := d.place(filepath.Join(dir, name), c); err != nil {
			return fmt.Errorf("add release %s: %w", version, err)
		}
	}
	b, err := json.Marshal(p)
	if err == nil {
		err = writeFile(dir, programsFile, b)
	}
	if err != nil {
		return fmt.Errorf("add release %s: %w", version, err)
	}
	to := filepath.Join(d.dir, version)
	if err := errors.Join(os.RemoveAll(to), os.Rename(dir, to)); err != nil {
		return fmt.Errorf("add release %s: %w", version, err)
	}
	return syncDir(d.dir)
}

// Part is where a file is to be written that is fetched; what is there already is its beginning.
func (d *Disk) Part(c fleet.Content) string { return filepath.Join(d.dir, partPrefix+c.Digest.Hex()) }

// Sweep removes the releases that the journal needs no more, and what was not finished.
func (d *Disk) Sweep() { d.sweep() }

func (d *Disk) sweep() {
	j := d.Journal()
	entries, err := os.ReadDir(d.dir)
	if err != nil {
		return // there is none yet
	}
	for _, e := range entries {
		name := e.Name()
		switch {
		case name == journalFile, j.keeps(name):
			continue
		case strings.HasPrefix(name, partPrefix) && j.State == fleet.SupervisorStaging:
			continue // the download goes on where it ended
		}
		if err := os.RemoveAll(filepath.Join(d.dir, name)); err != nil {
			d.log.Warn("what is left of a release not removed", "name", name, "err", err)
		}
	}
}
