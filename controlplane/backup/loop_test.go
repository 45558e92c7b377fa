package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/snapshot"
	"github.com/edgefleet/edgefleet/observability"
)

// numbered returns a snapshot function that uses successive values of n as the index.
func numbered(n *atomic.Uint64) func(context.Context, io.Writer) (snapshot.Envelope, error) {
	return func(_ context.Context, w io.Writer) (snapshot.Envelope, error) {
		i := n.Add(1)
		return snapshot.Write(w, snapshot.Envelope{Cluster: "c1", Index: i, Time: time.Now().UTC(), Member: "m1"},
			func(string) (fleet.Sealed, error) { return fleet.Sealed{}, nil },
			func(w io.Writer) error { _, err := fmt.Fprintln(w, i); return err })
	}
}

// startLoop starts an hourly backup loop and returns it with a stop function.
func startLoop(t *testing.T, target backup.Target, retain int, scratch string, n *atomic.Uint64) (*backup.Loop, func()) {
	t.Helper()
	l := backup.NewLoop(backup.LoopOptions{
		Target: target, Destination: "test destination", Member: "m1", Cluster: "c1", Interval: time.Hour,
		Retain: retain, Scratch: scratch, Telemetry: observability.Discard(), Now: time.Now, Take: numbered(n),
	})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- l.Run(ctx) }()
	return l, func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

// verifyNewest verifies the newest backup and returns its index.
func verifyNewest(t *testing.T, l *backup.Loop) (uint64, error) {
	t.Helper()
	_, r, err := l.Newest(t.Context())
	if err != nil {
		return 0, err
	}
	e, err := snapshot.Verify(r)
	return e.Index, errors.Join(err, r.Close())
}

// truncatingTarget reports success but stores only half of a backup.
type truncatingTarget struct {
	backup.Target
	on atomic.Bool
}

func (c *truncatingTarget) Put(ctx context.Context, name string, r io.Reader, size int64) error {
	if c.on.Load() {
		r, size = io.LimitReader(r, size/2), size/2
	}
	return c.Target.Put(ctx, name, r, size)
}

func TestLoop_CorruptUploadKeepsGoodBackup(t *testing.T) {
	dir, scratch := t.TempDir(), t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		var n atomic.Uint64
		target := &truncatingTarget{Target: backup.Directory(dir)}
		l, stop := startLoop(t, target, 1, scratch, &n)
		time.Sleep(time.Minute)
		target.on.Store(true)
		time.Sleep(90 * time.Minute)
		if i, err := verifyNewest(t, l); err != nil || i != 1 {
			t.Errorf("newest backup = %d, %v, want the intact backup 1", i, err)
		}
		if st := l.Status(); st.Last == nil || st.Last.Index != 1 || !strings.Contains(st.Error, "verify backup") ||
			len(st.Retained) != 1 {
			t.Errorf("%+v", st)
		}
		target.on.Store(false)
		time.Sleep(2 * time.Minute)
		if st, created := l.Status(), n.Load(); st.Error != "" || st.Last == nil || st.Last.Index != created ||
			len(st.Retained) != 1 {
			t.Errorf("%+v after %d", st, created)
		}
		stop()
	})
}

// unreadableTarget fails every read while on is set.
type unreadableTarget struct {
	backup.Target
	on atomic.Bool
}

func (u *unreadableTarget) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if u.on.Load() {
		return nil, io.ErrClosedPipe
	}
	return u.Target.Get(ctx, name)
}

func TestLoop_UnverifiedUploadKeepsGoodBackup(t *testing.T) {
	dir, scratch := t.TempDir(), t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		var n atomic.Uint64
		target := &unreadableTarget{Target: backup.Directory(dir)}
		l, stop := startLoop(t, target, 1, scratch, &n)
		time.Sleep(time.Minute)
		target.on.Store(true)
		time.Sleep(90 * time.Minute)
		if st := l.Status(); len(st.Retained) != 2 || st.Error == "" {
			t.Errorf("while reads fail: got %+v, want both backups and an error", st)
		}
		target.on.Store(false)
		time.Sleep(2 * time.Minute)
		if st := l.Status(); len(st.Retained) != 1 || st.Error != "" {
			t.Errorf("after verification: got %+v, want one backup and no error", st)
		}
		stop()
	})
}

