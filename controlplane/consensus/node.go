package consensus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

// transferTimeout limits the leadership transfer in Close.
const transferTimeout = 2 * time.Second

// Node is a running Raft member. It is safe for concurrent use.
type Node struct {
	member    fleet.MemberID
	log       *slog.Logger
	raft      *raft.Raft
	fsm       *trackedFSM
	logs      raft.LogStore
	advertise raft.ServerAddress
	backend   backend

	leadership leadership
	gate       proposalGate
	// closing is closed on shutdown to release callers that wait for Raft.
	closing chan struct{}
	wg      sync.WaitGroup

	closeOnce sync.Once
	closeErr  error

	// barrier is the last barrier applied locally. All entries up to its index are in the state machine.
	barrierMu sync.Mutex
	barrier   struct{ term, index uint64 }
}

// backend is the storage and transport of a Node. Tests on fake time use in-memory implementations.
type backend struct {
	logs      raft.LogStore
	stable    raft.StableStore
	snapshots raft.SnapshotStore
	transport transport
	mark      *watermark
	// applied is the watermark of the state machine, and appliedIndex its value at startup. Both are zero for an
	// in-memory log.
	applied      *watermark
	appliedIndex uint64
	// dial connects to another member's Raft port. It is nil for an in-memory transport.
	dial func(raft.ServerAddress, time.Duration) (net.Conn, error)
	// recheck closes connections that are no longer authorized. It is nil for an in-memory transport.
	recheck func()
	// disconnect closes all connections so that a slow peer cannot block Raft's shutdown.
	disconnect func() error
	// release closes the storage and unlocks the directory after Raft has stopped.
	release func() error
}

// Open starts the member stored in o.Dir. It locks the directory, verifies the log and snapshots, listens on the Raft
// port, and resumes the stored configuration. A new member is idle until Bootstrap is called or a leader adds it.
//
// It returns fleet.ErrInvalid for invalid options, fleet.ErrConflict if the directory or port is in use, and
// fleet.ErrCorrupt if the log or a snapshot is corrupt.
func Open(o Options) (*Node, error) {
	o = o.withDefaults()
	if err := errors.Join(o.validate(), o.validateDisk()); err != nil {
		return nil, err
	}
	log := newLogger(o.Telemetry.Logger)
	d, err := openDisk(o, log)
	if err != nil {
		return nil, err
	}
	stream, err := listen(o, rejectionCounter(o.Telemetry))
	if err != nil {
		return nil, errors.Join(err, d.close())
	}
	transport, disconnect := newNetworkTransport(stream, log)
	stable := &stableStore{StableStore: d.wal}
	n, err := open(o, backend{
		logs: d.wal, stable: stable, snapshots: d.snaps, transport: transport, mark: d.mark,
		applied: d.applied, appliedIndex: d.appliedIndex, dial: stream.Dial, recheck: stream.recheck, disconnect: disconnect,
		release: func() error { stable.close(); return d.close() },
	})
	if err != nil {
		return nil, errors.Join(err, disconnect(), d.close())
	}
	return n, nil
}

// newNetworkTransport returns a Raft transport over stream and a function that closes all of its connections.
func newNetworkTransport(stream raft.StreamLayer, log hclog.Logger) (transport, func() error) {
	t := networkTransport{raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, MaxPool: maxPool, Timeout: ioTimeout, Logger: log.Named("transport"),
	})}
	return t, func() error {
		t.CloseStreams()
		return errors.Join(t.Close(), stream.Close())
	}
}

