package integrations

import (
	"context"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// isReplayDone reports whether the replay with the given ID has finished.
func (w *worker) isReplayDone(id string) bool {
	r := w.currentProgress().Replay
	return r != nil && r.ID == id && r.Done
}

// nextReplayBatch prepares the next batch of a replay. It is called only when no new events are ready.
func (w *worker) nextReplayBatch(ctx context.Context, i fleet.IntegrationRecord, limit int) error {
	at := fleet.ReplayProgress{ID: i.Replay.ID, At: i.Replay.Since, Event: firstID}
	if r := w.currentProgress().Replay; r != nil && r.ID == at.ID {
		at = *r
	}
	positions, err := w.l.o.Events.Places(ctx, w.key.tenant, events.Position{Time: at.At, ID: at.Event})
	if err != nil {
		return err
	}
	n := 0
	for n < min(limit, len(positions)) && positions[n].Time.Before(i.Replay.Until) {
		n++
	}
	evs, err := w.l.o.Events.At(ctx, positions[:n])
	if err != nil {
		return err
	}
	if n > 0 {
		at.At, at.Event = positions[n-1].Time, positions[n-1].ID
	}
	at.Done = n < limit
	b := &batch{}
	b.fill(i, evs, at.ID)
	at.Events += uint64(len(b.events))
	if b.replay = &at; len(b.events) > 0 {
		w.batch = b
		return nil
	}
	w.updateProgress(func(a *fleet.IntegrationAdvance) { a.Replay = &at })
	return nil
}
