// Package storetest is a conformance suite for the documented contract of certmagic.Storage. It is run against every
// certstore backend.
package storetest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/caddyserver/certmagic"
)

// Run runs the suite. first must be empty, and second must share its backend, as the storage of another process would.
func Run(t *testing.T, first, second certmagic.Storage) {
	t.Helper()
	t.Run("values", func(t *testing.T) { testValues(t, first, second) })
	t.Run("directories", func(t *testing.T) { testDirectories(t, first) })
	t.Run("missing keys", func(t *testing.T) { testMissingKeys(t, first) })
	t.Run("concurrent writers", func(t *testing.T) { testConcurrentWriters(t, first, second) })
	t.Run("locks", func(t *testing.T) { testLocks(t, first, second) })
	t.Run("leases", func(t *testing.T) { testLeases(t, first, second) })
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func testValues(t *testing.T, first, second certmagic.Storage) {
	ctx := t.Context()
	for _, value := range []string{"first", "second", ""} {
		must(t, first.Store(ctx, "values/a", []byte(value)))
		for _, s := range []certmagic.Storage{first, second} {
			got, err := s.Load(ctx, "values/a")
			if err != nil || string(got) != value {
				t.Errorf("Load() = %q, %v, want %q", got, err, value)
			}
			info, err := s.Stat(ctx, "values/a")
			if err != nil || info.Key != "values/a" || !info.IsTerminal || info.Size != int64(len(value)) ||
				info.Modified.IsZero() {
				t.Errorf("Stat() = %+v, %v", info, err)
			}
		}
	}
	must(t, second.Delete(ctx, "values/a"))
	if first.Exists(ctx, "values/a") {
		t.Error("value exists after Delete")
	}
}

func testDirectories(t *testing.T, s certmagic.Storage) {
	ctx := t.Context()
	for _, k := range []string{"d/a", "d/b/c", "d/b/d/e", "db"} {
		must(t, s.Store(ctx, k, []byte("v")))
	}
	for _, tt := range []struct {
		dir       string
		recursive bool
		want      []string
	}{
		{"d", false, []string{"d/a", "d/b"}},
		{"d", true, []string{"d/a", "d/b", "d/b/c", "d/b/d", "d/b/d/e"}},
		{"d/b", false, []string{"d/b/c", "d/b/d"}},
	} {
		got, err := s.List(ctx, tt.dir, tt.recursive)
		must(t, err)
		if slices.Sort(got); !slices.Equal(got, tt.want) {
			t.Errorf("list %s, recursive %v: %v, want %v", tt.dir, tt.recursive, got, tt.want)
		}
	}
	for key, want := range map[string]bool{"d": true, "d/b": true, "d/b/c": true, "d/": true, "d/c": false, "b": false} {
		if s.Exists(ctx, key) != want {
			t.Errorf("Exists(%q) = %v", key, !want)
		}
	}
	if info, err := s.Stat(ctx, "d/b"); err != nil || info.IsTerminal {
		t.Errorf("Stat(directory) = %+v, %v", info, err)
	}
	must(t, s.Delete(ctx, "d/b"))
	got, err := s.List(ctx, "d", true)
	if err != nil || !slices.Equal(got, []string{"d/a"}) || !s.Exists(ctx, "db") {
		t.Errorf("List() after deleting a directory = %v, %v", got, err)
	}
}

func testMissingKeys(t *testing.T, s certmagic.Storage) {
	ctx := t.Context()
	_, load := s.Load(ctx, "missing/x")
	_, stat := s.Stat(ctx, "missing/x")
	_, list := s.List(ctx, "missing", true)
	for op, err := range map[string]error{"load": load, "stat": stat, "list": list} {
		if !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: %v", op, err)
		}
	}
	must(t, s.Delete(ctx, "missing/x"))
	if s.Exists(ctx, "missing/x") {
		t.Error("Exists() = true for a missing key")
	}
}

func testConcurrentWriters(t *testing.T, first, second certmagic.Storage) {
	var wg sync.WaitGroup
	for i, s := range []certmagic.Storage{first, second, first, second} {
		wg.Go(func() {
			for n := range 5 {
				if err := s.Store(t.Context(), "concurrent/x",
					fmt.Appendf(nil, "value %d from writer %d", n, i)); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	a, err := first.Load(t.Context(), "concurrent/x")
	must(t, err)
	if b, err := second.Load(t.Context(), "concurrent/x"); err != nil || string(a) != string(b) ||
		!strings.HasPrefix(string(a), "value 4 from writer ") {
		t.Errorf("stores disagree on the last write: %q and %q, %v", a, b, err)
	}
}

func testLocks(t *testing.T, first, second certmagic.Storage) {
	ctx := t.Context()
	for _, waiter := range []certmagic.Storage{first, second} {
		must(t, first.Lock(ctx, "l"))
		must(t, waiter.Lock(ctx, "other"))
		must(t, waiter.Unlock(ctx, "other"))
		if try, ok := waiter.(certmagic.TryLocker); ok {
			if taken, err := try.TryLock(ctx, "l"); taken || err != nil {
				t.Errorf("TryLock() on a held lock = %v, %v", taken, err)
			}
		}
		short, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		if err := waiter.Lock(short, "l"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Lock() = %v, want context.DeadlineExceeded", err)
		}
		cancel()
		got := make(chan error, 1)
		go func() { got <- waiter.Lock(ctx, "l") }()
		canceled, cancelNow := context.WithCancel(ctx)
		cancelNow()
		must(t, first.Unlock(canceled, "l")) // a canceled context must not prevent unlocking
		must(t, <-got)
		must(t, waiter.Unlock(ctx, "l"))
		if err := waiter.Unlock(ctx, "l"); err == nil {
			t.Error("Unlock() of a free lock succeeded")
		}
	}
	counter := 0
	var wg sync.WaitGroup
	for i := range 6 {
		wg.Go(func() {
			s := []certmagic.Storage{first, second}[i%2]
			if err := s.Lock(ctx, "n"); err != nil {
				t.Error(err)
				return
			}
			counter++ // protected by the lock under test
			if err := s.Unlock(ctx, "n"); err != nil {
				t.Error(err)
			}
		})
	}
	if wg.Wait(); counter != 6 {
		t.Errorf("counter = %d, want 6", counter)
	}
}

func testLeases(t *testing.T, first, second certmagic.Storage) {
	r, ok := first.(certmagic.LockLeaseRenewer)
	if !ok {
		t.Fatal("storage does not implement certmagic.LockLeaseRenewer")
	}
	ctx := t.Context()
	must(t, first.Lock(ctx, "lease"))
	must(t, r.RenewLockLease(ctx, "lease", time.Minute))
	if err := second.(certmagic.LockLeaseRenewer).RenewLockLease(ctx, "lease", time.Minute); err == nil { //nolint:forcetypeassert // both stores have the same type
		t.Error("a store that does not hold the lock renewed its lease")
	}
	must(t, first.Unlock(ctx, "lease"))
	if err := r.RenewLockLease(ctx, "lease", time.Minute); err == nil {
		t.Error("the lease of a free lock was renewed")
	}
}
