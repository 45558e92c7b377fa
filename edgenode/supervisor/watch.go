package supervisor

import (
	"context"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
)

const (
	// patience is for how long a worker that serves may leave every probe without an answer, and maxSilent how many these are. Each may so
	// take half a minute for what costs some milliseconds: also a worker that gets a thousandth of a processor answers one of them.
	patience  = 2 * time.Minute
	maxSilent = 4
)

// watch ends a worker that hangs, which counts as a crash: another one takes its place, and after too many the release before does. Any answer
// will do, and where clients queue nobody asks: neither one that is busy nor one that an attacker floods is ended. Nor is one whose release never
// answered here, which may have no room for probes.
func (w *workers) watch(ctx context.Context) {
	within, answered := w.patience/maxSilent, map[string]bool{}
	var last *process
	for silent := 0; pause(ctx, within/3); {
		p := w.serving.Load()
		if p != last {
			last, silent = p, 0
		}
		if p == nil {
			continue
		}
		err := p.answers(ctx, within)
		if err == nil {
			answered[p.release], silent = true, 0
			continue
		}
		if silent++; silent < maxSilent || !answered[p.release] || ctx.Err() != nil || w.serving.Load() != p {
			continue
		}
		p.log.ErrorContext(ctx, "worker hangs and is ended", "unanswered", silent, "err", err)
		p.kill()
	}
}

// answers returns an error if the worker says nothing at all in time.
func (p *process) answers(ctx context.Context, within time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	_, _, err := get(ctx, p.client(), "https://"+handoff.ProbeHost+"/")
	return err
}
