package edgenode

import (
	"context"
	"os"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/fleet"
)

// relay buffers control plane messages for the supervisor, so a slow supervisor does not block the session.
type relay struct {
	notify chan struct{}

	mu      sync.Mutex
	pending fleet.ManifestSet
}

// put stores the assignment and incarnation in set, replacing older pending values.
func (r *relay) put(set fleet.ManifestSet) {
	r.mu.Lock()
	if set.Assignment != nil {
		r.pending.Assignment = set.Assignment
	}
	if set.Incarnation != nil {
		r.pending.Incarnation = set.Incarnation
	}
	r.mu.Unlock()
	select {
	case r.notify <- struct{}{}:
	default:
	}
}

// runRelay forwards buffered messages to the supervisor until ctx is done.
func (w *worker) runRelay(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-w.relayed.notify:
		}
		w.relayed.mu.Lock()
		pending := w.relayed.pending
		w.relayed.pending = fleet.ManifestSet{}
		w.relayed.mu.Unlock()
		if err := w.options.Notify(handoff.Message{Relayed: &pending}); err != nil {
			w.options.Telemetry.Logger.WarnContext(ctx, "failed to notify supervisor", "err", err)
		}
	}
}

// healthMetrics returns the worker's health metrics. Values that the operating system does not provide are zero.
func (w *worker) healthMetrics() *fleet.HealthMetrics {
	v := w.proxy.HealthMetrics()
	var rusage syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &rusage) == nil {
		v.CPU = (time.Duration(rusage.Utime.Nano()) + time.Duration(rusage.Stime.Nano())).Seconds()
	}
	if self, err := procfs.Self(); err == nil {
		if statm, err := self.Statm(); err == nil {
			v.Memory = statm.Resident * uint64(os.Getpagesize())
		}
	}
	v.Goroutines = runtime.NumGoroutine()
	return &v
}
