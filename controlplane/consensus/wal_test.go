package consensus_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
)

// fullMeta is a metadata store that can simulate a full disk.
type fullMeta struct {
	metadb.BoltMetaDB
	full atomic.Bool
}

// CommitState implements types.MetaStore.
func (f *fullMeta) CommitState(s types.PersistentState) error {
	if f.full.Load() {
		return syscall.ENOSPC
	}
	return f.BoltMetaDB.CommitState(s)
}

func entry(i uint64) *raft.Log {
	return &raft.Log{Index: i, Term: 1, Data: fmt.Appendf(nil, "entry %d", i)}
}

const smallSegment = 1 << 10

// interruptRotation leaves a log whose last segment is sealed but not recorded as sealed. It returns the last index.
func interruptRotation(t *testing.T, dir string) (stored uint64) {
	t.Helper()
	meta := &fullMeta{}
	w, err := wal.Open(dir, wal.WithMetaStore(meta), wal.WithSegmentFiler(consensus.NewSegments(dir)),
		wal.WithSegmentSize(smallSegment))
	if err != nil {
		t.Fatal(err)
	}
	meta.full.Store(true)
	for err == nil {
		if err = w.StoreLog(entry(stored + 1)); err == nil {
			stored++
		}
	}
	if !errors.Is(err, types.ErrSealed) || stored == 0 {
		t.Fatalf("%d entries, then %v", stored, err)
	}
	if err := errors.Join(w.Close(), meta.Close()); err != nil {
		t.Fatal(err)
	}
	return stored
}

// checkAppendable opens the log, checks its last index and appends to it. A second round covers the repaired log.
func checkAppendable(t *testing.T, dir string, stored uint64) {
	t.Helper()
	for range 2 {
		meta := &metadb.BoltMetaDB{}
		w, err := consensus.OpenWAL(dir, meta, smallSegment)
		if err != nil {
			t.Fatal(err)
		}
		if last, err := w.LastIndex(); err != nil || last != stored {
			t.Fatalf("LastIndex() = %d, %v, want %d", last, err, stored)
		}
		for range 40 { // enough to rotate again
			stored++
			if err := w.StoreLog(entry(stored)); err != nil {
				t.Fatalf("entry %d: %v", stored, err)
			}
		}
		for i := uint64(1); i <= stored; i++ {
			var l raft.Log
			if err := w.GetLog(i, &l); err != nil || string(l.Data) != string(entry(i).Data) {
				t.Fatalf("entry %d reads %q, %v", i, l.Data, err)
			}
		}
		if err := errors.Join(w.Close(), meta.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

func TestWAL_FinishesInterruptedRotation(t *testing.T) {
	dir := t.TempDir()
	checkAppendable(t, dir, interruptRotation(t, dir))
}

func TestWAL_RollsBackTornSeal(t *testing.T) {
	for _, cut := range []int64{-8, 0, 4, 40, 84} { // offsets from the index frame header to just before the commit frame
		t.Run(fmt.Sprint(cut), func(t *testing.T) {
			dir := t.TempDir()
			stored := interruptRotation(t, dir)
			meta := &metadb.BoltMetaDB{}
			state, err := meta.Load(dir)
			if err != nil {
				t.Fatal(err)
			}
			tail := state.Segments[len(state.Segments)-1]
			w, err := consensus.NewSegments(dir).RecoverTail(tail)
			if err != nil {
				t.Fatal(err)
			}
			_, index, err := w.Sealed()
			err = errors.Join(err, w.Close(), meta.Close(),
				os.Truncate(filepath.Join(dir, segment.FileName(tail)), int64(index)+cut))
			if err != nil {
				t.Fatal(err)
			}
			checkAppendable(t, dir, stored-1) // the entry written with the index was never acknowledged
		})
	}
}

// The log must reopen after uncommitted entries are truncated, including repeatedly.
func TestWAL_ReopensAfterTruncation(t *testing.T) {
	dir := t.TempDir()
	open := func(use func(raft.LogStore)) {
		t.Helper()
		meta := &metadb.BoltMetaDB{}
		w, err := consensus.OpenWAL(dir, meta, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		use(w)
		if err := errors.Join(w.Close(), meta.Close()); err != nil {
			t.Fatal(err)
		}
	}
	store := func(from, to uint64) func(raft.LogStore) {
		return func(w raft.LogStore) {
			for i := from; i <= to; i++ {
				if err := w.StoreLog(entry(i)); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	expectLast := func(last uint64) func(raft.LogStore) {
		return func(w raft.LogStore) {
			for i := uint64(1); i <= last; i++ {
				var l raft.Log
				if err := w.GetLog(i, &l); err != nil || string(l.Data) != string(entry(i).Data) {
					t.Fatalf("entry %d of %d: %q %v", i, last, l.Data, err)
				}
			}
			if got, err := w.LastIndex(); err != nil || got != last {
				t.Fatalf("LastIndex() = %d, want %d (error: %v)", got, last, err)
			}
			if err := w.GetLog(last+1, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
				t.Fatalf("GetLog(truncated entry) error = %v, want ErrLogNotFound", err)
			}
		}
	}
	truncate := func(from, to uint64) func(raft.LogStore) {
		return func(w raft.LogStore) {
			if err := w.DeleteRange(from, to); err != nil {
				t.Fatal(err)
			}
		}
	}
	open(store(1, 9))
	open(truncate(8, 9))
	open(expectLast(7))
	open(truncate(6, 7)) // in an already truncated segment
	open(expectLast(5))
	open(store(6, 12))
	open(expectLast(12))
	open(truncate(4, 12)) // across two segments
	open(expectLast(3))
	open(store(4, 5))
	open(expectLast(5))
}