func TestLoop_ReplacesCorruptBackup(t *testing.T) {
	dir, scratch := t.TempDir(), t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		target := backup.Directory(dir)
		var n atomic.Uint64
		n.Store(4)
		var file bytes.Buffer
		e, err := numbered(&n)(t.Context(), &file)
		if err != nil {
			t.Fatal(err)
		}
		name := "edgefleet-c1-" + e.Time.Format("20060102T150405Z") + "-000000000005.snapshot"
		if err := target.Put(t.Context(), name, io.LimitReader(&file, 100), 100); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		l, stop := startLoop(t, target, 3, scratch, &n)
		time.Sleep(time.Minute)
		if i, err := verifyNewest(t, l); err != nil || i != 6 {
			t.Errorf("newest backup = %d, %v, want 6", i, err)
		}
		stop()
	})
}

func TestLoop_PrunesFutureBackupsFirst(t *testing.T) {
	dir, scratch := t.TempDir(), t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		target := backup.Directory(dir)
		for i := range 3 { // written by a leader with a wrong clock
			if err := target.Put(t.Context(), fmt.Sprintf("edgefleet-c1-20990101T0%d0000Z-%012d.snapshot", i, i),
				strings.NewReader("x"), 1); err != nil {
				t.Fatal(err)
			}
		}
		var n atomic.Uint64
		l, stop := startLoop(t, target, 3, scratch, &n)
		time.Sleep(4*time.Hour + time.Minute)
		st := l.Status()
		var retained []uint64
		for _, b := range st.Retained {
			retained = append(retained, b.Index)
		}
		if got := fmt.Sprint(retained); got != "[3 4 5]" || st.Error != "" {
			t.Errorf("retained %s, want [3 4 5] (error: %s)", got, st.Error)
		}
		if i, err := verifyNewest(t, l); err != nil || i != 5 {
			t.Errorf("newest backup = %d, %v, want 5", i, err)
		}
		stop()
	})
}

// A FIFO without a writer blocks like an unavailable network file system.
func TestDirectory_HonorsContext(t *testing.T) {
	dir := t.TempDir()
	if err := syscall.Mkfifo(filepath.Join(dir, "a"), 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		r, err := backup.Directory(dir).Get(ctx, "a")
		if err == nil {
			_, err = io.Copy(io.Discard, r)
			err = errors.Join(err, r.Close())
		}
		done <- err
	}()
	t.Cleanup(func() { // release the blocked goroutine
		if fd, err := syscall.Open(filepath.Join(dir, "a"), syscall.O_RDWR, 0); err == nil {
			_ = syscall.Close(fd)
		}
	})
	select {
	case err := <-done:
		if !errors.Is(err, fleet.ErrTimeout) || !strings.Contains(err.Error(), dir) {
			t.Errorf("%v", err)
		}
	case <-time.After(20 * time.Second):
		t.Error("Get() did not return after its context ended")
	}
}

func TestBucket_RereadsCredentials(t *testing.T) {
	s := serve(t)
	creds := filepath.Join(t.TempDir(), "later")
	target, err := backup.Location{
		Destination: "https://" + s.host + "/backups", Region: "us-east-1", CredentialsFile: creds, CAFile: s.ca,
	}.Open()
	if err != nil {
		t.Fatalf("Open() with a missing credentials file: %v", err)
	}
	if _, err := target.List(t.Context()); err == nil || !strings.Contains(err.Error(), creds) {
		t.Errorf("%v", err)
	}
	write(t, creds, "key-id\nthe-secret\n")
	if _, err := target.List(t.Context()); err != nil {
		t.Error(err)
	}
}
