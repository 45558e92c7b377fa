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
	"github.com/edgefleet/edgefleet/fleet/sys/atomicfile"
)

const (
	// segmentBytes is the size at which a segment is closed. Small spools use a lower limit.
	segmentBytes = 4 << 20
	// batchEvents and batchBytes limit the data committed by one sync.
	batchEvents = 512
	batchBytes  = 1 << 20
)

// file is an open segment file.
type file interface {
	WriteAt(b []byte, off int64) (int, error)
	ReadAt(b []byte, off int64) (int, error)
	Truncate(size int64) error
	Sync() error
	Close() error
}

// fileSystem creates segments. Tests use it to inject disk failures.
type fileSystem interface {
	// create creates or truncates a file and syncs its directory.
	create(path string) (file, error)
}

type diskFiles struct{}

func (diskFiles) create(path string) (file, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := atomicfile.SyncDir(filepath.Dir(path)); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// readOnly is a segment of an earlier boot.
type readOnly struct{ *os.File }

// write commits queued events in batches, with one write and one sync per batch.
func (s *Spool) write(ctx context.Context) {
	checkpointTick, aggregateTick := time.NewTicker(saveInterval), time.NewTicker(aggregateInterval)
	defer checkpointTick.Stop()
	defer aggregateTick.Stop()
	for {
		select {
		case <-ctx.Done():
			s.flush(context.WithoutCancel(ctx))
			return
		case <-checkpointTick.C:
			s.flushCheckpoints(ctx)
		case <-aggregateTick.C:
			s.flushAggregates(ctx, false)
		case ev := <-s.queue:
			s.commit(ctx, s.collect(ev))
		}
	}
}

// flush commits all queued events.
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

// collect returns a batch of ev and the events queued behind it, without waiting.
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

// commit makes a batch durable, using several syncs if it is large. Afterward every event is spooled, aggregated or
// dropped.
func (s *Spool) commit(ctx context.Context, batch []fleet.Event) {
	s.writing.Lock()
	defer s.writing.Unlock()
	for len(batch) > 0 {
		r := s.encode(ctx, &batch)
		if len(r.bytes) > 0 && s.persist(ctx, r) != nil {
			for _, ev := range r.events {
				s.addToAggregate(ctx, ev, DropDisk)
			}
		}
	}
}

// encode consumes events from the front of batch, up to batchBytes. Events that are not written are counted.
func (s *Spool) encode(ctx context.Context, batch *[]fleet.Event) *recordBatch {
	r := s.newBatch()
	for len(*batch) > 0 && len(r.bytes) < min(batchBytes, s.segmentBytes()) {
		ev, ok := s.normalize((*batch)[0])
		*batch = (*batch)[1:]
		switch {
		case !ok:
			s.dropInvalid(ctx, ev)
		case s.sampler.shouldSample(ev, s.opts.Now()):
			s.addToAggregate(ctx, ev, "")
		case r.remaining(s.eventCapacity()) < reserve(ev, s.opts.MaxBytes):
			s.addToAggregate(ctx, ev, DropFull)
		case !r.add(ev, false):
			s.dropInvalid(ctx, ev)
		}
	}
	s.addCheckpoints(r)
	return r
}

// eventCapacity returns the bytes available for events. The rest is reserved for checkpoints, so counts survive a full
// spool.
func (s *Spool) eventCapacity() int64 { return s.opts.MaxBytes / 16 * 15 }

// segmentBytes returns the size at which a segment is closed. It is at most an eighth of the spool, because the last
// segment is retained after its events are released.
func (s *Spool) segmentBytes() int { return int(min(segmentBytes, s.opts.MaxBytes/8)) }

// normalize truncates ev and stamps it with this node and boot. It returns false if the event is still invalid.
func (s *Spool) normalize(ev fleet.Event) (fleet.Event, bool) {
	ev = ev.Truncate()
	ev.NodeID, ev.Boot, ev.Seq = s.opts.Node, s.boot, 1 // the real sequence number is assigned on write
	ev.ID = fleet.NewEventID(ev.NodeID, ev.Boot, ev.Seq)
	return ev, ev.Validate() == nil
}

func (s *Spool) dropInvalid(ctx context.Context, ev fleet.Event) {
	if fleet.ValidateID("tenant", ev.Tenant) != nil {
		ev.Tenant = ""
	}
	s.drop(ctx, ev.Tenant, DropInvalid)
}

// reserve returns the space that must remain free after ev, so the least severe events are dropped first as the spool
// fills. Critical events reserve nothing.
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

// persist writes and syncs a batch. On error, none of the batch counts as written and the segment is abandoned, because
// its contents are unknown after a failed sync.
func (s *Spool) persist(ctx context.Context, r *recordBatch) error {
	seg, err := s.segment(r)
	if err == nil {
		if _, err = seg.f.WriteAt(r.bytes, seg.size); err == nil {
			err = seg.f.Sync()
		}
		if err != nil {
			// Best effort: if the records stay in the file, those of the next segment supersede them during recovery.
			err = errors.Join(err, seg.f.Truncate(seg.size), s.abandon(seg))
		}
	}
	if err != nil {
		s.markUnwritten(r)
		if !s.diskFailing {
			s.diskFailing = true
			s.log().ErrorContext(ctx, "failed to write to the spool; dropping attack events until the disk recovers",
				"dir", s.own.dir, "err", err)
		}
		return err
	}
	if s.diskFailing {
		s.diskFailing = false
		s.log().InfoContext(ctx, "spool writes recovered")
	}
	s.index(seg, r)
	s.wakeSender()
	return nil
}

// segment returns the segment for r, creating it if necessary.
func (s *Spool) segment(r *recordBatch) (*segment, error) {
	if !r.newSegment {
		return s.own.active, nil
	}
	// After a failure, a file with this name may exist. It has no synced events and is truncated.
	path := segmentPath(s.own.dir, r.first)
	f, err := s.fs.create(path)
	return &segment{first: r.first, path: path, f: f}, err
}

// abandon stops writing to a segment. A segment without events is replaced by the next segment, which has the same
// name.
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
func (s *Spool) index(seg *segment, r *recordBatch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	j := s.own
	if r.newSegment {
		seg.initialSize = int64(len(r.bytes))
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
	j.mergeTotals(r.totals)
}

// size returns the total size of all segments, including those of other live workers. The caller must hold s.mu.
func (s *Spool) size() int64 {
	n := s.foreign
	for _, j := range s.journals {
		n += j.size()
	}
	return n
}
