package blobs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// Files stores the content of managed rules releases on a member's disk, by digest. It fetches missing or corrupt
// content listed in the state from other members and retries until it succeeds. Meanwhile, nodes use another member.
type Files struct {
	Dir   string
	State *state.Store
	// Fetch downloads content from another member. Files verifies the digest.
	Fetch  func(ctx context.Context, d fleet.Digest) ([]byte, error)
	Logger *slog.Logger

	mu sync.Mutex
	// recent caches the most recently read content, since all nodes of a group request the same release.
	recent []content
}

type content struct {
	digest fleet.Digest
	bytes  []byte
}

const (
	// maxRecent limits Files.recent.
	maxRecent = 4
	// fetchRetry is the delay before retrying a failed fetch.
	fetchRetry = 10 * time.Second
)

func (f *Files) path(d fleet.Digest) string { return filepath.Join(f.Dir, d.Hex()) }

// Put stores content atomically and durably.
func (f *Files) Put(b []byte) error {
	d := fleet.DigestOf(b)
	if _, err := f.Blob(d); err == nil {
		return nil
	}
	if err := os.MkdirAll(f.Dir, 0o700); err != nil {
		return fmt.Errorf("store release: %w", err)
	}
	if err := atomicfile.Write(f.path(d), b, 0o600); err != nil {
		return fmt.Errorf("store release: %w", err)
	}
	return nil
}

// Blob returns stored content, or fleet.ErrNotFound.
func (f *Files) Blob(d fleet.Digest) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.recent {
		if c.digest == d {
			return c.bytes, nil
		}
	}
	missing := fleet.NewError(fleet.ErrNotFound, "digest", "content %s is not available on this member", d.Short())
	if d.Validate() != nil {
		return nil, missing
	}
	b, err := os.ReadFile(f.path(d))
	if err != nil || fleet.DigestOf(b) != d {
		return nil, missing
	}
	f.recent = append([]content{{d, b}}, f.recent[:min(len(f.recent), maxRecent-1)]...)
	return b, nil
}

// Run fetches missing content until ctx is done.
func (f *Files) Run(ctx context.Context) error {
	for {
		ws := f.State.Watch(state.Releases)
		pause := time.Hour // also detects files corrupted in the meantime
		if err := f.fetchMissing(ctx); err != nil && ctx.Err() == nil {
			f.Logger.WarnContext(ctx, "failed to fetch missing releases, retrying", "err", err)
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

func (f *Files) fetchMissing(ctx context.Context) error {
	var missing error
	for _, r := range f.State.Read().Releases() {
		if r.Withdrawn != nil {
			continue
		}
		if _, err := f.Blob(r.Digest); err == nil {
			continue
		}
		b, err := f.Fetch(ctx, r.Digest)
		if err == nil && fleet.DigestOf(b) != r.Digest {
			err = fleet.NewError(fleet.ErrCorrupt, "digest", "content from another member has the unexpected digest %s", fleet.DigestOf(b).Short())
		}
		if err == nil {
			err = f.Put(b)
		}
		if err != nil {
			missing = errors.Join(missing, fmt.Errorf("release %s: %w", r.Version, err))
		}
	}
	return missing
}
