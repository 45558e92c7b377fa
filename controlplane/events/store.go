// Package events stores attack events, either in SQLite on each member or in a PostgreSQL database shared by all
// members.
//
// A Store partitions events by UTC day and tracks a watermark for each boot of a node. A Projection fills it from
// JetStream and acknowledges durable events to the nodes. A Repair fetches from other members the events that a member
// missed or lost. Events arrive already masked, and callers enforce access by passing the tenant.
//
// JetStream is only a buffer: nodes resend unacknowledged events if it is unavailable or loses data. If the store
// fails, nothing is acknowledged and writes are retried until they succeed.
package events

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configures a Store.
type Options struct {
	// Dir is the directory of a local store. It is created if needed.
	Dir string
	// Postgres, if not nil, selects a shared PostgreSQL store instead.
	Postgres *Postgres
	// Retention is how long events are retained. The default is 90 days. Events are deleted by whole days.
	Retention time.Duration
	// Days returns the retention in days of tenants with a shorter retention. It may be nil.
	Days func() map[fleet.TenantID]int
	// Telemetry receives metrics and logs. It may be nil.
	Telemetry *observability.Telemetry
	// Now is the clock. It defaults to time.Now.
	Now func() time.Time
	// Uptime is a monotonic clock. It defaults to the monotonic reading of Now.
	Uptime func() time.Duration
}

// DefaultRetention is the default event retention.
const DefaultRetention = 90 * 24 * time.Hour

func (o Options) withDefaults() Options {
	if o.Retention == 0 {
		o.Retention = DefaultRetention
	}
	if o.Telemetry == nil {
		o.Telemetry = observability.Discard()
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Uptime == nil {
		start := o.Now()
		o.Uptime = func() time.Duration { return o.Now().Sub(start) }
	}
	return o
}

func (o Options) validate() error {
	if o.Dir == "" && o.Postgres == nil {
		return fleet.Invalid("dir", "the event store needs a directory")
	}
	if o.Retention < 24*time.Hour {
		return fleet.Invalid("retention", "a retention of %s is too short: use at least a day", o.Retention)
	}
	return nil
}

// Store is an event store. It is safe for concurrent use.
type Store struct {
	o     Options
	met   instruments
	clock *clock

	// writing serializes writes.
	writing sync.Mutex
	engine  engine
	marks   *marks
	tail    tail
	// reported holds the nodes' spool totals.
	reported reported
	// ledgerChecked is the time of the last ledger check, and unaccounted the number of hits that did not balance.
	ledgerChecked time.Time
	unaccounted   atomic.Uint64
	pruned        string
	closed        bool
}

// Open opens or creates the store and deletes days past retention. PostgreSQL need not be reachable yet: calls return
// ErrUnavailable until it is.
func Open(o Options) (*Store, error) {
	o = o.withDefaults()
	if err := o.validate(); err != nil {
		return nil, err
	}
	s := &Store{
		o: o, met: newInstruments(o.Telemetry),
		clock: &clock{now: o.Now, uptime: o.Uptime, trusted: o.Now().Round(0), at: o.Uptime()},
	}
	s.tail.skipped = s.met.tailSkipped
	if err := s.openEngine(); err != nil {
		return nil, fmt.Errorf("open event store: %w", err)
	}
	if !s.Shared() {
		if err := s.prune(context.Background()); err != nil {
			return nil, errors.Join(fmt.Errorf("open event store: %w", err), s.Close())
		}
	}
	registerGapGauge(o.Telemetry, s.marks)
	o.Telemetry.Gauge("edgefleet_events_unaccounted", func() []observability.Sample {
		return []observability.Sample{{Value: float64(s.unaccounted.Load())}}
	})
	return s, nil
}

func (s *Store) openEngine() error {
	if s.o.Postgres != nil {
		pg, err := openPostgres(*s.o.Postgres, s.o.Telemetry.Logger)
		if err != nil {
			return err
		}
		s.marks = &marks{db: pg.db, now: s.o.Now, lock: lockMarks, gaps: map[bootKey]gap{}}
		pg.opened = s.marks.load
		s.engine = pg
		return nil
	}
	e, err := openSQLite(s.o.Dir)
	if err != nil {
		return err
	}
	s.engine = e
	if s.marks, err = openMarks(s.o.Dir, s.o.Now); err != nil {
		return errors.Join(err, e.close())
	}
	return nil
}

// Shared reports whether all members use one external store, whose commits count for every member.
func (s *Store) Shared() bool { return s.o.Postgres != nil }

// Put stores events durably and ignores duplicates. A batch may span several transactions, so retry the whole batch
// after an error.
func (s *Store) Put(ctx context.Context, evs []fleet.Event) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	start := s.o.Now()
	spans := make([]Span, 0, len(evs))
	for _, ev := range evs {
		if err := ev.Validate(); err != nil {
			return fmt.Errorf("put event: %w", err)
		}
		spans = append(spans, Span{ev.NodeID, ev.Boot, ev.Seq, ev.Seq})
	}
	if err := s.engine.ready(ctx); err != nil {
		return fmt.Errorf("put events: %w", err)
	}
	if err := s.prune(ctx); err != nil {
		s.o.Telemetry.Logger.WarnContext(ctx, "failed to delete expired events", "err", err)
	}
	fresh, err := s.engine.put(ctx, evs)
	if err != nil {
		return fmt.Errorf("put events: %w", s.engine.wrapErr(err))
	}
	// Store the events before advancing the watermark. After a crash in between, the watermark lags until the node
	// resends.
	if _, err := s.marks.cover(ctx, spans, false); err != nil {
		return fmt.Errorf("put events: %w", s.engine.wrapErr(err))
	}
	s.met.stored(ctx, len(fresh), len(evs)-len(fresh), s.o.Now().Sub(start))
	if s.Shared() {
		fresh = s.tail.deduplicate(evs) // another member may have stored them first
	}
	s.tail.publish(ctx, fresh)
	return nil
}

