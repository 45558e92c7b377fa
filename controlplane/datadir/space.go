package datadir

import (
	"fmt"
	"io"
	"syscall"

	"github.com/edgefleet/edgefleet/fleet"
)

// Free disk space thresholds. Below ReservedBytes there is no room for another log segment, events and a snapshot,
// so writes are about to fail.
const (
	lowFreeBytes  = 1 << 30
	ReservedBytes = 64 << 20
)

// freeBytes returns the available space on the file system of dir.
func freeBytes(dir string) (uint64, error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("stat file system of %s: %w", dir, err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}

// CheckSpace returns the cluster check for the free disk space.
func (d Dir) CheckSpace() fleet.Check {
	c := fleet.Check{Name: "disk of " + string(d.Member), State: fleet.CheckOK}
	available, err := freeBytes(d.Root)
	if err != nil {
		c.State, c.Detail = fleet.CheckFail, err.Error()
		return c
	}
	c.Detail = fmt.Sprintf("%d MiB free at %s", available>>20, d.Root)
	switch {
	case available < ReservedBytes:
		c.State = fleet.CheckFail
		c.Detail += ": free disk space now and restart the member; writes fail when the disk is full"
	case available < lowFreeBytes:
		c.State = fleet.CheckWarn
		c.Detail += fmt.Sprintf(": free disk space; writes may fail below %d MiB", ReservedBytes>>20)
	}
	return c
}

// GuardWriter wraps w, a file in the data directory, so that writes fail before they use the reserved space.
func (d Dir) GuardWriter(w io.Writer) io.Writer { return &spaceGuard{w: w, dir: d} }

// spaceGuard is a writer that fails before it would use the disk space reserved for the Raft log.
type spaceGuard struct {
	w   io.Writer
	dir Dir
	// remaining is the number of bytes until the next free space check.
	remaining int
}

// spaceCheckBytes is the number of bytes written between free space checks.
const spaceCheckBytes = 4 << 20

// Write implements io.Writer.
func (f *spaceGuard) Write(p []byte) (int, error) {
	if f.remaining -= len(p); f.remaining < 0 {
		if err := f.dir.RequireSpace(uint64(spaceCheckBytes + len(p))); err != nil {
			return 0, err
		}
		f.remaining = spaceCheckBytes
	}
	return f.w.Write(p)
}

// RequireSpace returns an error if writing n bytes would leave too little space for the Raft log.
func (d Dir) RequireSpace(n uint64) error {
	left, err := freeBytes(d.Root)
	if err == nil && left < ReservedBytes+n {
		err = fleet.NewError(fleet.ErrUnavailable, "data_dir",
			"only %d MiB are free at %s, but %d MiB are needed in addition to the %d MiB reserved for the log: free disk space",
			left>>20, d.Root, (n+1<<20-1)>>20, ReservedBytes>>20)
	}
	return err
}
