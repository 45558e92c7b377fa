package spool

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// segmentBytes is the size at which a segment is closed, in a spool that is not small.
	segmentBytes = 4 << 20
	// batchEvents and batchBytes bound what one sync commits.
	batchEvents = 512
	batchBytes  = 1 << 20
)

// file is an open segment.
type file interface {
	WriteAt(b []byte, off int64) (int, error)
	ReadAt(b []byte, off int64) (int, error)
	Truncate(size int64) error
	Sync() error
	Close() error
}

// fileSystem creates segments; tests put failing disks here.
type fileSystem interface {
	// create makes an empty file, durably named; an existing one is emptied.
	create(path string) (file, error)
}

type diskFiles struct{}

func (diskFiles) create(path string) (file, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syncDir(filepath.Dir(path)); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// readOnly is a segment of an earlier boot.
type readOnly struct{ *os.File }

// write commits queued events in batches: one write and one sync for all that waits.
func (s *Spool) write(ctx context.Context) {
	note, settle := time.NewTicker(saveEvery), time.NewTicker(heldFor)
	defer note.Stop()
	defer settle.Stop()
	for {
		select {
		case <-ctx.Done():
			s.flush(context.WithoutCancel(ctx))
			return
		case <-note.C:
			s.noteHeld(ctx)
		case <-settle.C:
			s.settleHeld(ctx, false)
		case ev := <-s.queue:
			s.commit(ctx, s.collect(ev))
		}
	}
}

// flush commits what is queued and returns.
func (s *Spool) flush(ctx context.Context) {
	for {
		select {
		case ev := <-s.queue:
			s.commit(ctx, s.collect(ev))
		default:
			return
		}
	}
}

// collect takes what is queued behind ev, without waiting for more.
func (s *Spool) collect(ev fleet.Event) []fleet.Event {
	batch := append(make([]fleet.Event, 0, 64), ev)
	for len(batch) < batchEvents {
		select {
		case ev := <-s.queue:
			batch = append(batch, ev)
		default:
			return batch
		}
	}
	return batch
}

// commit makes a batch durable, in several syncs if it is large. Afterwards each event is spooled, counted with one that is
// held, or dropped.
func (s *Spool) commit(ctx context.Context, batch []fleet.Event) {
	s.writing.Lock()
	defer s.writing.Unlock()
	for len(batch) > 0 {
		r := s.encode(ctx, &batch)
		if len(r.bytes) > 0 && s.persist(ctx, r) != nil {
			for _, ev := range r.events {
				s.hold(ctx, ev, DropDisk)
			}
		}
	}
}

// encode takes events from the front of batch, up to batchBytes, and counts what is not to be written.
func (s *Spool) encode(ctx context.Context, batch *[]fleet.Event) *records {
	r := s.begin()
	for len(*batch) > 0 && len(r.bytes) < min(batchBytes, s.segmentBytes()) {
		ev, ok := s.fit((*batch)[0])
		*batch = (*batch)[1:]
		switch {
		case !ok:
			s.invalid(ctx, ev)
		case s.sampler.more(ev, s.o.Now()):
			s.hold(ctx, ev, "")
		case r.room(s.forEvents()) < reserve(ev, s.o.MaxBytes):
			s.hold(ctx, ev, DropFull)
		case !r.add(ev, false):
			s.invalid(ctx, ev)
		}
	}
	s.takeNotes(r)
	return r
}

// forEvents is the part of the spool that is not kept for notes, so that counts last when there is no room for events.
func (s *Spool) forEvents() int64 { return s.o.MaxBytes / 16 * 15 }

// segmentBytes is the size at which a segment is closed: the last one stays when its events are released.
func (s *Spool) segmentBytes() int { return int(min(segmentBytes, s.o.MaxBytes/8)) }

// fit clips an event and makes it this worker's; false if it breaks a limit all the same.
func (s *Spool) fit(ev fleet.Event) (fleet.Event, bool) {
	ev = ev.Truncate()
	ev.NodeID, ev.Boot, ev.Seq = s.o.Node, s.boot, 1 // the number is given when it is written
	ev.ID = fleet.NewEventID(ev.NodeID, ev.Boot, ev.Seq)
	return ev, ev.Validate() == nil
}

func (s *Spool) invalid(ctx context.Context, ev fleet.Event) {
	if fleet.ValidateID("tenant", ev.Tenant) != nil {
		ev.Tenant = ""
	}
	s.drop(ctx, ev.Tenant, DropInvalid)
}

// reserve is the room that an event must leave in the spool, so that the least severe are lost first when it fills: there is
// none for what is critical.
func reserve(ev fleet.Event, size int64) int64 {
	share := int64(3)
	for _, r := range ev.Rules {
		switch strings.ToLower(r.Severity) {
		case "emergency", "alert", "critical":
			return 0
		case "error":
			share = min(share, 1)
		case "warning":
			share = min(share, 2)
		}
	}
	return size / 10 * share
}

// persist makes records durable. After an error nothing of them counts as written and the segment is left alone: after a
// failed sync nobody knows what the disk holds.
func (s *Spool) persist(ctx context.Context, r *records) error {
	seg, err := s.segment(r)
	if err == nil {
		if _, err = seg.f.WriteAt(r.bytes, seg.size); err == nil {
			err = seg.f.Sync()
		}
		if err != nil {
			// Best effort: should the records stay in the file, those of the next segment replace them when it is read.
			err = errors.Join(err, seg.f.Truncate(seg.size), s.abandon(seg))
		}
	}
	if err != nil {
		s.unnote(r)
		if !s.diskFailing {
			s.diskFailing = true
			s.log().ErrorContext(ctx, "the spool cannot write to disk: attack events are dropped until it can", "dir", s.own.dir, "err", err)
		}
		return err
	}
	if s.diskFailing {
		s.diskFailing = false
		s.log().InfoContext(ctx, "the spool writes to disk again")
	}
	s.index(seg, r)
	s.nudge()
	return nil
}

// segment is where r goes.
func (s *Spool) segment(r *records) (*segment, error) {
	if !r.fresh {
		return s.own.active, nil
	}
	// After a failure this is the name of a file without a single synced event; it is emptied.
	path := segmentPath(s.own.dir, r.first)
	f, err := s.fs.create(path)
	return &segment{first: r.first, path: path, f: f}, err
}

// abandon writes no more to a segment. One without an event is replaced by the next, which has its name.
func (s *Spool) abandon(seg *segment) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.own.active = nil
	if len(seg.entries) > 0 {
		return nil
	}
	s.own.segments = slices.DeleteFunc(s.own.segments, func(o *segment) bool { return o == seg })
	return seg.f.Close()
}

// index makes synced records visible to the sender and the ledger.
func (s *Spool) index(seg *segment, r *records) {
	s.mu.Lock()
	defer s.mu.Unlock()
	j := s.own
	if r.fresh {
		seg.begun = int64(len(r.bytes))
		j.segments = append(j.segments, seg)
	}
	j.active, j.latest = seg, seg
	for i, e := range r.entries {
		e.offset += uint32(seg.size)
		e.account = s.ledger.of(r.events[i].Tenant)
		if !r.counted[i] {
			e.account.Detected++
			e.account.Spooled++
		}
		seg.entries = append(seg.entries, e)
	}
	seg.size += int64(len(r.bytes))
	j.last += uint64(len(r.entries))
	j.account(r.totals)
}

// size is what all segments take, those of other live workers included; the caller holds the mutex.
func (s *Spool) size() int64 {
	n := s.foreign
	for _, j := range s.journals {
		n += j.size()
	}
	return n
}