// Span is an inclusive range of sequence numbers in one boot of a node.
type Span struct {
	Node     fleet.NodeID
	Boot     string
	From, To uint64
}

// Skip advances watermarks over sequence numbers that will never be stored, and returns how many were skipped.
func (s *Store) Skip(ctx context.Context, spans ...Span) (uint64, error) {
	return s.skip(ctx, spans, false)
}

// Miss is like Skip for events that other members have. It records them for a Repair to fetch.
func (s *Store) Miss(ctx context.Context, spans ...Span) (uint64, error) {
	return s.skip(ctx, spans, true)
}

func (s *Store) skip(ctx context.Context, spans []Span, missed bool) (uint64, error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	if err := s.engine.ready(ctx); err != nil {
		return 0, fmt.Errorf("skip events: %w", err)
	}
	n, err := s.marks.cover(ctx, spans, missed)
	if err != nil {
		return 0, fmt.Errorf("skip events: %w", s.engine.wrapErr(err))
	}
	return n, nil
}

// Watermark returns the sequence number up to which a boot's events are stored or skipped. It is 0 for an unknown boot.
func (s *Store) Watermark(ctx context.Context, node fleet.NodeID, boot string) (uint64, error) {
	if err := s.engine.ready(ctx); err != nil {
		return 0, fmt.Errorf("read watermark: %w", err)
	}
	n, err := s.marks.through(ctx, node, boot)
	if err != nil {
		return 0, fmt.Errorf("read watermark: %w", s.engine.wrapErr(err))
	}
	return n, nil
}

// Close closes the files or connections and ends every subscription.
func (s *Store) Close() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	s.tail.close()
	errs := []error{s.engine.close()}
	if !s.Shared() {
		errs = append(errs, s.marks.db.Close())
	}
	return errors.Join(errs...)
}

// pruneInterval is how often Run checks for expired events.
const pruneInterval = time.Hour

// Run deletes expired events, even while no new events arrive, until ctx is done.
func (s *Store) Run(ctx context.Context) error {
	tick := time.NewTicker(pruneInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if s.engine.ready(ctx) != nil {
			continue // Put reports this error
		}
		s.writing.Lock()
		err := s.prune(ctx)
		s.writing.Unlock()
		if err != nil && ctx.Err() == nil {
			s.o.Telemetry.Logger.WarnContext(ctx, "failed to delete expired events", "err", err)
		}
	}
}

// prune deletes expired days, at most once a day. The caller must hold writing or have exclusive access.
func (s *Store) prune(ctx context.Context) error {
	now, _ := s.clock.read()
	if s.closed || s.pruned == dayOf(now) {
		return nil
	}
	err := errors.Join(s.engine.prune(ctx, dayOf(now.Add(-s.o.Retention))), s.marks.prune(ctx, now))
	if s.o.Days != nil {
		for tenant, days := range s.o.Days() {
			err = errors.Join(err, s.expire(ctx, tenant, now.UTC().Truncate(24*time.Hour).AddDate(0, 0, -days)))
		}
	}
	s.pruned = dayOf(now)
	return err
}

