package consensus

import (
	"log/slog"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
)

// WithLogStore inserts wrap between Raft and the write-ahead log.
func WithLogStore(o Options, wrap func(raft.LogStore) raft.LogStore) Options {
	o.wrapLog = wrap
	return o
}

// WithSegmentBytes sets the segment size of the write-ahead log.
func WithSegmentBytes(o Options, n int) Options {
	o.segmentBytes = n
	return o
}

// LoopbackTransport is an in-memory Raft transport or a wrapper of it.
type LoopbackTransport = transport

// OpenInMemory starts a member without disk or network, for use in a synctest bubble.
func OpenInMemory(o Options, transport LoopbackTransport) (*Node, error) {
	o = o.withDefaults()
	if err := o.validate(); err != nil {
		return nil, err
	}
	store := raft.NewInmemStore()
	return open(o, backend{
		logs: store, stable: store, snapshots: raft.NewInmemSnapshotStore(), transport: transport,
		disconnect: transport.Close, release: func() error { return nil },
	})
}

// FirstIndex returns the index of the oldest log entry.
func FirstIndex(n *Node) (uint64, error) { return n.logs.FirstIndex() }

// NewLogger exposes newLogger.
func NewLogger(l *slog.Logger) hclog.Logger { return newLogger(l) }

// AddChecksum exposes addChecksum.
func AddChecksum(entry []byte) []byte { return addChecksum(entry) }

// CutChecksum exposes cutChecksum.
func CutChecksum(b []byte) ([]byte, error) { return cutChecksum(b) }

// NewSegments exposes newSegments.
func NewSegments(dir string) types.SegmentFiler { return newSegments(dir) }

// OpenWAL exposes openWAL.
func OpenWAL(dir string, meta *metadb.BoltMetaDB, segmentBytes int) (*wal.WAL, error) {
	return openWAL(dir, meta, segmentBytes, hclog.NewNullLogger())
}

// NewStableStore wraps s in a stableStore and returns its close function.
func NewStableStore(s raft.StableStore) (store raft.StableStore, end func()) {
	st := &stableStore{StableStore: s}
	return st, st.close
}

// NewPipeline exposes newPipeline.
func NewPipeline(p raft.AppendPipeline) raft.AppendPipeline { return newPipeline(p) }
