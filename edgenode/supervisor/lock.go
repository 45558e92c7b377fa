package supervisor

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/edgefleet/edgefleet/fleet"
)

const lockFile = "supervisor.lock"

// lockDir takes an exclusive lock on the data directory. The kernel releases it when the process exits.
func lockDir(dir string) (*os.File, error) {
	path := filepath.Join(dir, lockFile)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, syscall.EROFS) {
		f, err = os.Open(path) // a disk that became read-only still has everything needed to serve
	}
	if err != nil {
		return nil, fleet.Invalid("data_dir", "cannot lock the data directory: %v", err)
	}
	err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if err == nil {
		writePID(f)
		return f, nil
	}
	holder, readErr := io.ReadAll(io.LimitReader(f, 32))
	err = errors.Join(err, readErr, f.Close())
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return nil, fleet.NewError(fleet.ErrConflict, "data_dir", "another edgesupervisor (process %s) is using %s: stop it, or configure a different data_dir",
			strings.TrimSpace(string(holder)), dir)
	}
	return nil, fmt.Errorf("lock %s: %w", path, err)
}

// writePID writes the process ID to the lock file for use in lock conflict errors. Errors are ignored, because a full
// disk must not prevent serving.
func writePID(f *os.File) {
	if f.Truncate(0) == nil {
		_, _ = f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	}
}
