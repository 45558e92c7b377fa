// Package spool buffers a node's attack events on disk until a majority of the control plane's members has stored them.
//
// The spool directory has a subdirectory for each worker boot, which contains append-only segments of checksummed
// records. An event is synced to disk before it is sent, and is deleted only after a majority of voters has
// acknowledged it. Every hit passed to Append is accounted for as stored, sampled, spooled or dropped with a reason.
// Events carry these counts to the members.
//
// Events must be masked before Append. The spool sends them through a Publisher and receives acknowledgments through
// Ack, so it does not depend on NATS.
//
// While the publisher or the members are unavailable, events accumulate up to Options.MaxBytes, and further events are
// dropped and counted. While the disk fails, events are dropped and counted, and each batch retries the write. If a
// worker dies, the next worker adopts its directory, sends the events under their original boot, and deletes it.
package spool

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configures a Spool.
type Options struct {
	// Dir is the spool root, shared by the workers of a node. This worker writes to Dir/<boot>/.
	Dir string
	// Node is the node that produces the events.
	Node fleet.NodeID
	// Boot identifies this run of the worker. If its directory exists, a suffix is added, so sequence numbers are never
	// reused.
	Boot string
	// MaxBytes limits the total size of the segments of all boots. Zero means 256 MiB.
	MaxBytes int64
	// SampleAfter is the number of identical hits per hour that are written in full. The rest are only counted. Zero
	// means 5.
	SampleAfter int
	// ResendAfter is how long the spool waits for the watermark to advance before resending. Zero means 10s.
	ResendAfter time.Duration
	// Telemetry receives metrics and logs. If it is nil, they are discarded.
	Telemetry *observability.Telemetry
	// Now returns the current time. If it is nil, time.Now is used.
	Now func() time.Time
}

