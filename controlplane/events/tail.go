package events

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
)

// tailLength is the buffer size of a subscription.
const tailLength = 256

// tail publishes newly stored events to subscribers.
type tail struct {
	skipped metric.Int64Counter

	mu     sync.Mutex
	closed bool
	subs   []chan fleet.Event
	// recent holds the IDs that deduplicate returned recently, and order lists them oldest first.
	recent map[fleet.EventID]bool
	order  []fleet.EventID
}

// maxRecent limits the IDs retained for deduplication.
const maxRecent = 8192

// deduplicate returns the events in evs that no recent call has returned.
func (t *tail) deduplicate(evs []fleet.Event) (unseen []fleet.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.recent == nil {
		t.recent = map[fleet.EventID]bool{}
	}
	for _, ev := range evs {
		if t.recent[ev.ID] {
			continue
		}
		unseen = append(unseen, ev)
		t.recent[ev.ID] = true
		if t.order = append(t.order, ev.ID); len(t.order) > maxRecent {
			delete(t.recent, t.order[0])
			t.order = t.order[1:]
		}
	}
	return unseen
}

// Subscribe returns a channel of newly stored events of all tenants, and a function that cancels the subscription. The
// channel is closed on cancellation, on Close, and if the subscriber falls behind. A slow subscriber must catch up from
// the store.
func (s *Store) Subscribe() (<-chan fleet.Event, func()) {
	return s.tail.subscribe()
}

func (t *tail) subscribe() (<-chan fleet.Event, func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	ch := make(chan fleet.Event, tailLength)
	if t.closed {
		close(ch)
		return ch, func() {}
	}
	t.subs = append(t.subs, ch)
	return ch, sync.OnceFunc(func() { t.cancel(ch) })
}

func (t *tail) cancel(ch chan fleet.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.Index(t.subs, ch); i >= 0 {
		t.subs = slices.Delete(t.subs, i, i+1)
		close(ch)
	}
}

func (t *tail) publish(ctx context.Context, evs []fleet.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	skipped := int64(0)
	t.subs = slices.DeleteFunc(t.subs, func(ch chan fleet.Event) bool {
		for i, ev := range evs {
			select {
			case ch <- ev:
			default:
				skipped += int64(len(evs) - i)
				close(ch)
				return true
			}
		}
		return false
	})
	if skipped > 0 {
		t.skipped.Add(ctx, skipped)
	}
}

func (t *tail) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	for _, ch := range t.subs {
		close(ch)
	}
	t.subs = nil
}

// Position is a point in the event order, by time and then ID. It is the same on every member.
type Position struct {
	Time time.Time
	ID   fleet.EventID
}

// PositionOf returns the position of an event.
func PositionOf(e fleet.Event) Position { return Position{e.Time, e.ID} }

// Start returns the resume position for a stream without events yet. It precedes all future events, except those that
// arrive late or from a node whose clock is behind.
func (s *Store) Start() Position {
	now, _ := s.clock.read()
	at := now.Add(-fleet.MaxClockSkew).UTC()
	if since := s.RetainedSince(); since.After(at) {
		at = since
	}
	return Position{at, fleet.NewEventID("start", "start", 0)}
}

// String formats p as <Unix nanoseconds>-<event ID>.
func (p Position) String() string {
	return strconv.FormatInt(p.Time.UnixNano(), 10) + "-" + string(p.ID)
}

// ParsePosition parses the result of Position.String.
func ParsePosition(s string) (Position, error) {
	nanos, id, _ := strings.Cut(s, "-")
	n, err := strconv.ParseInt(nanos, 10, 64)
	_, _, _, bad := fleet.ParseEventID(fleet.EventID(id))
	if err != nil || n < 0 || bad != nil {
		return Position{}, fleet.Invalid("Last-Event-ID",
			"%.200q is not a stream event ID such as 1760000000000000000-node:boot:17", s)
	}
	return Position{time.Unix(0, n).UTC(), fleet.EventID(id)}, nil
}

// Cursor returns a cursor that continues an ascending query after p.
func (p Position) Cursor() (string, error) {
	return encodeCursor(cursor{p.Time.UnixNano(), p.ID, true})
}