// expire deletes a tenant's events and attacks before day. The tenant's ledger entries remain for the global retention.
func (s *Store) expire(ctx context.Context, tenant fleet.TenantID, day time.Time) error {
	shards, release := s.engine.shards(firstDay, dayOf(day.Add(-1)))
	defer release()
	for _, sh := range shards {
		if _, err := sh.db.ExecContext(ctx, `DELETE FROM events WHERE tenant = $1 AND time < $2`, string(tenant),
			day.UnixNano()); err != nil {
			return fmt.Errorf("delete old events of tenant %s: %w", tenant, err)
		}
		if _, err := sh.db.ExecContext(ctx, `DELETE FROM attacks WHERE tenant = $1 AND last < $2`, string(tenant),
			day.UnixNano()); err != nil {
			return fmt.Errorf("delete old attacks of tenant %s: %w", tenant, err)
		}
	}
	return nil
}

func decodeBody(body []byte) (fleet.Event, error) {
	var ev fleet.Event
	if err := json.Unmarshal(body, &ev); err != nil {
		return fleet.Event{}, fleet.NewError(fleet.ErrCorrupt, "event", "stored event is corrupt: %v", err)
	}
	return ev, nil
}

const (
	// A clock step of at least minJump is distrusted for jumpGracePeriod.
	minJump         = time.Hour
	jumpGracePeriod = 24 * time.Hour
)

// clock protects irreversible decisions, such as deleting or rejecting events, against jumps of the wall clock. For a
// day after a jump, it treats both the old and the new time as possible, so that operators can correct the clock.
type clock struct {
	now    func() time.Time
	uptime func() time.Duration

	mu sync.Mutex
	// trusted is the last trusted reading, taken at uptime at. jumped is the uptime of the jump, or 0.
	trusted    time.Time
	at, jumped time.Duration
}

// read returns the earliest and latest possible current time.
func (c *clock) read() (earliest, latest time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now, up := c.now().Round(0), c.uptime()
	expected := c.trusted.Add(up - c.at)
	c.jumped = cmp.Or(c.jumped, up)
	switch {
	case now.Sub(expected).Abs() < minJump || up-c.jumped >= jumpGracePeriod:
		c.trusted, c.at, c.jumped = now, up, 0
		return now, now
	case now.Before(expected):
		return now, expected
	}
	return expected, now
}

// window is the range of event times that the store accepts.
type window struct{ from, to time.Time }

func (w window) contains(t time.Time) bool { return !t.Before(w.from) && !t.After(w.to) }

func (s *Store) window() window {
	earliest, latest := s.clock.read()
	return window{earliest.Add(-s.o.Retention), latest.Add(maxAhead)}
}

type instruments struct {
	storedTotal, duplicates, rejectedTotal, missedTotal, tailSkipped metric.Int64Counter
	put                                                              metric.Float64Histogram
}

func newInstruments(t *observability.Telemetry) instruments {
	m := instruments{
		storedTotal:   t.Counter("edgefleet_events_stored_total"),
		duplicates:    t.Counter("edgefleet_events_duplicates_total"),
		rejectedTotal: t.Counter("edgefleet_events_rejected_total"),
		missedTotal:   t.Counter("edgefleet_events_missed_total"),
		tailSkipped:   t.Counter("edgefleet_events_tail_skipped_total"),
		put:           t.Histogram("edgefleet_events_write_seconds"),
	}
	for _, r := range reasons {
		m.rejectedTotal.Add(context.Background(), 0, byReason(r))
	}
	return m
}

func byReason(r reason) metric.MeasurementOption {
	return metric.WithAttributes(attribute.String("reason", string(r)))
}

func registerGapGauge(t *observability.Telemetry, m *marks) {
	t.Gauge("edgefleet_events_watermark_gaps", func() []observability.Sample {
		return []observability.Sample{{Value: float64(m.openGaps())}}
	})
}

func (m instruments) stored(ctx context.Context, added, duplicates int, elapsed time.Duration) {
	m.storedTotal.Add(ctx, int64(added))
	m.duplicates.Add(ctx, int64(duplicates))
	m.put.Record(ctx, elapsed.Seconds())
}

func (m instruments) rejected(ctx context.Context, r reason) {
	m.rejectedTotal.Add(ctx, 1, byReason(r))
}

func (m instruments) missed(ctx context.Context, n uint64) {
	if n > 0 {
		m.missedTotal.Add(ctx, int64(min(n, 1<<40)))
	}
}
