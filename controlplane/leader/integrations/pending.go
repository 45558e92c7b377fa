package integrations

import (
	"context"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// boot identifies one run of a node. Its events have consecutive sequence numbers.
type boot struct {
	node fleet.NodeID
	name string
}

// pendingEvent is the sequence number and time of an event of a boot.
type pendingEvent struct {
	seq uint64
	at  int64
}

// span is an inclusive range of sequence numbers.
type span struct{ from, to uint64 }

// bootQueue holds the undelivered events of a boot, ordered by sequence number.
type bootQueue struct {
	events []pendingEvent
	// through is the highest sequence number that has been taken.
	through uint64
	// gaps holds the sequence numbers that were skipped after gapTimeout. Such events are still accepted if they
	// arrive.
	gaps []span
	// blockedSince is when the first event began to wait for earlier events, or zero.
	blockedSince time.Time
}

// pending holds the positions of a tenant's undelivered events. The events stay in the store.
type pending struct {
	boots map[boot]*bootQueue
	n     int
}

// gapTimeout is how long events wait for earlier events of the same boot.
const gapTimeout = 10 * time.Minute

// newPending returns an empty set that starts after the given cursors.
func newPending(cursors []fleet.IntegrationCursor) *pending {
	p := &pending{boots: map[boot]*bootQueue{}}
	for _, m := range cursors {
		p.boots[boot{m.Node, m.Boot}] = &bootQueue{through: m.Seq}
	}
	return p
}

// add inserts a position unless it is already pending or taken.
func (p *pending) add(at events.Position) {
	if p.isTaken(at.ID) {
		return
	}
	node, name, seq, _ := fleet.ParseEventID(at.ID) // isTaken has rejected invalid IDs
	q := p.boots[boot{node, name}]
	if q == nil {
		q = &bootQueue{}
		p.boots[boot{node, name}] = q
	}
	i, found := slices.BinarySearchFunc(q.events, seq, func(o pendingEvent, seq uint64) int {
		switch {
		case o.seq < seq:
			return -1
		case o.seq > seq:
			return 1
		}
		return 0
	})
	if !found {
		q.events = slices.Insert(q.events, i, pendingEvent{seq, at.Time.UnixNano()})
		p.n++
	}
}

// pendingBoots returns the boots that have pending events, each mapped to zero.
func (p *pending) pendingBoots() map[boot]uint64 {
	out := map[boot]uint64{}
	for b, q := range p.boots {
		if len(q.events) > 0 {
			out[b] = 0
		}
	}
	return out
}

// take removes and returns up to n positions. It merges the boots by time and keeps each boot in sequence order. An
// event is held back until all earlier events of its boot are settled or gapTimeout has passed.
func (p *pending) take(n int, now time.Time, settled map[boot]uint64) []events.Position {
	ready := map[boot]int{}
	for b, through := range settled {
		ready[b] = p.boots[b].available(through, now)
	}
	var out []events.Position
	for len(out) < n {
		var next boot
		var first *bootQueue
		for b, left := range ready {
			q := p.boots[b]
			if left > 0 && (first == nil || q.events[0].at < first.events[0].at ||
				q.events[0].at == first.events[0].at && (b.node < next.node || b.node == next.node && b.name < next.name)) {
				next, first = b, q
			}
		}
		if first == nil {
			break
		}
		at := first.events[0]
		first.events = first.events[1:]
		first.markTaken(at.seq)
		ready[next]--
		p.n--
		out = append(out, events.Position{
			Time: time.Unix(0, at.at).UTC(), ID: fleet.NewEventID(next.node, next.name, at.seq),
		})
	}
	return out
}

// available returns how many events may be taken, given that all sequence numbers up to through are settled. If the
// queue has been blocked for gapTimeout, all of its events become available, and the missing sequence numbers are
// recorded as gaps.
func (q *bootQueue) available(through uint64, now time.Time) int {
	n := 0
	for n < len(q.events) && q.events[n].seq <= through {
		n++
	}
	switch {
	case n > 0:
		q.blockedSince = time.Time{}
	case q.blockedSince.IsZero():
		q.blockedSince = now
	case now.Sub(q.blockedSince) >= gapTimeout:
		before := max(q.through, through)
		for _, p := range q.events {
			if p.seq > before+1 {
				q.gaps = append(q.gaps, span{before + 1, p.seq - 1})
			}
			before = max(before, p.seq)
		}
		return len(q.events)
	}
	return n
}

// markTaken advances the queue past seq and removes seq from the gaps.
func (q *bootQueue) markTaken(seq uint64) {
	q.through = max(q.through, seq)
	for i, s := range q.gaps {
		if seq < s.from || seq > s.to {
			continue
		}
		q.gaps = slices.Delete(q.gaps, i, i+1)
		if seq > s.from {
			q.gaps = append(q.gaps, span{s.from, seq - 1})
		}
		if seq < s.to {
			q.gaps = append(q.gaps, span{seq + 1, s.to})
		}
		return
	}
}

// isTaken reports whether an event has already been taken. It is also true for an invalid ID.
func (p *pending) isTaken(id fleet.EventID) bool {
	node, name, seq, err := fleet.ParseEventID(id)
	q := p.boots[boot{node, name}]
	return err != nil || q != nil && seq <= q.through && !slices.ContainsFunc(q.gaps, func(s span) bool {
		return seq >= s.from && seq <= s.to
	})
}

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
	positions, err := w.l.o.Events.Positions(ctx, w.key.tenant, events.Position{Time: at.At, ID: at.Event})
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