// RetainedSince returns the time from which this member has events: the later of the retention cutoff and the store's
// creation.
func (s *Store) RetainedSince() time.Time {
	since := s.window().from.UTC().Truncate(24 * time.Hour)
	if created := s.marks.createdAt(); created.After(since) {
		return created
	}
	return since
}

// MaxPositions limits the result of Positions.
const MaxPositions = 5000

// Positions returns up to MaxPositions positions of a tenant's events after the given position, in order. It reads no
// event bodies. Use At to load selected events.
func (s *Store) Positions(ctx context.Context, tenant fleet.TenantID, after Position) ([]Position, error) {
	if err := s.engine.ready(ctx); err != nil {
		return nil, fmt.Errorf("list event positions: %w", err)
	}
	shards, release := s.engine.shards(dayOf(after.Time), lastDay)
	defer release()
	var positions []Position
	for _, sh := range shards {
		found, err := sh.positions(ctx, tenant, after, MaxPositions-len(positions))
		if err != nil {
			return nil, fmt.Errorf("list event positions of %s: %w", sh.name, s.engine.wrapErr(err))
		}
		if positions = append(positions, found...); len(positions) == MaxPositions {
			break
		}
	}
	return positions, nil
}

// positions returns up to limit positions of a tenant's events in this shard.
func (sh shard) positions(ctx context.Context, tenant fleet.TenantID, after Position, limit int) ([]Position, error) {
	at := after.Time.UnixNano()
	rows, err := sh.db.QueryContext(ctx,
		`SELECT time, id FROM events WHERE tenant = $1 AND time >= $2 AND (time, id) > ($3, $4) ORDER BY time, id LIMIT $5`,
		columnText(string(tenant)), at, at, string(after.ID), limit)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	var positions []Position
	for rows.Next() {
		var nanos int64
		var id string
		if err := rows.Scan(&nanos, &id); err != nil {
			return nil, err
		}
		positions = append(positions, Position{time.Unix(0, nanos).UTC(), fleet.EventID(id)})
	}
	return positions, rows.Err()
}

// At returns the events at the given positions, in the same order. Events past retention are omitted.
func (s *Store) At(ctx context.Context, positions []Position) ([]fleet.Event, error) {
	if err := s.engine.ready(ctx); err != nil {
		return nil, fmt.Errorf("read events: %w", err)
	}
	evs := make([]fleet.Event, 0, len(positions))
	for _, p := range positions {
		day := dayOf(p.Time)
		shards, release := s.engine.shards(day, day)
		for _, sh := range shards {
			found, err := sh.at(ctx, p)
			if err != nil {
				release()
				return nil, fmt.Errorf("read event %s: %w", p.ID, s.engine.wrapErr(err))
			}
			evs = append(evs, found...)
		}
		release()
	}
	return evs, nil
}

func (sh shard) at(ctx context.Context, p Position) (evs []fleet.Event, err error) {
	rows, err := sh.db.QueryContext(ctx, `SELECT body FROM events WHERE id = $1 AND time = $2`, string(p.ID),
		p.Time.UnixNano())
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var body []byte
		if err := rows.Scan(&body); err != nil {
			return nil, err
		}
		ev, err := decodeBody(body)
		if err != nil {
			return nil, err
		}
		evs = append(evs, ev)
	}
	return evs, rows.Err()
}

// Settled returns the sequence number up to which no more events of a boot will arrive, because each is either stored
// here or lost on all members. It trails the watermark while a Repair is fetching events. All stored events up to that
// number have been sent to subscribers.
func (s *Store) Settled(ctx context.Context, node fleet.NodeID, boot string) (uint64, error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	through, err := s.Watermark(ctx, node, boot)
	if err != nil || s.Shared() {
		return through, err
	}
	var first uint64
	if err := s.marks.db.QueryRowContext(ctx,
		`SELECT coalesce(min(first), 0) FROM missing WHERE node = $1 AND boot = $2`, string(node),
		boot).Scan(&first); err != nil {
		return 0, fmt.Errorf("read missing events: %w", s.engine.wrapErr(err))
	}
	if first > 0 {
		through = min(through, first-1)
	}
	return through, nil
}
