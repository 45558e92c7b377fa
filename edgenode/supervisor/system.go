package supervisor

import (
	"context"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/patch"
)

const (
	// systemInterval is how often the operating system is looked at. That is some files; firstCount is when the package manager is asked
	// at the earliest, for a host that starts has other things to do.
	systemInterval = time.Minute
	firstCount     = 10 * time.Minute
)

// observe has the control plane know whether the host is patched.
func (w *workers) observe(ctx context.Context, system patch.System) {
	for started := time.Now(); ; {
		if time.Since(started) >= firstCount {
			if err := system.Count(ctx, time.Now()); err != nil && ctx.Err() == nil {
				w.log.WarnContext(ctx, "it is not known which updates the host lacks", "err", err)
			}
		}
		w.look(system)
		if !pause(ctx, systemInterval) {
			return
		}
	}
}

// look reads the operating system, and tells what changed.
func (w *workers) look(system patch.System) {
	now := system.Read()
	if before := w.system.Swap(&now); before == nil || !before.Equal(now) {
		w.tell()
	}
}
