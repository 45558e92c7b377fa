package consensus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metrics"
	"github.com/hashicorp/raft-wal/verifier"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

// DefaultVerifyEvery is the default number of log entries per verified range.
const DefaultVerifyEvery = 4096

// verifiedLog checksums ranges of the log with raft-wal's verifier. The leader stores a range's checksum in its last
// entry, the checkpoint. Every member, including the leader, rereads the range from disk and compares. This detects a
// diverged log without a restart and distinguishes storage corruption from corruption in transit.
//
// Checkpoints are chosen by index, so verification adds no entries. Truncating the tail resets the verifier, because
// its running checksum would include the deleted entries.
type verifiedLog struct {
	raft.LogStore
	every uint64
	// raft is set once Raft has started.
	raft atomic.Pointer[raft.Raft]
	// onMismatch is called when a range fails verification.
	onMismatch func(error)
	log        *slog.Logger
	ranges     metric.Int64Counter

	mu      sync.Mutex
	current atomic.Pointer[verifier.LogStore]
}

// noCloseStore prevents the verifier from closing the wrapped store.
type noCloseStore struct{ raft.LogStore }

// IsMonotonic implements raft.MonotonicLogStore.
func (u noCloseStore) IsMonotonic() bool {
	m, ok := u.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

// start initializes the metric and creates the first verifier.
func (v *verifiedLog) start() error {
	v.count(context.Background(), 0, "ok")
	return v.reset()
}

// reset replaces the verifier. Late reports from the previous verifier are ignored because their entries may have been
// deleted.
func (v *verifiedLog) reset() error {
	var store *verifier.LogStore // assigned before the first append, and thus before the first report
	store = verifier.NewLogStore(noCloseStore{v.LogStore}, v.isCheckpoint, func(r verifier.VerificationReport) {
		if v.current.Load() == store {
			v.report(r)
		}
	}, &metrics.NoOpCollector{})
	return v.replace(store)
}

func (v *verifiedLog) replace(next *verifier.LogStore) error {
	if last := v.current.Swap(next); last != nil {
		return last.Close()
	}
	return nil
}

// close stops the verifier and leaves the wrapped store open.
func (v *verifiedLog) close() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.replace(nil)
}

// isCheckpoint reports whether l ends a range. Only the leader chooses checkpoints by index. A follower recognizes them
// by the extension that the leader wrote to the entry.
func (v *verifiedLog) isCheckpoint(l *raft.Log) (bool, error) {
	r := v.raft.Load()
	return len(l.Extensions) > 0 || l.Index%v.every == 0 && r != nil && r.State() == raft.Leader, nil
}

func (v *verifiedLog) report(r verifier.VerificationReport) {
	ctx := context.Background()
	var mismatch verifier.ErrChecksumMismatch
	result := "ok"
	switch {
	case errors.As(r.Err, &mismatch):
		result = "mismatch"
		err := fmt.Errorf("entries %d to %d of the write-ahead log differ from the leader's (replace this member: fleetctl "+
			"cluster remove, controlplane join): %w", r.Range.Start, r.Range.End-1, r.Err)
		v.log.ErrorContext(ctx, "write-ahead log differs from the leader's", "err", err)
		v.onMismatch(err)
	case r.Err != nil:
		// Usually the start of the range has already been compacted.
		result = "incomplete"
		v.log.DebugContext(ctx, "failed to verify write-ahead log range", "first_index", r.Range.Start, "index",
			r.Range.End, "err", r.Err)
	}
	v.count(ctx, 1, result)
}

func (v *verifiedLog) count(ctx context.Context, n int64, result string) {
	v.ranges.Add(ctx, n, metric.WithAttributes(attribute.String("result", result)))
}

// StoreLog implements raft.LogStore.
func (v *verifiedLog) StoreLog(l *raft.Log) error { return v.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (v *verifiedLog) StoreLogs(logs []*raft.Log) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if store := v.current.Load(); store != nil {
		return store.StoreLogs(logs)
	}
	return v.LogStore.StoreLogs(logs)
}

// DeleteRange implements raft.LogStore.
func (v *verifiedLog) DeleteRange(from, to uint64) error {
	last, err := v.LastIndex()
	if err != nil {
		return err
	}
	if to >= last && from <= last {
		v.mu.Lock()
		defer v.mu.Unlock()
		if v.current.Load() != nil {
			if err := v.reset(); err != nil {
				return err
			}
		}
	}
	return v.LogStore.DeleteRange(from, to)
}

// IsMonotonic implements raft.MonotonicLogStore.
func (v *verifiedLog) IsMonotonic() bool { return noCloseStore{v.LogStore}.IsMonotonic() }
