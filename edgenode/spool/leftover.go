package spool

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// leftover contains the aggregates that a crashed worker checkpointed but never wrote as events.
type leftover struct {
	aggregates map[uint64]*aggregate
	ids        map[hitID]uint64
}

// hitID identifies a hit by the fields that do not change when its aggregate is written as an event.
type hitID struct {
	at            int64
	tenant        fleet.TenantID
	kind          fleet.AttackType
	request, from string
	port          uint16
}

func idOf(ev fleet.Event) hitID {
	return hitID{ev.Time.UnixNano(), ev.Tenant, ev.Type, ev.RequestID, ev.ClientIP, ev.ClientPort}
}

// replayCheckpoint replays a checkpoint. It ignores invalid checkpoints and those of unknown aggregates.
func (l leftover) replayCheckpoint(j *journal, payload []byte) {
	var n checkpoint
	if fleet.DecodeStrict(payload, &n) != nil {
		return
	}
	if ev := n.Event; ev != nil {
		if ev.Validate() != nil || ev.Boot != j.boot {
			return
		}
		j.totals[totalKeyOf(*ev)] = max(j.totals[totalKeyOf(*ev)], ev.DetectedTotal)
		l.aggregates[n.ID] = &aggregate{id: n.ID, event: *ev, reason: n.Reason}
		l.ids[idOf(*ev)] = n.ID
	}
	if h := l.aggregates[n.ID]; h != nil {
		h.sampled, h.dropped = n.Sampled, n.Dropped
	}
}

// replayEvent replays an event, which completes any aggregate for the same hit.
func (l leftover) replayEvent(j *journal, ev fleet.Event) {
	j.totals[totalKeyOf(ev)] = max(j.totals[totalKeyOf(ev)], ev.DetectedTotal)
	if id, ok := l.ids[idOf(ev)]; ok {
		delete(l.aggregates, id)
		delete(l.ids, idOf(ev))
	}
}

// writeLeftover appends a crashed worker's aggregates to that worker's journal as events, so they are counted exactly
// once even across repeated crashes. If the write fails, this worker takes them over in memory.
func (s *Spool) writeLeftover(j *journal, l leftover) {
	if len(l.aggregates) == 0 {
		return
	}
	r := &recordBatch{first: j.last + 1, before: j.totals, totals: map[totalKey]uint64{}}
	ids := slices.SortedFunc(maps.Keys(l.aggregates), cmp.Compare[uint64])
	for _, id := range ids {
		r.add(l.aggregates[id].toEvent(), false)
	}
	f, err := writeSegment(segmentPath(j.dir, r.first), r.bytes)
	if err != nil {
		s.log().Warn("failed to write the aggregates of an earlier worker; retaining them in memory", "boot", j.boot, "err", err)
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, id := range ids {
			s.inherit(l.aggregates[id])
		}
		return
	}
	seg := &segment{first: r.first, path: segmentPath(j.dir, r.first), f: readOnly{f}, size: int64(len(r.bytes))}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, e := range r.entries {
		e.account = s.ledger.of(r.events[i].Tenant)
		seg.entries = append(seg.entries, e)
	}
	j.last += uint64(len(r.entries))
	j.mergeTotals(r.totals)
	if n := len(j.segments); n > 0 && j.segments[n-1].first == seg.first { // that segment had only checkpoints and was replaced
		_ = j.segments[n-1].f.Close() // opened read-only
		j.segments = j.segments[:n-1]
	}
	j.segments = append(j.segments, seg)
}

// inherit takes over another worker's aggregate. The caller must hold s.mu.
func (s *Spool) inherit(h *aggregate) {
	s.lastAggregateID++
	h.id, h.dirty = s.lastAggregateID, true
	h.event.Boot = s.boot
	a := s.ledger.of(h.event.Tenant)
	a.Detected += h.toEvent().AccountedHits()
	a.Spooled++
	a.Sampled += h.sampled
	for r, n := range h.dropped {
		a.Dropped[r] += n
	}
	s.aggregates[aggregateKey{hitOf(h.event), -int64(h.id)}] = h // a negative day cannot collide with this worker's keys
}

// writeSegment writes a complete segment atomically.
func writeSegment(path string, b []byte) (*os.File, error) {
	f, err := os.OpenFile(path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err = f.Write(b); err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = os.Rename(path+".tmp", path)
	}
	if err == nil {
		err = syncDir(filepath.Dir(path))
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
