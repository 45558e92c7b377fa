package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

// maxPendingCalls limits the number of file system calls that may be blocked at once.
const maxPendingCalls = 8

// directory stores backups in a local directory, typically a mount shared by all members. Calls to an unavailable
// network mount cannot be interrupted, so they are abandoned when their context ends.
type directory struct {
	path string
	// calls is a semaphore for calls that may block.
	calls chan struct{}
}

// Directory returns a Target that stores backups in path. The directory is created on the first Put.
func Directory(path string) Target { return directory{path, make(chan struct{}, maxPendingCalls)} }

// withContext runs call and returns its result, or a timeout error if ctx ends first.
func (d directory) withContext(ctx context.Context, call func() error) error {
	select {
	case d.calls <- struct{}{}:
	case <-ctx.Done():
		return d.timeoutError(ctx)
	}
	done := make(chan error, 1)
	go func() {
		defer func() { <-d.calls }()
		done <- call()
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return d.timeoutError(ctx)
	}
}

func (d directory) timeoutError(ctx context.Context) error {
	return fleet.NewError(fleet.ErrTimeout, "backup.destination",
		"backup directory %s did not respond in time (%v): check that it is mounted", d.path, ctx.Err())
}

// Put implements Target.
func (d directory) Put(ctx context.Context, name string, r io.Reader, _ int64) error {
	return d.withContext(ctx, func() error { return d.put(name, r) })
}

func (d directory) put(name string, r io.Reader) error {
	if err := os.MkdirAll(d.path, 0o700); err != nil {
		return fmt.Errorf("create backup directory: %w", err)
	}
	d.sweep()
	f, err := os.CreateTemp(d.path, tempPrefix+"*") // created with mode 0600
	if err != nil {
		return fmt.Errorf("write backup: %w", err)
	}
	_, err = io.Copy(f, r)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), filepath.Join(d.path, name))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("write backup %s: %w", name, err), os.Remove(f.Name()))
	}
	return atomicfile.SyncDir(d.path)
}

const (
	// tempPrefix marks partially written files, which are deleted after tempMaxAge. Package atomicfile is not used
	// because its temporary names could match the files of other programs in a shared directory.
	tempPrefix = ".tmp-"
	tempMaxAge = 24 * time.Hour
)

// sweep deletes temporary files left by a killed member. Failures are retried on the next Put.
func (d directory) sweep() {
	paths, _ := filepath.Glob(filepath.Join(d.path, tempPrefix+"*")) // Glob only fails on a bad pattern
	for _, path := range paths {
		if i, err := os.Stat(path); err == nil && time.Since(i.ModTime()) > tempMaxAge {
			_ = os.Remove(path)
		}
	}
}

// List implements Target.
func (d directory) List(ctx context.Context) ([]string, error) {
	found := make(chan []string, 1)
	err := d.withContext(ctx, func() error {
		names, err := d.list()
		found <- names
		return err
	})
	if err != nil {
		return nil, err
	}
	return <-found, nil
}

func (d directory) list() ([]string, error) {
	entries, err := os.ReadDir(d.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list backups: %w", err)
	}
	var names []string
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), tempPrefix) {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// Get implements Target.
func (d directory) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	r, w := io.Pipe()
	go func() {
		_ = w.CloseWithError(d.withContext(ctx, func() error { return d.copy(w, name) })) // always returns nil
	}()
	return r, nil
}

// copy writes the named backup to w. It stops when the pipe's reader is closed.
func (d directory) copy(w io.Writer, name string) error {
	f, err := os.Open(filepath.Join(d.path, filepath.Base(name)))
	if err != nil {
		return fmt.Errorf("open backup: %w", err)
	}
	_, err = io.Copy(w, f)
	return errors.Join(err, f.Close())
}

// Delete implements Target.
func (d directory) Delete(ctx context.Context, name string) error {
	return d.withContext(ctx, func() error {
		if err := os.Remove(filepath.Join(d.path, filepath.Base(name))); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("delete backup: %w", err)
		}
		return nil
	})
}
