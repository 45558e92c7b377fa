package spool

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// aggregateInterval is how often aggregates are written as events.
const aggregateInterval = time.Minute

// aggregate is a hit whose event is deferred so that further hits, either identical or dropped, can be counted with it.
// The event carries these counts to the members. Checkpoints on disk preserve the counts if the worker dies.
type aggregate struct {
	id    uint64
	event fleet.Event
	// sampled and dropped count the additional hits. reason is why the event itself was deferred, and is empty if it
	// was sampled.
	sampled uint64
	dropped map[Reason]uint64
	reason  Reason
	// inSegment reports that the current segment contains the event. dirty reports that the segment lacks the latest
	// counts.
	inSegment, dirty bool
}

// aggregateKey identifies the hits that are counted together: a day's identical hits, or a day's dropped hits of a
// tenant.
type aggregateKey struct {
	hit hit
	day int64
}

const daySeconds = 24 * 60 * 60

// dayOf returns the number of UTC days since the Unix epoch.
func dayOf(t time.Time) int64 { return t.Unix() / daySeconds }

// count records one hit.
func (h *aggregate) count(r Reason) {
	h.dirty = true
	if r == "" {
		h.sampled++
		return
	}
	if h.dropped == nil {
		h.dropped = map[Reason]uint64{}
	}
	h.dropped[r]++
}

// toEvent returns the event with the aggregated counts.
func (h *aggregate) toEvent() fleet.Event {
	ev := h.event
	ev.SampledCount = h.sampled
	if len(h.dropped) > 0 {
		ev.Dropped = map[string]uint64{}
		for r, n := range h.dropped {
			ev.Dropped[string(r)] = n
		}
	}
	return ev
}

// addToAggregate counts a hit that was sampled (r is empty) or cannot be written now.
func (s *Spool) addToAggregate(ctx context.Context, ev fleet.Event, r Reason) {
	k := aggregateKey{hit{tenant: ev.Tenant}, dayOf(ev.Time)}
	if r == "" {
		k.hit = hitOf(ev)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.ledger.of(ev.Tenant)
	a.Detected++
	h := s.aggregates[k]
	if h == nil {
		a.Spooled++
		s.lastAggregateID++
		s.aggregates[k] = &aggregate{id: s.lastAggregateID, event: ev, reason: r, dirty: true}
		return
	}
	h.count(r)
	a.count(r, 1)
	if r != "" {
		s.metrics.drop(ctx, r)
	}
}

// restoreAggregate puts back an aggregate that could not be written. If another aggregate was created for the same key
// in the meantime, the two are merged.
func (s *Spool) restoreAggregate(ctx context.Context, k aggregateKey, h *aggregate) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h.inSegment, h.dirty = false, true
	n := s.aggregates[k]
	s.aggregates[k] = h
	if n == nil {
		return
	}
	h.sampled += n.sampled
	for r, lost := range n.dropped {
		if h.dropped == nil {
			h.dropped = map[Reason]uint64{}
		}
		h.dropped[r] += lost
	}
	h.count(n.reason)
	a := s.ledger.of(n.event.Tenant)
	a.Spooled--
	a.count(n.reason, 1)
	if n.reason != "" {
		s.metrics.drop(ctx, n.reason)
	}
}

// flushAggregates writes the aggregates as events. Unless final is set, they stay in memory if the spool is full.
func (s *Spool) flushAggregates(ctx context.Context, final bool) {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.sampler.expire(s.opts.Now())
	s.mu.Lock()
	taken := s.aggregates
	s.aggregates = map[aggregateKey]*aggregate{}
	s.mu.Unlock()
	keys := make([]aggregateKey, 0, len(taken))
	for k := range taken {
		keys = append(keys, k)
	}
	slices.SortFunc(keys, func(a, b aggregateKey) int { return cmp.Compare(taken[a].id, taken[b].id) })
	for len(keys) > 0 {
		r := s.newBatch()
		n := 0
		for n < len(keys) && len(r.bytes) < min(batchBytes, s.segmentBytes()) && r.add(taken[keys[n]].toEvent(), true) {
			n++
		}
		if n == 0 || !final && r.remaining(s.eventCapacity()) < 0 || s.persist(ctx, r) != nil {
			break
		}
		keys = keys[n:]
	}
	for _, k := range keys {
		s.restoreAggregate(ctx, k, taken[k])
	}
}

// checkpoint is the payload of a record with sequence number 0. It stores the current counts of an aggregate.
type checkpoint struct {
	ID uint64 `json:"id"`
	// Event is set if the segment does not contain the event yet. Its total is the tenant's running total for the day.
	Event   *fleet.Event      `json:"event,omitempty"`
	Reason  Reason            `json:"reason,omitempty"`
	Sampled uint64            `json:"sampled,omitempty"`
	Dropped map[Reason]uint64 `json:"dropped,omitempty"`
}

// addCheckpoints adds checkpoints of changed aggregates to r. Every segment contains all aggregates, so earlier
// segments can be deleted.
func (s *Spool) addCheckpoints(r *recordBatch) {
	if r.remaining(s.opts.MaxBytes) <= 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.aggregates {
		if !h.dirty && (h.inSegment && !r.newSegment) {
			continue
		}
		n := checkpoint{ID: h.id, Reason: h.reason, Sampled: h.sampled, Dropped: h.dropped}
		if r.newSegment || !h.inSegment {
			ev := h.event
			ev.DetectedTotal = r.total(totalKeyOf(ev))
			n.Event = &ev
		}
		payload, err := json.Marshal(n)
		if err != nil || len(payload) > maxPayload {
			continue
		}
		r.bytes = appendRecord(r.bytes, 0, payload)
		r.checkpointed = append(r.checkpointed, h)
		h.inSegment, h.dirty = true, false
	}
}

// flushCheckpoints writes the checkpoints that no batch included, for example after a disk error.
func (s *Spool) flushCheckpoints(ctx context.Context) {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	due := false
	for _, h := range s.aggregates {
		due = due || h.dirty
	}
	s.mu.Unlock()
	if !due {
		return
	}
	r := s.newBatch()
	if s.addCheckpoints(r); len(r.bytes) > 0 {
		_ = s.persist(ctx, r) // persist logs the error, and the next tick retries
	}
}

// markUnwritten marks the aggregates in a failed batch to be checkpointed again.
func (s *Spool) markUnwritten(r *recordBatch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range r.checkpointed {
		h.inSegment, h.dirty = false, true
	}
}
