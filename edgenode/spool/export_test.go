package spool

import (
	"errors"
	"os"
	"sync/atomic"
	"syscall"
)

// Record format functions exported for tests.
var (
	AppendRecord = appendRecord
	DecodeRecord = decodeRecord
	Scan         = scan
)

// OpenOn opens a spool whose segments are on the given disk.
func OpenOn(o Options, d *Disk) (*Spool, error) { return open(o, d) }

// Crash closes all files without flushing or saving, as if the process were killed.
func (s *Spool) Crash() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range s.journals {
		_ = j.close()
	}
	s.journals = nil
}

// Disk is a file system with injectable failures. A failing write leaves half of its bytes, as on a full disk.
type Disk struct {
	FailCreate, FailWrite, FailSync atomic.Bool
	Syncs                           atomic.Int64
	// KillAt is the step at which the process is killed, or 0 for never. There is a step before and after each
	// operation.
	KillAt int64
	steps  atomic.Int64
}

// step kills the process at step KillAt.
func (d *Disk) step() {
	if d.steps.Add(1) == d.KillAt {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {}
	}
}

func (d *Disk) create(path string) (file, error) {
	if d.FailCreate.Load() {
		return nil, syscall.ENOSPC
	}
	d.step()
	defer d.step()
	f, err := diskFiles{}.create(path)
	if err != nil {
		return nil, err
	}
	return failingFile{f.(*os.File), d}, nil
}

type failingFile struct {
	*os.File
	d *Disk
}

func (f failingFile) WriteAt(b []byte, off int64) (int, error) {
	f.d.step()
	defer f.d.step()
	if f.d.FailWrite.Load() {
		n, err := f.File.WriteAt(b[:len(b)/2], off)
		return n, errors.Join(err, syscall.ENOSPC)
	}
	return f.File.WriteAt(b, off)
}

// Truncate fails along with writes, so the remains of a failed write stay in the file.
func (f failingFile) Truncate(size int64) error {
	if f.d.FailWrite.Load() || f.d.FailSync.Load() {
		return syscall.EIO
	}
	return f.File.Truncate(size)
}

func (f failingFile) Sync() error {
	f.d.step()
	defer f.d.step()
	f.d.Syncs.Add(1)
	if f.d.FailSync.Load() {
		return syscall.EIO
	}
	return f.File.Sync()
}
