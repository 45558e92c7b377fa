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

// leftover is what a worker that died held and had not written as events: its notes, less what was written after them.
type leftover struct {
	held map[uint64]*held
	ids  map[hitID]uint64
}

// hitID tells a hit from others: an event that was held is written with everything else changed.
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

// note replays a note. One that cannot be read, or is of nothing known, tells nothing.
func (l leftover) note(j *journal, payload []byte) {
	var n note
	if fleet.DecodeStrict(payload, &n) != nil {
		return
	}
	if ev := n.Event; ev != nil {
		if ev.Validate() != nil || ev.Boot != j.boot {
			return
		}
		j.totals[totalOf(*ev)] = max(j.totals[totalOf(*ev)], ev.DetectedTotal)
		l.held[n.Held] = &held{id: n.Held, event: *ev, reason: n.Reason}
		l.ids[idOf(*ev)] = n.Held
	}
	if h := l.held[n.Held]; h != nil {
		h.sampled, h.dropped = n.Sampled, n.Dropped
	}
}

// written replays an event.
func (l leftover) written(j *journal, ev fleet.Event) {
	j.totals[totalOf(ev)] = max(j.totals[totalOf(ev)], ev.DetectedTotal)
	if id, ok := l.ids[idOf(ev)]; ok {
		delete(l.held, id)
		delete(l.ids, idOf(ev))
	}
}

// finish writes what a dead worker held as the last events of its own boot, so that they are counted once however often
// workers die. While the disk refuses, this worker holds them itself.
func (s *Spool) finish(j *journal, l leftover) {
	if len(l.held) == 0 {
		return
	}
	r := &records{first: j.last + 1, before: j.totals, totals: map[total]uint64{}}
	ids := slices.SortedFunc(maps.Keys(l.held), cmp.Compare[uint64])
	for _, id := range ids {
		r.add(l.held[id].stands(), false)
	}
	f, err := writeSegment(segmentPath(j.dir, r.first), r.bytes)
	if err != nil {
		s.log().Warn("cannot finish the spool of an earlier worker: its counts are held in memory", "boot", j.boot, "err", err)
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, id := range ids {
			s.inherit(l.held[id])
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
	j.account(r.totals)
	if n := len(j.segments); n > 0 && j.segments[n-1].first == seg.first { // it had notes alone, and is replaced
		_ = j.segments[n-1].f.Close() // was only read
		j.segments = j.segments[:n-1]
	}
	j.segments = append(j.segments, seg)
}

// inherit holds what another worker held; the caller holds the mutex.
func (s *Spool) inherit(h *held) {
	s.heldIDs++
	h.id, h.changed = s.heldIDs, true
	h.event.Boot = s.boot
	a := s.ledger.of(h.event.Tenant)
	a.Detected += h.stands().AccountedHits()
	a.Spooled++
	a.Sampled += h.sampled
	for r, n := range h.dropped {
		a.Dropped[r] += n
	}
	s.held[heldKey{hitOf(h.event), -int64(h.id)}] = h // a key that no hit of this worker has
}

// writeSegment puts a whole segment in its place at once.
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
