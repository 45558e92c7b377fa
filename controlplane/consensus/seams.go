package consensus

import (
	"context"
	"errors"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

// Seams replaces a member's network and storage so that fault tests can break them on fake time. It is only for tests.
type Seams struct {
	// Stream carries Raft traffic. It is closed on shutdown.
	Stream raft.StreamLayer
	// Logs, Stable and Snapshots, if set, replace the files in Options.Dir.
	Logs      raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	// Applied replaces the persisted applied index.
	Applied uint64
}

// OpenOn is like Open but uses the given seams.
func OpenOn(o Options, s Seams) (*Node, error) {
	o = o.withDefaults()
	if err := o.validate(); err != nil {
		return nil, err
	}
	if s.Logs == nil {
		return openOnDisk(o, s)
	}
	transport, disconnect := newNetworkTransport(s.Stream, newLogger(o.Telemetry.Logger))
	stable := &stableStore{StableStore: s.Stable}
	n, err := open(o, backend{
		logs: s.Logs, stable: stable, snapshots: s.Snapshots, transport: transport, appliedIndex: s.Applied,
		disconnect: disconnect, release: func() error { stable.close(); return nil },
	})
	if err != nil {
		return nil, errors.Join(err, disconnect())
	}
	return n, nil
}

func openOnDisk(o Options, s Seams) (*Node, error) {
	if o.Dir == "" {
		return nil, fleet.Invalid("dir", "a log directory is required")
	}
	log := newLogger(o.Telemetry.Logger)
	d, err := openDisk(o, log)
	if err != nil {
		return nil, err
	}
	transport, disconnect := newNetworkTransport(s.Stream, log)
	stable := &stableStore{StableStore: d.wal}
	n, err := open(o, backend{
		logs: d.wal, stable: stable, snapshots: d.snaps, transport: transport, mark: d.mark, applied: d.applied,
		appliedIndex: d.appliedIndex,
		disconnect:   disconnect, release: func() error { stable.close(); return d.close() },
	})
	if err != nil {
		return nil, errors.Join(err, disconnect(), d.close())
	}
	return n, nil
}

// Crash stops the member without transferring leadership, to simulate a crash in fault tests.
func (n *Node) Crash(ctx context.Context) error {
	n.closeOnce.Do(func() { n.closeErr = n.stop(ctx, false) })
	return n.closeErr
}
