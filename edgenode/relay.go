package edgenode

import (
	"context"
	"sync"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/fleet"
)

// relay hands what members say to the supervisor, which may take its time: the session does not wait for it.
type relay struct {
	came chan struct{}

	mu   sync.Mutex
	news fleet.ManifestSet
}

// hear takes what a member said.
func (r *relay) hear(set fleet.ManifestSet) {
	r.mu.Lock()
	if set.Assignment != nil {
		r.news.Assignment = set.Assignment
	}
	if set.Incarnation != nil {
		r.news.Incarnation = set.Incarnation
	}
	r.mu.Unlock()
	select {
	case r.came <- struct{}{}:
	default:
	}
}

// relay tells the supervisor until ctx ends.
func (w *worker) relay(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-w.heard.came:
		}
		w.heard.mu.Lock()
		news := w.heard.news
		w.heard.news = fleet.ManifestSet{}
		w.heard.mu.Unlock()
		if err := w.options.Tell(handoff.Word{Heard: &news}); err != nil {
			w.options.Telemetry.Logger.WarnContext(ctx, "supervisor not told", "err", err)
		}
	}
}