func (o Options) withDefaults() Options {
	if o.MaxBytes == 0 {
		o.MaxBytes = 256 << 20
	}
	if o.SampleAfter == 0 {
		o.SampleAfter = 5
	}
	if o.ResendAfter == 0 {
		o.ResendAfter = 10 * time.Second
	}
	if o.Telemetry == nil {
		o.Telemetry = observability.Discard()
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	return o
}

func (o Options) validate() error {
	if o.Dir == "" {
		return fleet.Invalid("dir", "the spool requires a directory")
	}
	if o.MaxBytes < minBytes {
		return fleet.Invalid("max_bytes", "a spool of %d bytes is too small: use at least %d", o.MaxBytes, minBytes)
	}
	if o.ResendAfter < 0 {
		return fleet.Invalid("resend_after", "must not be negative")
	}
	if err := fleet.ValidateID("node", o.Node); err != nil {
		return err
	}
	return fleet.ValidateID("boot", o.Boot)
}

const (
	// minBytes is the minimum spool size, enough for a segment and a batch.
	minBytes = 1 << 20
	// queueLength is the capacity of the queue between Append and the writer.
	queueLength = 4096
	// adoptInterval is how often Run checks for directories of exited workers.
	adoptInterval = 5 * time.Second
	// saveInterval is how often watermarks and checkpoints are persisted.
	saveInterval = time.Second
)

// Publisher sends messages to the control plane.
type Publisher interface {
	// Publish returns nil once JetStream has acknowledged the message. It is called concurrently and may be called
	// repeatedly with the same id. The payload is an encoded fleet.EventMessage and must not be retained.
	Publish(ctx context.Context, id fleet.EventID, payload []byte) error
}

// Spool is an open spool directory. It is safe for concurrent use.
type Spool struct {
	opts    Options
	boot    string
	fs      fileSystem
	metrics instruments

	queue chan fleet.Event
	// closing guards closed. Append takes a read lock, so no event enters the queue after the final flush.
	closing sync.RWMutex
	closed  bool

	// writing serializes the writer goroutine and the final flush in Close.
	writing     sync.Mutex
	diskFailing bool
	sampler     sampler

	mu     sync.Mutex
	ledger ledger
	// own is this worker's journal and the last element of journals. The others were adopted and are being drained.
	own             *journal
	journals        []*journal
	aggregates      map[aggregateKey]*aggregate
	lastAggregateID uint64
	// foreign is the size of the directories that other workers have open.
	foreign int64
	// wake wakes the sender.
	wake chan struct{}
}

// Open creates this worker's directory and adopts the directories of exited workers.
func Open(o Options) (*Spool, error) {
	return open(o, diskFiles{})
}

func open(o Options, fs fileSystem) (*Spool, error) {
	o = o.withDefaults()
	if err := o.validate(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("open spool: %w", err)
	}
	s := &Spool{
		opts: o, fs: fs, queue: make(chan fleet.Event, queueLength), wake: make(chan struct{}, 1), ledger: ledger{},
		aggregates: map[aggregateKey]*aggregate{}, sampler: sampler{o.SampleAfter, map[hit]period{}, maphash.MakeSeed()},
	}
	boot, lock, err := createBootDir(o.Dir, o.Boot)
	if err != nil {
		return nil, fmt.Errorf("open spool: %w", err)
	}
	s.boot = boot
	s.own = newJournal(filepath.Join(o.Dir, boot), boot, lock)
	s.journals = []*journal{s.own}
	s.metrics = newInstruments(s)
	if err := s.adopt(context.Background()); err != nil {
		// Adoption is retried by Run and must not prevent this worker from recording events.
		s.log().Warn("failed to adopt the spool of an earlier worker", "err", err)
	}
	return s, nil
}

// Boot returns the boot ID in this worker's events: Options.Boot, with a suffix if it was already in use.
func (s *Spool) Boot() string { return s.boot }

// Append queues an event without blocking. The spool sets its node, boot, sequence number and ID, and truncates it to
// the size limits. The caller must not modify the event's slices afterward. An event that cannot be spooled is dropped
// and counted by reason.
func (s *Spool) Append(ev fleet.Event) {
	s.closing.RLock()
	defer s.closing.RUnlock()
	if s.closed {
		s.drop(context.Background(), ev.Tenant, DropClosed)
		return
	}
	select {
	case s.queue <- ev:
	default:
		ctx := context.Background()
		if ev, ok := s.normalize(ev); ok {
			s.addToAggregate(ctx, ev, DropQueue)
		} else {
			s.dropInvalid(ctx, ev)
		}
	}
}

// Run writes queued events and sends spooled events until ctx is done. It flushes the queue before returning.
func (s *Spool) Run(ctx context.Context, p Publisher) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { s.write(ctx); return nil })
	g.Go(func() error { s.send(ctx, p); return nil })
	g.Go(func() error { s.maintain(ctx); return nil })
	return g.Wait()
}

// maintain periodically saves watermarks and adopts the directories of exited workers.
func (s *Spool) maintain(ctx context.Context) {
	save, adopt := time.NewTicker(saveInterval), time.NewTicker(adoptInterval)
	defer save.Stop()
	defer adopt.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-save.C:
			s.saveWatermarks(ctx)
		case <-adopt.C:
			if err := s.adopt(ctx); err != nil {
				s.log().WarnContext(ctx, "failed to adopt the spools of earlier workers", "err", err)
			}
		}
	}
}

// Close flushes the queue and unlocks the directory. It must be called after Run has returned. Unreleased events stay
// on disk for the next worker.
func (s *Spool) Close() error {
	s.closing.Lock()
	if s.closed {
		s.closing.Unlock()
		return nil
	}
	s.closed = true
	s.closing.Unlock()
	ctx := context.Background()
	s.flush(ctx)
	s.flushAggregates(ctx, true)
	s.saveWatermarks(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, j := range s.journals {
		if j == s.own && j.released == j.last {
			errs = append(errs, j.remove())
			continue
		}
		errs = append(errs, j.close())
	}
	s.journals = nil
	return errors.Join(errs...)
}

func (s *Spool) log() *slog.Logger { return s.opts.Telemetry.Logger }

// wakeSender wakes the sender without blocking.
func (s *Spool) wakeSender() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}
