// Package atomicfile replaces files so that readers, and the system after a crash, see either the old or the new
// content.
//
// The content is written to a temporary file in the destination's directory, synced, and renamed over the destination.
// The rename survives a power loss only after the directory has been synced too. A failed write removes its temporary
// file, but a killed process leaves it behind; see [IsTemp].
//
// The new file has the given permissions (before umask), even if the file that it replaces had others.
package atomicfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/renameio/v2"
)

// Write atomically and durably replaces the file at path with data.
func Write(path string, data []byte, perm fs.FileMode) error {
	return WriteFunc(path, perm, Bytes(data))
}

// WriteFunc is like Write, but fill writes the content. It must not close the file. If it fails, the destination is
// unchanged.
func WriteFunc(path string, perm fs.FileMode, fill func(*os.File) error) error {
	if err := Replace(path, perm, fill); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// Replace is like WriteFunc but does not sync the directory, so a power loss may restore the old content. Use it to
// write many files before a single SyncDir.
func Replace(path string, perm fs.FileMode, fill func(*os.File) error) error {
	// renameio.WriteFile would keep the permissions of an existing file, and by default renameio prefers os.TempDir.
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)), renameio.WithPermissions(perm))
	if err != nil {
		return err
	}
	if err = fill(f.File); err == nil {
		err = f.CloseAtomicallyReplace()
	}
	if cleanupErr := f.Cleanup(); cleanupErr != nil {
		return errors.Join(err, cleanupErr)
	}
	return err
}

// Bytes returns a fill function that writes data.
func Bytes(data []byte) func(*os.File) error {
	return func(f *os.File) error {
		_, err := f.Write(data)
		return err
	}
}

// Rename renames a file or directory that is already synced, and syncs the directory that contains newPath.
func Rename(oldPath, newPath string) error {
	if err := os.Rename(oldPath, newPath); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(newPath))
}

// SyncDir makes the creation, renaming and removal of the files in dir durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err == nil {
		err = errors.Join(d.Sync(), d.Close())
	}
	if err != nil {
		return fmt.Errorf("sync directory: %w", err)
	}
	return nil
}

// IsTemp reports whether a file name has the form of this package's temporary files: a dot, the destination's name and
// a random number. Other programs use such names too, so delete matches only from a directory that the caller owns.
func IsTemp(name string) bool {
	return strings.HasPrefix(name, ".") && strings.TrimRight(name, "0123456789") != name
}