// open starts a member on the given backend. o must be valid and have defaults applied. On error, the caller must close
// the backend.
func open(o Options, p backend) (*Node, error) {
	if o.wrapLog != nil {
		p.logs = o.wrapLog(p.logs)
	}
	tel := o.Telemetry
	watched := &monitoredLog{mark: p.mark, health: tel.Health, log: tel.Logger}
	verified := &verifiedLog{
		LogStore: p.logs, every: o.VerifyEvery,
		onMismatch: watched.markCorrupt, log: tel.Logger, ranges: tel.Counter("edgefleet_raft_log_ranges_verified_total"),
	}
	watched.LogStore = verified
	cached, err := raft.NewLogCache(entryCache, watched)
	if err != nil {
		return nil, fmt.Errorf("cache log entries: %w", err)
	}
	closing := make(chan struct{})
	n := &Node{
		member: o.Member, log: tel.Logger, logs: cached, backend: p,
		fsm: &trackedFSM{
			fsm: o.FSM, log: tel.Logger, observe: applySeconds(tel), mark: p.applied,
			growth: newLogGrowth(o.SnapshotBytes), closing: closing,
		},
		advertise: p.transport.LocalAddr(),
		closing:   closing,
	}
	if err := n.fsm.resume(p, p.appliedIndex); err != nil {
		return nil, fmt.Errorf("recover the state of member %s: %w", o.Member, err)
	}
	n.leadership.changed = make(chan struct{})
	notify := make(chan bool, 1)
	in := newRPCFilter(p.transport)
	p.transport = in
	if err := verified.start(); err != nil {
		return nil, err
	}
	n.backend.release = func() error { return errors.Join(verified.close(), p.release()) }
	if n.raft, err = newRaft(o.config(notify), n.fsm, cached, p); err != nil {
		return nil, errors.Join(fmt.Errorf("start raft on member %s: %w", o.Member, err), verified.close())
	}
	verified.raft.Store(n.raft)
	n.wg.Go(func() { in.run(n) })
	n.wg.Go(func() { n.watchLeadership(notify) })
	n.wg.Go(func() { n.runCompaction(o.TrailingLogs) })
	n.registerMetrics(tel)
	return n, nil
}

// newRaft calls raft.NewRaft and converts a panic to an error. NewRaft panics, before starting any goroutine, if it
// cannot read an entry that follows the snapshot.
func newRaft(c *raft.Config, fsm raft.FSM, logs raft.LogStore, p backend) (r *raft.Raft, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			r, err = nil, fmt.Errorf("%w: %v", fleet.ErrCorrupt, cause)
		}
	}()
	return raft.NewRaft(c, fsm, logs, p.stable, p.snapshots, p.transport)
}

// Bootstrap creates a new cluster with this member as its only voter. It is called once per cluster and returns
// fleet.ErrConflict if the member already has state.
func (n *Node) Bootstrap() error {
	err := n.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{
		ID: raft.ServerID(n.member), Address: n.advertise, Suffrage: raft.Voter,
	}}}).Error()
	if errors.Is(err, raft.ErrCantBootstrap) {
		return fleet.NewError(fleet.ErrConflict, "dir",
			"member %s already belongs to a cluster: bootstrap requires an empty directory", n.member)
	}
	if err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	return nil
}

// Recheck closes Raft connections to peers that are no longer authorized. Connections are long-lived and are otherwise
// only authorized during the handshake.
func (n *Node) Recheck() {
	if n.backend.recheck != nil {
		n.backend.recheck()
	}
}

// Addr returns the advertised Raft address.
func (n *Node) Addr() string { return string(n.advertise) }

// Snapshot takes a local snapshot and compacts the log. It is a no-op if nothing was applied since the last snapshot.
func (n *Node) Snapshot() error {
	err := n.raft.Snapshot().Error()
	if err == nil || errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return fmt.Errorf("take snapshot: %w", err)
}

// Close stops the member. A leader first tries to transfer leadership, which shortens the gap from an election timeout
// to milliseconds. Close then cancels leader loops, closes connections, waits for Raft, closes the log and unlocks the
// directory. If ctx ends before Raft stops, the log stays open, fleet.ErrTimeout is returned, and the process should
// exit.
func (n *Node) Close(ctx context.Context) error {
	n.closeOnce.Do(func() { n.closeErr = n.stop(ctx, true) })
	return n.closeErr
}

func (n *Node) stop(ctx context.Context, transferLeadership bool) error {
	if transferLeadership && n.IsLeader() && n.hasOtherVoters() {
		transfer, cancel := context.WithTimeout(ctx, transferTimeout)
		if err := n.TransferLeadership(transfer, ""); err != nil {
			n.log.WarnContext(ctx, "failed to transfer leadership before shutdown", "err", err)
		}
		cancel()
	}
	close(n.closing)
	n.leadership.end()
	stopping := n.raft.Shutdown()
	err := n.backend.disconnect()
	stopped := make(chan error, 1)
	go func() { stopped <- stopping.Error() }()
	select {
	case stopErr := <-stopped:
		n.wg.Wait()
		return errors.Join(err, stopErr, n.backend.release())
	case <-ctx.Done():
		return errors.Join(err, fmt.Errorf("%w: raft did not stop: %w", fleet.ErrTimeout, ctx.Err()))
	}
}

// hasOtherVoters reports whether the configuration has a voter besides this member.
func (n *Node) hasOtherVoters() bool {
	for _, s := range n.configuration().Servers {
		if s.Suffrage == raft.Voter && s.ID != raft.ServerID(n.member) {
			return true
		}
	}
	return false
}
