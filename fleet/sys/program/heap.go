package program

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

const (
	// headroom is the target heap growth between collections, capped at maxPercent of the live heap. Under load, a
	// small heap would otherwise be collected several times per second, costing a tenth of a core.
	headroom   = 256 << 20
	maxPercent = 400
	// minPercent is the runtime's default GOGC.
	minPercent   = 100
	headroomTick = time.Second
)

// TuneGC raises GOGC while the heap is small, until ctx is done. Large heaps use the default. It does nothing if GOGC
// is set, and GOMEMLIMIT still applies.
func TuneGC(ctx context.Context) {
	if os.Getenv("GOGC") != "" {
		return
	}
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	defer debug.SetGCPercent(debug.SetGCPercent(minPercent))
	tick := time.NewTicker(headroomTick)
	defer tick.Stop()
	for current := minPercent; ; {
		metrics.Read(live)
		// SetGCPercent stops the world, so skip changes of less than 10%.
		if next := percent(live[0].Value.Uint64()); next < current*9/10 || next > current*11/10 {
			debug.SetGCPercent(next)
			current = next
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// percent returns the GOGC value for a live heap of the given size in bytes.
func percent(live uint64) int {
	return int(min(max(headroom*100/max(live, 1), minPercent), maxPercent))
}
