package blobs

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/managed"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// Files stores release files on a member's disk, by digest: binaries, attachments and managed rules. It fetches
// missing files listed in the state from other members, with retries, and deletes files that no release references.
type Files struct {
	Dir   string
	State *state.Store
	// Fetch streams a file from another member to w. Files verifies the digest.
	Fetch  func(ctx context.Context, d fleet.Digest, w io.Writer) error
	Logger *slog.Logger
	Now    func() time.Time
	// Limit is the maximum size of the directory in bytes. The default is 16 GiB.
	Limit int64

	mu sync.Mutex
	// inFlight counts files being written. verified contains the files whose digest has been checked.
	inFlight int64
	verified map[fleet.Digest]bool
	// recent caches the most recently read managed rules, since all nodes of a group request the same release.
	recent []cachedRules
}

type cachedRules struct {
	digest  fleet.Digest
	content []byte
}

const (
	// defaultFilesLimit is the default for Files.Limit.
	defaultFilesLimit = 16 << 30
	// unlistedRetention is how long an unreferenced file is retained. Files are uploaded before their release is
	// published.
	unlistedRetention = 24 * time.Hour
	// verifyInterval is how often all files are reverified to detect disk corruption.
	verifyInterval = 6 * time.Hour
	// fetchRetry is the delay before retrying a failed fetch.
	fetchRetry = 10 * time.Second
	// maxRecent limits the cache of managed rules.
	maxRecent = 4
)

func (s *Files) path(d fleet.Digest) string { return filepath.Join(s.Dir, d.Hex()) }

// Put atomically and durably stores the output of write, provided that it has digest d.
func (s *Files) Put(d fleet.Digest, write func(io.Writer) error) error {
	if err := d.Validate(); err != nil {
		return err
	}
	if s.Has(d) {
		return nil
	}
	if err := s.reserve(); err != nil {
		return err
	}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.inFlight--
	}()
	err := atomicfile.WriteFunc(s.path(d), 0o600, func(f *os.File) error {
		sum := sha256.New()
		if err := write(&limitedWriter{w: io.MultiWriter(f, sum), remaining: fleet.MaxBinaryBytes}); err != nil {
			return err
		}
		if got := fleet.Digest("sha256:" + hex.EncodeToString(sum.Sum(nil))); got != d {
			return fleet.Invalid("digest", "the received file has digest %s, expected %s: upload it again",
				got.Short(), d.Short())
		}
		return nil
	})
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.markVerified(d)
	return nil
}

func (s *Files) markVerified(d fleet.Digest) {
	if s.verified == nil {
		s.verified = map[fleet.Digest]bool{}
	}
	s.verified[d] = true
}

// reserve reserves space for an upload. Each in-flight upload counts as the maximum file size.
func (s *Files) reserve() error {
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return fmt.Errorf("store release file: %w", err)
	}
	files, err := os.ReadDir(s.Dir)
	if err != nil {
		return fmt.Errorf("store release file: %w", err)
	}
	var used int64
	for _, f := range files {
		if info, err := f.Info(); err == nil && !atomicfile.IsTemp(f.Name()) {
			used += info.Size()
		}
	}
	limit := s.Limit
	if limit == 0 {
		limit = defaultFilesLimit
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if used+(s.inFlight+1)*fleet.MaxBinaryBytes > limit {
		return fleet.NewError(fleet.ErrTooLarge, "releases",
			"release files use %d MiB of the %d MiB limit on this member: withdraw releases that are no "+
				"longer in use, and their files are deleted within %s", used>>20, limit>>20, unlistedRetention)
	}
	s.inFlight++
	return nil
}

// limitedWriter fails once more than remaining bytes are written.
type limitedWriter struct {
	w         io.Writer
	remaining int64
}

// Write implements io.Writer.
func (l *limitedWriter) Write(b []byte) (int, error) {
	if l.remaining -= int64(len(b)); l.remaining < 0 {
		return 0, fleet.NewError(fleet.ErrTooLarge, "size", "the file exceeds %d bytes", int64(fleet.MaxBinaryBytes))
	}
	return l.w.Write(b)
}

// Has reports whether an intact copy of the file is stored.
func (s *Files) Has(d fleet.Digest) bool {
	f, err := s.Open(d)
	if err == nil {
		_ = f.Close()
	}
	return err == nil
}

