package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

// trackedFSM wraps the state machine and tracks the last applied command. raft.AppliedIndex is not sufficient, because
// it includes entries that are only queued for the state machine.
//
// trackedFSM also persists that index. Raft learns the commit index from a leader, so a member restarted without a
// quorum would otherwise be limited to its last snapshot. resume uses the persisted index to restore the previous
// state.
type trackedFSM struct {
	fsm     raft.FSM
	log     *slog.Logger
	observe func(time.Duration)
	// mark persists the applied index. It is nil for an in-memory log. It is not synced, because a stale mark only
	// makes resume replay fewer entries.
	mark *watermark
	// growth counts every applied command.
	growth *logGrowth

	mu sync.Mutex
	// applied is the last applied command, recovered the last command replayed before Raft started, and delivered the
	// last entry received from Raft.
	applied, recovered, delivered uint64
	// changed is closed by the next Apply. It is nil if there are no waiters.
	changed chan struct{}
	// restores counts the leader snapshots that replaced the state.
	restores int
	// closing is closed on shutdown.
	closing <-chan struct{}
}

// Apply implements raft.FSM. A state machine panic is logged with the log position and then terminates the process (see
// the package comment).
func (f *trackedFSM) Apply(l *raft.Log) any {
	return f.ApplyBatch([]*raft.Log{l})[0]
}

// ApplyBatch implements raft.BatchingFSM. It persists the applied index and wakes waiters once per batch.
func (f *trackedFSM) ApplyBatch(logs []*raft.Log) []any {
	f.mu.Lock()
	recovered := f.recovered
	f.delivered = logs[len(logs)-1].Index
	f.mu.Unlock()
	results, fresh := make([]any, len(logs)), make([]*raft.Log, 0, len(logs))
	positions := make([]int, 0, len(logs))
	for i, l := range logs {
		// Skip entries that resume replayed. No caller waits for their results.
		if l.Type == raft.LogCommand && l.Index > recovered {
			fresh, positions = append(fresh, l), append(positions, i)
		}
	}
	if len(fresh) == 0 {
		return results
	}
	for i, r := range f.apply(fresh) {
		results[positions[i]] = r
	}
	f.setApplied(fresh[len(fresh)-1].Index)
	return results
}

// apply passes commands to the state machine, as one batch if it supports batching.
func (f *trackedFSM) apply(logs []*raft.Log) (results []any) {
	start, done := time.Now(), false
	defer func() {
		if !done {
			first, last := logs[0], logs[len(logs)-1]
			f.log.ErrorContext(context.Background(), "failed to apply a committed entry, halting this member",
				"first_index", first.Index, "index", last.Index, "term", last.Term, "bytes", len(last.Data))
		}
	}()
	if batching, ok := f.fsm.(raft.BatchingFSM); ok {
		results = batching.ApplyBatch(logs)
	} else {
		for _, l := range logs {
			results = append(results, f.fsm.Apply(l))
		}
	}
	done = true
	f.growth.add(logs)
	perEntry := time.Since(start) / time.Duration(len(logs))
	for range logs {
		f.observe(perEntry)
	}
	return results
}

// setApplied records that the command at index was applied and wakes waiters.
func (f *trackedFSM) setApplied(index uint64) {
	if f.mark != nil {
		if err := f.mark.raise(index); err != nil {
			f.log.DebugContext(context.Background(), "failed to persist the applied index", "err", err)
		}
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.applied = index
	if f.changed != nil {
		close(f.changed)
		f.changed = nil
	}
}

// resume restores the newest snapshot and replays the following commands up to appliedIndex. It runs before Raft
// starts.
func (f *trackedFSM) resume(p backend, appliedIndex uint64) error {
	metas, err := p.snapshots.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	next := uint64(1)
	if len(metas) > 0 {
		_, r, err := p.snapshots.Open(metas[0].ID)
		if err == nil {
			err = f.fsm.Restore(r)
		}
		if err != nil {
			return fmt.Errorf("%w: restore snapshot %s: %w", fleet.ErrCorrupt, metas[0].ID, err)
		}
		next = metas[0].Index + 1
	}
	for ; next <= appliedIndex; next++ {
		var l raft.Log
		switch err := p.logs.GetLog(next, &l); {
		case errors.Is(err, raft.ErrLogNotFound):
			return nil // a snapshot replaced the log
		case err != nil:
			return fmt.Errorf("read log entry %d: %w", next, err)
		case l.Type == raft.LogCommand:
			f.apply([]*raft.Log{&l})
			f.setApplied(next)
			f.recovered = next
		}
	}
	return nil
}

// Snapshot implements raft.FSM. Raft labels a snapshot with the last index it delivered, so no snapshot is taken until
// Raft has caught up with the replayed entries.
func (f *trackedFSM) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	ahead, restores := f.delivered < f.recovered, f.restores
	f.mu.Unlock()
	if ahead {
		return nil, raft.ErrNothingNewToSnapshot
	}
	s, err := f.fsm.Snapshot()
	if err != nil {
		return nil, err
	}
	f.growth.reset()
	return throttledSnapshot{s, &snapshotThrottle{
		closing: f.closing, urgent: func() bool { return f.growth.entriesAtLimit() > 0 },
		replaced: func() bool { return f.restoreCount() != restores },
	}}, nil
}

// restoreCount returns how many leader snapshots have replaced the state.
func (f *trackedFSM) restoreCount() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.restores
}

// Restore implements raft.FSM. It is called only with a snapshot from the leader.
func (f *trackedFSM) Restore(r io.ReadCloser) error {
	f.mu.Lock()
	f.recovered = 0
	f.restores++
	f.mu.Unlock()
	f.growth.reset()
	return f.fsm.Restore(r)
}

// wait blocks until the command at index is applied or ctx is done.
func (f *trackedFSM) wait(ctx context.Context, index uint64) error {
	for {
		f.mu.Lock()
		if f.applied >= index {
			f.mu.Unlock()
			return nil
		}
		if f.changed == nil {
			f.changed = make(chan struct{})
		}
		changed := f.changed
		f.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
