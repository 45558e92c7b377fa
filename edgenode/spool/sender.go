package spool

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

const (
	// inFlight is the maximum number of concurrent publishes.
	inFlight = 256
	// window is how many events of a boot may be sent beyond its watermark.
	window = 4096
	// publishTimeout limits a single call to Publish.
	publishTimeout = 10 * time.Second
	// minBackoff and maxBackoff limit the delay after a failed publish.
	minBackoff = 100 * time.Millisecond
	maxBackoff = 10 * time.Second
	// maxStalls limits how often ResendAfter doubles while no acknowledgments arrive.
	maxStalls = 3
)

// item is an event to send.
type item struct {
	j        *journal
	seq      uint64
	released uint64
	f        file
	entry    entry
}

// publishResult is the outcome of publishing an item.
type publishResult struct {
	item
	err error
}

// send publishes spooled events in order and resends those that are not released in time. A JetStream acknowledgment
// does not release an event, because JetStream may lose its storage.
func (s *Spool) send(ctx context.Context, p Publisher) {
	done, busy := make(chan publishResult, inFlight), 0
	backoff, failing := retry.NewBackoff(minBackoff, maxBackoff), false
	for ctx.Err() == nil {
		items, wait := s.pick(ctx, s.opts.Now(), inFlight-busy)
		for _, it := range items {
			go func() { done <- publishResult{it, s.publish(ctx, p, it)} }()
		}
		busy += len(items)
		err := error(nil)
		select {
		case it := <-done:
			err = s.requeueFailed(it)
			busy--
		case <-s.wake:
		case <-time.After(wait):
		case <-ctx.Done():
		}
		for ; busy > 0 && (err != nil || len(done) > 0); busy-- { // after a failure, wait for all publishes in flight
			err = cmp.Or(err, s.requeueFailed(<-done))
		}
		if err == nil {
			backoff.Reset()
			failing = false
			continue
		}
		if !failing && ctx.Err() == nil {
			s.log().WarnContext(ctx, "failed to publish events; retaining them in the spool", "err", err)
		}
		failing = true
		backoff.Wait(ctx)
	}
	for ; busy > 0; busy-- {
		_ = s.requeueFailed(<-done) // failed items are resent after the next start
	}
}

// requeueFailed schedules a resend if publishing failed, and returns the error.
func (s *Spool) requeueFailed(it publishResult) error {
	if it.err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		it.j.next = min(it.j.next, it.seq)
	}
	return it.err
}

// pick returns up to limit items to send now. wait is the time until a resend may be due.
func (s *Spool) pick(ctx context.Context, now time.Time, limit int) (items []item, wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	wait = s.opts.ResendAfter
	resent := int64(0)
	for _, j := range s.journals {
		if due := s.rewind(j, now); due > 0 {
			wait = min(wait, due)
		}
		ahead := uint64(window)
		if j.stalls > 0 {
			ahead = inFlight
		}
		for ; len(items) < limit && j.next <= min(j.last, j.released+ahead); j.next++ {
			if seg, e := j.find(j.next); e != nil {
				items = append(items, item{j, j.next, j.released, seg.f, *e})
			}
			if j.next <= j.highest {
				resent++
			}
			j.highest = max(j.highest, j.next)
		}
	}
	s.metrics.resent(ctx, resent)
	return items, wait
}

// rewind resets j.next to the watermark if the watermark has stalled for too long. It returns the time until the next
// resend, or 0 if no events are outstanding.
func (s *Spool) rewind(j *journal, now time.Time) time.Duration {
	if j.next <= j.released+1 {
		j.next = j.released + 1
		j.progress = now
		return 0
	}
	timeout := s.opts.ResendAfter << max(0, min(j.stalls-1, maxStalls))
	if remaining := timeout - now.Sub(j.progress); remaining > 0 {
		return remaining
	}
	j.next, j.progress = j.released+1, now
	j.stalls++
	return timeout
}

