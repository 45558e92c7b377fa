package state

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// Layout of Options.Dir: the current and previous manifests files, and a directory of blobs named by digest.
const (
	manifestsFile = "manifests.json"
	previousFile  = "manifests.previous.json"
	blobsDir      = "blobs"
	diskFormat    = 1
)

// maxInlineBytes limits the blobs stored inline in the manifests file. Inlining lets a small change sync one file
// instead of four.
const maxInlineBytes = 128 << 10

// maxManifestsFile is the maximum size of the manifests file, in bytes.
const maxManifestsFile = 64 << 20

// record is the content of the manifests file. Together with the blobs it suffices to rebuild the served state. Keys
// are stored only in encrypted form.
type record struct {
	Format int                               `json:"format"`
	Kinds  map[fleet.ManifestKind]recordKind `json:"kinds"`
	// Envelopes contains the group keys that the certificates in Kinds need, in epoch order.
	Envelopes []fleet.KeyEnvelope `json:"envelopes,omitempty"`
	// Incarnations contains the statements that verify the stored manifests, and the latest statement.
	Incarnations []fleet.SignedIncarnation `json:"incarnations,omitempty"`
	// Trust is the blob with the trusted TUF metadata.
	Trust fleet.Digest `json:"trust,omitempty"`
	// Blobs contains the inline blobs.
	Blobs [][]byte `json:"blobs,omitempty"`
}

// recordKind contains the served and previous manifests of a kind.
type recordKind struct {
	Current  fleet.SignedManifest  `json:"current"`
	Previous *fleet.SignedManifest `json:"previous,omitempty"`
	// Substitutes are the bundles that run in place of rejected bundles.
	Substitutes map[fleet.TenantID]fleet.Digest `json:"substitutes,omitempty"`
}

// disk reads and writes the state directory. Its contents are untrusted, so callers must verify signatures and digests.
type disk struct {
	dir string
	// inlineLimit is maxInlineBytes, except in tests.
	inlineLimit int

	mu sync.Mutex
	// inline contains the blobs to store in the manifests file. size is their total size.
	inline map[fleet.Digest][]byte
	size   int
	// filesWritten counts the blob files written since the last sweep. unsynced reports that their directory needs a
	// sync.
	filesWritten atomic.Int64
	unsynced     atomic.Bool
}

func openDisk(dir string) (*disk, error) {
	d := &disk{dir: dir, inlineLimit: maxInlineBytes, inline: map[fleet.Digest][]byte{}}
	d.unsynced.Store(true) // the previous worker may have exited before syncing
	if err := os.MkdirAll(filepath.Join(dir, blobsDir), 0o700); err != nil {
		return d, fmt.Errorf("open state directory: %w", err)
	}
	return d, nil
}

// read reads a manifests file and makes its inline blobs available. It returns fs.ErrNotExist if the file is missing.
func (d *disk) read(name string) (record, error) {
	b, err := readLimited(filepath.Join(d.dir, name), maxManifestsFile)
	if err != nil {
		return record{}, err
	}
	var r record
	if err := fleet.DecodeStrict(b, &r); err != nil {
		return record{}, fleet.NewError(fleet.ErrCorrupt, "manifests", "%s is corrupt: %v", name, err)
	}
	if r.Format != diskFormat {
		return record{}, fleet.NewError(fleet.ErrCorrupt, "manifests", "%s has format %d; this version reads %d", name,
			r.Format, diskFormat)
	}
	for _, b := range r.Blobs {
		d.addInline(fleet.DigestOf(b), b, maxManifestsFile)
	}
	return r, nil
}

// write durably stores r as the manifests file and retains the previous file. If it fails or is interrupted, at least
// one of the two files is intact. needed yields the blobs that r references.
func (d *disk) write(r record, needed iter.Seq[fleet.Digest]) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	inline, size := map[fleet.Digest][]byte{}, 0
	for digest := range needed {
		if b, ok := d.inline[digest]; ok && inline[digest] == nil {
			inline[digest], size = b, size+len(b)
		}
	}
	if size > d.inlineLimit/2 { // leave the other half for the next change
		for digest, b := range inline {
			if err := d.writeBlobFile(digest, b); err != nil {
				return err
			}
		}
		inline, size = map[fleet.Digest][]byte{}, 0
	}
	if d.unsynced.Load() {
		if err := atomicfile.SyncDir(filepath.Join(d.dir, blobsDir)); err != nil {
			return err
		}
		d.unsynced.Store(false)
	}
	r.Format, r.Blobs = diskFormat, slices.Collect(maps.Values(inline))
	if err := d.replace(r); err != nil {
		return err
	}
	d.inline, d.size = inline, size
	return nil
}

