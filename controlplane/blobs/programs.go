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
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// Programs keeps the files of releases of the edge hosts' programs on a member's disk, named by digest. They are large: they go
// from disk to socket, and never as a whole through memory. The state says which ones there are; a member gets what it lacks
// from another, and forgets what no release names any more. With the others away it is tried again.
type Programs struct {
	Dir   string
	State *state.Store
	// Fetch writes a file of another member to w; it is verified here.
	Fetch  func(ctx context.Context, d fleet.Digest, w io.Writer) error
	Logger *slog.Logger
	Now    func() time.Time
	// Limit bounds the directory, in bytes; default 16 GiB.
	Limit int64

	mu sync.Mutex
	// arriving counts files that are being written, verified has those whose content was compared with their name.
	arriving int64
	verified map[fleet.Digest]bool
}

const (
	// programsLimit is the default of Programs.Limit.
	programsLimit = 16 << 30
	// unlisted is for how long a file is kept that no release names: it is uploaded before its release is published.
	unlisted = 24 * time.Hour
	// verifyPause is how often all files are compared with their names, because disks fail.
	verifyPause = 6 * time.Hour
	partPrefix  = ".part-"
)

func (p *Programs) path(d fleet.Digest) string { return filepath.Join(p.Dir, d.Hex()) }

// Put stores what write writes, if it has the digest: durably, and whole or not at all.
func (p *Programs) Put(d fleet.Digest, write func(io.Writer) error) error {
	if err := d.Validate(); err != nil {
		return err
	}
	if p.Has(d) {
		return nil
	}
	if err := p.admit(); err != nil {
		return err
	}
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.arriving--
	}()
	tmp, err := os.CreateTemp(p.Dir, partPrefix+"*")
	if err != nil {
		return fmt.Errorf("store program: %w", err)
	}
	sum := sha256.New()
	err = write(&limited{w: io.MultiWriter(tmp, sum), left: fleet.MaxBinaryBytes})
	if got := fleet.Digest("sha256:" + hex.EncodeToString(sum.Sum(nil))); err == nil && got != d {
		err = fleet.Invalid("digest", "what arrived has the digest %s, not %s: send it again", got.Short(), d.Short())
	}
	if err = errors.Join(err, tmp.Sync(), tmp.Close()); err == nil {
		err = install(tmp.Name(), p.path(d))
	}
	if err != nil {
		_ = os.Remove(tmp.Name())
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.note(d)
	return nil
}

func (p *Programs) note(d fleet.Digest) {
	if p.verified == nil {
		p.verified = map[fleet.Digest]bool{}
	}
	p.verified[d] = true
}

// admit refuses a file for which there may be no room: each that arrives counts as the largest there may be.
func (p *Programs) admit() error {
	if err := os.MkdirAll(p.Dir, 0o700); err != nil {
		return fmt.Errorf("store program: %w", err)
	}
	files, err := os.ReadDir(p.Dir)
	if err != nil {
		return fmt.Errorf("store program: %w", err)
	}
	var used int64
	for _, f := range files {
		if info, err := f.Info(); err == nil && !strings.HasPrefix(f.Name(), partPrefix) {
			used += info.Size()
		}
	}
	limit := p.Limit
	if limit == 0 {
		limit = programsLimit
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if used+(p.arriving+1)*fleet.MaxBinaryBytes > limit {
		return fleet.NewError(fleet.ErrTooLarge, "releases", "the programs of releases take %d MiB on this member, of %d at most: withdraw releases that nobody runs, and their files go within %s", used>>20, limit>>20, unlisted)
	}
	p.arriving++
	return nil
}

// limited refuses more than left bytes.
type limited struct {
	w    io.Writer
	left int64
}

// Write implements io.Writer.
func (l *limited) Write(b []byte) (int, error) {
	if l.left -= int64(len(b)); l.left < 0 {
		return 0, fleet.NewError(fleet.ErrTooLarge, "size", "the file has more than %d bytes", int64(fleet.MaxBinaryBytes))
	}
	return l.w.Write(b)
}

// Has reports whether this member holds a file, whole.
func (p *Programs) Has(d fleet.Digest) bool {
	f, err := p.Open(d)
	if err == nil {
		_ = f.Close()
	}
	return err == nil
}

// Open opens a file that this member holds, else it is ErrNotFound.
func (p *Programs) Open(d fleet.Digest) (*os.File, error) {
	missing := fleet.NewError(fleet.ErrNotFound, "digest", "this member does not hold the file %s (now)", d.Short())
	if d.Validate() != nil {
		return nil, missing
	}
	f, err := os.Open(p.path(d))
	if err != nil {
		return nil, missing
	}
	p.mu.Lock()
	known := p.verified[d]
	p.mu.Unlock()
	if known {
		return f, nil
	}
	sum := sha256.New()
	_, err = io.Copy(sum, f)
	if _, again := f.Seek(0, io.SeekStart); err != nil || again != nil || hex.EncodeToString(sum.Sum(nil)) != d.Hex() {
		_ = f.Close()
		_ = os.Remove(p.path(d)) // damaged: it would be read again each time that somebody asks
		return nil, missing
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.note(d)
	return f, nil
}

// Executable is the path at which a program can be run that this member holds, else it is ErrNotFound.
func (p *Programs) Executable(d fleet.Digest) (string, error) {
	f, err := p.Open(d)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	if err := f.Chmod(0o700); err != nil {
		return "", fmt.Errorf("make program %s executable: %w", d.Short(), err)
	}
	return p.path(d), nil
}

// Run gets what the state names and this member lacks, and removes what it names no more, until ctx ends.
func (p *Programs) Run(ctx context.Context) error {
	verified := p.Now()
	for {
		if p.Now().Sub(verified) >= verifyPause {
			p.mu.Lock()
			clear(p.verified)
			p.mu.Unlock()
			verified = p.Now()
		}
		ws := p.State.Watch(state.NodeReleases)
		pause := verifyPause
		if err := p.fill(ctx); err != nil && ctx.Err() == nil {
			p.Logger.WarnContext(ctx, "files of releases are missing on this member, trying again", "err", err)
			pause = fetchPause
		}
		wait, cancel := context.WithTimeout(ctx, pause)
		_ = ws.WatchCtx(wait) // or the pause is over
		cancel()
		if ctx.Err() != nil {
			return nil
		}
	}
}

func (p *Programs) fill(ctx context.Context) error {
	published, _ := p.State.Read().NodeReleases()
	named := map[string]bool{}
	var missing error
	for _, r := range published.Releases() {
		for _, c := range r.Contents() {
			if named[c.Digest.Hex()] {
				continue
			}
			named[c.Digest.Hex()] = true
			if p.Has(c.Digest) {
				continue
			}
			if err := p.Put(c.Digest, func(w io.Writer) error { return p.Fetch(ctx, c.Digest, w) }); err != nil {
				missing = errors.Join(missing, fmt.Errorf("release %s: %w", r.Version, err))
			}
		}
	}
	return errors.Join(missing, p.sweep(named))
}

// sweep removes files that no release names, and what broke off.
func (p *Programs) sweep(named map[string]bool) error {
	files, err := os.ReadDir(p.Dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, f := range files {
		info, gone := f.Info()
		if gone != nil || named[f.Name()] || p.Now().Sub(info.ModTime()) < unlisted {
			continue
		}
		err = errors.Join(err, os.Remove(filepath.Join(p.Dir, f.Name())))
	}
	return err
}
