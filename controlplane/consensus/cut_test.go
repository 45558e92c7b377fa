package consensus_test

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/edgefleet/edgefleet/controlplane/consensus"
)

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
