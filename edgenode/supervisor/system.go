package supervisor

import (
	"context"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/patch"
)

const (
	// systemInterval is how often the operating system's status files are read. updateCountDelay postpones the first
	// package manager query, so it does not compete with startup.
	systemInterval   = time.Minute
	updateCountDelay = 10 * time.Minute
)

// monitorSystem periodically reports the node's patch status to the control plane.
func (w *workerManager) monitorSystem(ctx context.Context, system patch.System) {
	for started := time.Now(); ; {
		if time.Since(started) >= updateCountDelay {
			if err := system.Count(ctx, time.Now()); err != nil && ctx.Err() == nil {
				w.log.WarnContext(ctx, "failed to count pending OS updates", "err", err)
			}
		}
		w.refreshSystem(system)
		if !sleepJittered(ctx, systemInterval) {
			return
		}
	}
}

// refreshSystem reads the operating system's status and reports it if it changed.
func (w *workerManager) refreshSystem(system patch.System) {
	current := system.Read()
	if previous := w.system.Swap(&current); previous == nil || !previous.Equal(current) {
		w.publishReport()
	}
}
