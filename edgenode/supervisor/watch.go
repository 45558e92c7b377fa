package supervisor

import (
	"context"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
)

const (
	// A worker is hung if it misses maxMissedProbes consecutive probes, which share defaultHangTimeout. That allows 30
	// seconds for a few milliseconds of work, so even a worker with a thousandth of a CPU responds in time.
	defaultHangTimeout = 2 * time.Minute
	maxMissedProbes    = 4
)

// runWatchdog kills a hung worker. This counts as a crash, so the worker is restarted and repeated hangs roll back the
// release. Any response counts as alive, and probes bypass the client accept queue, so a busy or flooded worker is not
// killed. Neither is a worker whose release has never responded, because it may not support probes.
func (w *workerManager) runWatchdog(ctx context.Context) {
	timeout, responded := w.hangTimeout/maxMissedProbes, map[string]bool{}
	var last *process
	for missed := 0; sleepJittered(ctx, timeout/3); {
		p := w.serving.Load()
		if p != last {
			last, missed = p, 0
		}
		if p == nil {
			continue
		}
		err := p.checkLiveness(ctx, timeout)
		if err == nil {
			responded[p.release], missed = true, 0
			continue
		}
		if missed++; missed < maxMissedProbes || !responded[p.release] || ctx.Err() != nil || w.serving.Load() != p {
			continue
		}
		p.log.ErrorContext(ctx, "killing hung worker", "unanswered", missed, "err", err)
		p.kill()
	}
}

// checkLiveness returns an error if the worker sends no response within timeout.
func (p *process) checkLiveness(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, _, err := get(ctx, p.client(), "https://"+handoff.ProbeHost+"/")
	return err
}