func (s *Spool) publish(ctx context.Context, p Publisher, it item) error {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	b := make([]byte, it.entry.size)
	_, err := it.f.ReadAt(b, int64(it.entry.offset))
	if errors.Is(err, os.ErrClosed) {
		return nil // released and deleted concurrently
	}
	seq, payload, ok := decodeRecord(b)
	if err != nil || !ok || seq != it.seq {
		s.dropCorrupt(ctx, it)
		return nil
	}
	return p.Publish(ctx, fleet.NewEventID(s.opts.Node, it.j.boot, seq), message(it.released, payload))
}

// message wraps an encoded event in the JSON of a fleet.EventMessage.
func message(released uint64, event []byte) []byte {
	b := make([]byte, 0, len(event)+48)
	b = append(b, `{"watermark":`...)
	b = strconv.AppendUint(b, released, 10)
	b = append(b, `,"event":`...)
	b = append(b, event...)
	return append(b, '}')
}

// dropCorrupt accounts for a record that cannot be read back.
func (s *Spool) dropCorrupt(ctx context.Context, it item) {
	s.mu.Lock()
	_, e := it.j.find(it.seq)
	if e == nil || it.seq <= it.j.released {
		s.mu.Unlock()
		return
	}
	e.size = 0
	e.account.Spooled--
	e.account.Dropped[DropCorrupt]++
	s.mu.Unlock()
	s.metrics.drop(ctx, DropCorrupt)
	s.log().ErrorContext(ctx, "dropped corrupt spooled event", "boot", it.j.boot, "seq", it.seq)
	s.advance(ctx, it.j, func() uint64 { return it.j.released })
}

// Ack records a member's acknowledgment. An event is released once a majority of voters has stored it, and fully
// released segments are deleted. Acknowledgments for unknown boots are ignored.
func (s *Spool) Ack(a fleet.EventAck) {
	if a.Voters < 1 || fleet.ValidateID("member", a.Member) != nil {
		return
	}
	s.mu.Lock()
	i := slices.IndexFunc(s.journals, func(j *journal) bool { return j.boot == a.Boot })
	if i < 0 {
		s.mu.Unlock()
		return
	}
	j := s.journals[i]
	s.mu.Unlock()
	s.advance(context.Background(), j, func() uint64 { return j.acknowledge(a) })
	s.wakeSender()
}

// advance releases j up to the result of watermark, which is called with s.mu held. It deletes files after unlocking,
// so a slow disk does not block Append.
func (s *Spool) advance(ctx context.Context, j *journal, watermark func() uint64) {
	s.mu.Lock()
	i := slices.Index(s.journals, j)
	if i < 0 {
		s.mu.Unlock()
		return
	}
	before := j.released
	done, released := j.release(watermark())
	if j.released > before {
		j.progress, j.stalls = s.opts.Now(), 0
	}
	drained := j != s.own && j.released == j.last
	if drained {
		s.journals = slices.Delete(s.journals, i, i+1)
	}
	s.mu.Unlock()
	s.metrics.release(ctx, released)
	err := deleteSegments(done)
	if drained {
		err = errors.Join(err, j.remove())
	}
	if err != nil {
		s.log().WarnContext(ctx, "failed to delete released spool files", "boot", j.boot, "err", err)
	}
}

// saveWatermarks persists the watermarks that have advanced.
func (s *Spool) saveWatermarks(ctx context.Context) {
	type mark struct {
		dir      string
		released uint64
	}
	var marks []mark
	s.mu.Lock()
	for _, j := range s.journals {
		if j.released > j.saved {
			j.saved = j.released
			marks = append(marks, mark{j.dir, j.released})
		}
	}
	s.mu.Unlock()
	for _, m := range marks {
		if err := saveWatermark(m.dir, m.released); err != nil && !errors.Is(err, os.ErrNotExist) {
			s.log().WarnContext(ctx, "failed to save spool watermark; events may be resent after a restart", "err", err)
		}
	}
}