// Open opens a stored file after verifying it, or returns fleet.ErrNotFound.
func (s *Files) Open(d fleet.Digest) (*os.File, error) {
	missing := errFileMissing(d)
	if d.Validate() != nil {
		return nil, missing
	}
	f, err := os.Open(s.path(d))
	if err != nil {
		return nil, missing
	}
	s.mu.Lock()
	known := s.verified[d]
	s.mu.Unlock()
	if known {
		return f, nil
	}
	sum := sha256.New()
	_, err = io.Copy(sum, f)
	if _, seekErr := f.Seek(0, io.SeekStart); err != nil || seekErr != nil || hex.EncodeToString(sum.Sum(nil)) != d.Hex() {
		_ = f.Close()
		_ = os.Remove(s.path(d)) // delete the corrupt file so that it is not rehashed on every request
		return nil, missing
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.markVerified(d)
	return f, nil
}

// Rules returns the content of a stored managed rules file, or fleet.ErrNotFound. A file larger than managed.MaxBytes,
// such as a binary, is not read and yields fleet.ErrTooLarge.
func (s *Files) Rules(d fleet.Digest) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.recent {
		if c.digest == d {
			return c.content, nil
		}
	}
	if d.Validate() != nil {
		return nil, errFileMissing(d)
	}
	info, err := os.Stat(s.path(d))
	if err != nil {
		return nil, errFileMissing(d)
	}
	if info.Size() > managed.MaxBytes {
		return nil, fleet.NewError(fleet.ErrTooLarge, "content", "the managed rules have %d bytes; the limit is %d",
			info.Size(), managed.MaxBytes)
	}
	b, err := os.ReadFile(s.path(d))
	if err != nil || fleet.DigestOf(b) != d {
		delete(s.verified, d) // the next sync replaces a corrupt file
		return nil, errFileMissing(d)
	}
	s.recent = append([]cachedRules{{d, b}}, s.recent[:min(len(s.recent), maxRecent-1)]...)
	return b, nil
}

func errFileMissing(d fleet.Digest) error {
	return fleet.NewError(fleet.ErrNotFound, "digest", "file %s is not available on this member", d.Short())
}

// Digests returns the digests of the intact files, including uploads whose release is not published yet.
func (s *Files) Digests() []fleet.Digest {
	digests := []fleet.Digest{}
	entries, _ := os.ReadDir(s.Dir) // the directory is created by the first Put
	for _, e := range entries {
		if d := fleet.Digest("sha256:" + e.Name()); s.Has(d) {
			digests = append(digests, d)
		}
	}
	return digests
}

// Ensure fetches a file from another member unless it is already stored.
func (s *Files) Ensure(ctx context.Context, d fleet.Digest) error {
	return s.Put(d, func(w io.Writer) error { return s.Fetch(ctx, d, w) })
}

// Executable makes a stored binary executable and returns its path, or fleet.ErrNotFound.
func (s *Files) Executable(d fleet.Digest) (string, error) {
	f, err := s.Open(d)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	if err := f.Chmod(0o700); err != nil {
		return "", fmt.Errorf("make binary %s executable: %w", d.Short(), err)
	}
	return s.path(d), nil
}

// Run fetches missing files and deletes unreferenced files until ctx is done.
func (s *Files) Run(ctx context.Context) error {
	verified := s.Now()
	for {
		if s.Now().Sub(verified) >= verifyInterval {
			s.mu.Lock()
			clear(s.verified)
			s.mu.Unlock()
			verified = s.Now()
		}
		ws := s.State.Watch(state.NodeReleases)
		pause := verifyInterval
		if err := s.sync(ctx); err != nil && ctx.Err() == nil {
			s.Logger.WarnContext(ctx, "failed to fetch missing release files, retrying", "err", err)
			pause = fetchRetry
		}
		wait, cancel := context.WithTimeout(ctx, pause)
		_ = ws.WatchCtx(wait) // returns on a change or the timeout
		cancel()
		if ctx.Err() != nil {
			return nil
		}
	}
}

func (s *Files) sync(ctx context.Context) error {
	published, _ := s.State.Read().NodeReleases()
	referenced := map[string]bool{}
	var missing error
	for _, c := range published.Contents() {
		referenced[c.Digest.Hex()] = true
		missing = errors.Join(missing, s.Ensure(ctx, c.Digest))
	}
	return errors.Join(missing, s.sweep(referenced))
}

// sweep deletes old unreferenced and partial files.
func (s *Files) sweep(referenced map[string]bool) error {
	files, err := os.ReadDir(s.Dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, f := range files {
		info, statErr := f.Info()
		if statErr != nil || referenced[f.Name()] || s.Now().Sub(info.ModTime()) < unlistedRetention {
			continue
		}
		err = errors.Join(err, os.Remove(filepath.Join(s.Dir, f.Name())))
	}
	return err
}