func (d *disk) replace(r record) error {
	b, err := json.Marshal(r) // not indented, because the manifest bytes are signed
	if err != nil {
		return fmt.Errorf("write manifests: %w", err)
	}
	current := filepath.Join(d.dir, manifestsFile)
	tmp, err := writeTemp(d.dir, b)
	if err != nil {
		return fmt.Errorf("write manifests: %w", err)
	}
	if err := os.Rename(current, filepath.Join(d.dir, previousFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("write manifests: %w", errors.Join(err, os.Remove(tmp)))
	}
	if err := os.Rename(tmp, current); err != nil {
		return fmt.Errorf("write manifests: %w", err)
	}
	return atomicfile.SyncDir(d.dir)
}

// blob returns the verified content of a blob. It deletes a corrupt file, so the blob is fetched again.
func (d *disk) blob(digest fleet.Digest) ([]byte, error) {
	if err := digest.Validate(); err != nil {
		return nil, err
	}
	d.mu.Lock()
	b, ok := d.inline[digest]
	d.mu.Unlock()
	if ok {
		return b, nil
	}
	b, err := readLimited(d.path(digest), fleet.MaxBundleBytes)
	if err != nil {
		return nil, err
	}
	if fleet.DigestOf(b) != digest {
		err := fleet.NewError(fleet.ErrCorrupt, "blob", "blob %s on disk is corrupt", digest.Short())
		return nil, errors.Join(err, os.Remove(d.path(digest)))
	}
	return b, nil
}

// putBlob stores verified content. It becomes durable when the manifests that reference it are written.
func (d *disk) putBlob(digest fleet.Digest, b []byte) error {
	if d.addInline(digest, b, d.inlineLimit) {
		return nil
	}
	return d.writeBlobFile(digest, b)
}

// addInline adds an inline blob. It returns false if the inline blobs would exceed limit bytes.
func (d *disk) addInline(digest fleet.Digest, b []byte, limit int) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	size := d.size - len(d.inline[digest]) + len(b)
	if size <= limit {
		d.inline[digest], d.size = b, size
	}
	return size <= limit
}

// writeBlobFile writes a blob to a separate file.
func (d *disk) writeBlobFile(digest fleet.Digest, b []byte) error {
	d.filesWritten.Add(1)
	d.unsynced.Store(true)
	if err := atomicfile.Replace(d.path(digest), 0o600, atomicfile.Bytes(b)); err != nil {
		return fmt.Errorf("store blob: %w", err)
	}
	return nil
}

// sweep deletes the blobs that are not in keep and any temporary files left by a crash.
func (d *disk) sweep(keep iter.Seq[fleet.Digest]) (kept int, _ error) {
	d.filesWritten.Store(0)
	names := map[string]bool{}
	for digest := range keep {
		names[digest.Hex()] = true
	}
	dir := filepath.Join(d.dir, blobsDir)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return len(names), fmt.Errorf("sweep blobs: %w", err)
	}
	var errs error
	for _, e := range entries {
		if !names[e.Name()] {
			if err := os.Remove(filepath.Join(dir, e.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
				errs = errors.Join(errs, err)
			}
		}
	}
	return len(names), errs
}

func (d *disk) path(digest fleet.Digest) string { return filepath.Join(d.dir, blobsDir, digest.Hex()) }

func readLimited(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, limit+1))
	if err != nil {
		return nil, err
	}
	if int64(len(b)) > limit {
		return nil, fleet.NewError(fleet.ErrCorrupt, "file", "%s is larger than %d bytes", filepath.Base(path), limit)
	}
	return b, nil
}

// writeTemp writes and syncs b to a new file in dir with mode 0600, and returns its path.
func writeTemp(dir string, b []byte) (string, error) {
	f, err := os.CreateTemp(dir, ".tmp-*")
	if err != nil {
		return "", err
	}
	_, err = f.Write(b)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return "", errors.Join(err, os.Remove(f.Name()))
	}
	return f.Name(), nil
}
