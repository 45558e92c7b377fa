package events

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/observability"
)

// Peers gives access to the event stores of the other members.
type Peers interface {
	// Others returns the other members' IDs.
	Others() []fleet.MemberID
	// Watermarks returns a page of a member's watermarks after the given boot.
	Watermarks(ctx context.Context, member fleet.MemberID, after BootWatermark) ([]BootWatermark, error)
	// Part returns a member's events among the first PartNumbers sequence numbers of a span.
	Part(ctx context.Context, member fleet.MemberID, s Span) (Part, error)
}

// RepairOptions configures a Repair. Store and Peers are required.
type RepairOptions struct {
	Store *Store
	Peers Peers
	// Interval is the time between rounds. The default is 15 seconds.
	Interval time.Duration
	// Pause is the delay after each fetched part, which leaves capacity for live events. The default is 50ms.
	Pause time.Duration
	// Telemetry receives metrics and logs. It may be nil.
	Telemetry *observability.Telemetry
}

const (
	repairInterval = 15 * time.Second
	repairPause    = 50 * time.Millisecond
	// compareRounds is the number of rounds between full comparisons with the other members.
	compareRounds = 20
	// minIdle is how long a boot must be idle on a peer before it is compared, so that in-flight events do not count as
	// missing.
	minIdle = time.Minute
	// maxBatchRepair limits the gaps processed per round.
	maxBatchRepair = 1000
)

// Repair fetches from other members the events that this member missed or lost with its disk. It finds them in two
// ways. An active node reports a watermark above this member's, and the Projection records the difference. For an idle
// boot, Repair compares watermarks with the other members.
type Repair struct {
	o        RepairOptions
	repaired func(ctx context.Context, n int)
	missing  atomic.Uint64
	// compared is the sequence number up to which each idle boot was compared.
	compared map[bootKey]uint64
}

// NewRepair returns a Repair. Call Run to start it.
func NewRepair(o RepairOptions) (*Repair, error) {
	if o.Store == nil || o.Peers == nil {
		return nil, fleet.Invalid("repair", "store and peers are required")
	}
	if o.Interval == 0 {
		o.Interval = repairInterval
	}
	if o.Pause == 0 {
		o.Pause = repairPause
	}
	if o.Telemetry == nil {
		o.Telemetry = observability.Discard()
	}
	total := o.Telemetry.Counter("edgefleet_events_repaired_total")
	r := &Repair{
		o: o, compared: map[bootKey]uint64{}, repaired: func(ctx context.Context, n int) { total.Add(ctx, int64(n)) },
	}
	o.Telemetry.Gauge("edgefleet_events_missing", func() []observability.Sample {
		return []observability.Sample{{Value: float64(r.missing.Load())}}
	})
	return r, nil
}

// Run repairs the store until ctx is done. It returns immediately for a shared store.
func (r *Repair) Run(ctx context.Context) error {
	if r.o.Store.Shared() {
		return nil
	}
	failing, complete := false, false
	for round := 0; ctx.Err() == nil; round++ {
		var err error
		if round%compareRounds == 0 || !complete {
			complete, err = r.compare(ctx)
		}
		if fillErr := r.fill(ctx); fillErr != nil {
			err = fillErr
		}
		if err != nil && !failing && ctx.Err() == nil {
			r.o.Telemetry.Logger.WarnContext(ctx, "failed to fetch missing events from other members", "err", err)
		}
		failing = err != nil
		retry.Sleep(ctx, r.o.Interval)
	}
	return nil
}

// compare records as missing the events of idle boots that only other members have. complete is false if a member was
// unreachable or a boot was skipped because it is still active.
func (r *Repair) compare(ctx context.Context) (complete bool, err error) {
	complete = true
	for _, other := range r.o.Peers.Others() {
		all, failed := r.compareWith(ctx, other)
		if failed != nil {
			err = fmt.Errorf("compare events with member %s: %w", other, failed)
		}
		complete = complete && all
	}
	return complete, err
}

func (r *Repair) compareWith(ctx context.Context, other fleet.MemberID) (complete bool, err error) {
	complete = true
	for after := (BootWatermark{}); ; {
		page, err := r.o.Peers.Watermarks(ctx, other, after)
		if err != nil {
			return false, err
		}
		for _, h := range page {
			k := bootKey{h.Node, h.Boot}
			if fleet.ValidateID("node_id", h.Node) != nil || fleet.ValidateID("boot", h.Boot) != nil ||
				h.Through <= r.compared[k] {
				continue
			}
			if r.o.Store.o.Now().Sub(h.Updated) < minIdle {
				complete = false
				continue
			}
			if err := r.o.Store.recordMissing(ctx, Span{h.Node, h.Boot, 1, h.Through}); err != nil {
				return false, err
			}
			r.compared[k] = h.Through
		}
		if len(page) < watermarkPageSize {
			return complete, nil
		}
		after = page[len(page)-1]
	}
}

// fill fetches the missing ranges in order.
func (r *Repair) fill(ctx context.Context) error {
	gaps, total, err := r.o.Store.gaps(ctx, maxBatchRepair)
	if err != nil {
		return err
	}
	r.missing.Store(total)
	if len(r.o.Peers.Others()) == 0 {
		return nil // the peers may not be known yet
	}
	var failed error
	for _, gap := range gaps {
		for gap.From <= gap.To && ctx.Err() == nil {
			part := Span{gap.Node, gap.Boot, gap.From, min(gap.To, gap.From+PartNumbers-1)}
			if err := r.fillPart(ctx, part); err != nil {
				failed = err
				break
			}
			if err := r.o.Store.closeGap(ctx, part); err != nil {
				return err
			}
			gap.From = part.To + 1
			r.missing.Store(r.missing.Load() - min(r.missing.Load(), part.To-part.From+1))
			retry.Sleep(ctx, r.o.Pause)
		}
	}
	return failed
}

// fillPart fetches a part from the other members. It returns nil once the part is complete or every member has
// responded. Events that are still missing then are lost.
func (r *Repair) fillPart(ctx context.Context, part Span) error {
	if stored, err := r.o.Store.countStored(ctx, part); err != nil || stored == part.To-part.From+1 {
		return err // already complete
	}
	var failed error
	for _, other := range r.o.Peers.Others() {
		for from := part.From; from <= part.To && ctx.Err() == nil; {
			got, err := r.o.Peers.Part(ctx, other, Span{part.Node, part.Boot, from, part.To})
			if err == nil && (got.Through < from || got.Through > part.To) {
				err = fleet.NewError(fleet.ErrCorrupt, "",
					"the response ends at %d, outside the requested range %d to %d", got.Through, from, part.To)
			}
			if err == nil {
				err = r.storeFetched(ctx, got.Events, Span{part.Node, part.Boot, from, got.Through})
			}
			if err != nil {
				failed = fmt.Errorf("events %d to %d of node %s from member %s: %w", from, part.To, part.Node, other, err)
				break
			}
			from = got.Through + 1
		}
		stored, err := r.o.Store.countStored(ctx, part)
		if err != nil || stored == part.To-part.From+1 {
			return err
		}
	}
	return failed
}

// storeFetched stores events from a peer after checking that they are in the requested span.
func (r *Repair) storeFetched(ctx context.Context, evs []fleet.Event, requested Span) error {
	window, accepted := r.o.Store.window(), evs[:0:0]
	for _, ev := range evs {
		if ev.NodeID != requested.Node || ev.Boot != requested.Boot || ev.Seq < requested.From || ev.Seq > requested.To {
			return fleet.NewError(fleet.ErrCorrupt, "event", "event %.100q was not requested", string(ev.ID))
		}
		if !window.contains(ev.Time) {
			continue // outside this member's retention
		}
		accepted = append(accepted, ev)
	}
	if len(accepted) == 0 {
		return nil
	}
	if err := r.o.Store.Put(ctx, accepted); err != nil {
		return err
	}
	r.repaired(ctx, len(accepted))
	return nil
}

// BootWatermark is a member's watermark for one boot of a node.
type BootWatermark struct {
	// Node is the node ID.
	Node fleet.NodeID `json:"node"`
	// Boot is the boot ID.
	Boot string `json:"boot"`
	// Through is the sequence number up to which all events are stored or skipped.
	Through uint64 `json:"through"`
	// Updated is the time at which the watermark last changed.
	Updated time.Time `json:"updated"`
}

// Part holds the events that a member stores of a sequence number range.
type Part struct {
	// Events is the list of stored events, in sequence order.
	Events []fleet.Event `json:"events"`
	// Through is the last sequence number that the response covers.
	Through uint64 `json:"through"`
}

const (
	// PartNumbers limits the sequence numbers in a Part, and partBytes its JSON size.
	PartNumbers       = 200
	partBytes         = 4 << 20
	watermarkPageSize = 500
)

// Watermarks returns a page of watermarks after the given boot, ordered by node and boot.
func (s *Store) Watermarks(ctx context.Context, after BootWatermark) ([]BootWatermark, error) {
	if err := s.engine.ready(ctx); err != nil {
		return nil, fmt.Errorf("list watermarks: %w", err)
	}
	rows, err := s.marks.db.QueryContext(ctx,
		`SELECT node, boot, through, updated FROM marks WHERE (node, boot) > ($1, $2) ORDER BY node, boot LIMIT $3`,
		string(after.Node), after.Boot, watermarkPageSize)
	if err != nil {
		return nil, fmt.Errorf("list watermarks: %w", s.engine.wrapErr(err))
	}
	defer func() { _ = rows.Close() }()
	page := []BootWatermark{}
	for rows.Next() {
		var h BootWatermark
		var updated int64
		if err := rows.Scan(&h.Node, &h.Boot, &h.Through, &updated); err != nil {
			return nil, fmt.Errorf("list watermarks: %w", s.engine.wrapErr(err))
		}
		h.Updated = time.Unix(0, updated).UTC()
		page = append(page, h)
	}
	return page, rows.Err()
}

// Part returns the stored events among the first PartNumbers sequence numbers of span.
func (s *Store) Part(ctx context.Context, span Span) (Part, error) {
	if span.From < 1 || span.To < span.From || fleet.ValidateID("node_id", span.Node) != nil ||
		fleet.ValidateID("boot", span.Boot) != nil {
		return Part{}, fleet.Invalid("from", "%d to %d is not a valid sequence number range", span.From, span.To)
	}
	if err := s.engine.ready(ctx); err != nil {
		return Part{}, fmt.Errorf("read events: %w", err)
	}
	span.To = min(span.To, span.From+PartNumbers-1)
	found := map[uint64]fleet.Event{}
	err := s.each(ctx, span, "body", func(rows *sql.Rows) error {
		var body []byte
		if err := rows.Scan(&body); err != nil {
			return err
		}
		ev, err := decodeBody(body)
		found[ev.Seq] = ev
		return err
	})
	if err != nil {
		return Part{}, err
	}
	part, size := Part{Events: []fleet.Event{}, Through: span.To}, 0
	for seq := span.From; seq <= span.To; seq++ {
		ev, ok := found[seq]
		if !ok {
			continue
		}
		r, err := rowOf(ev)
		if err != nil {
			return Part{}, err
		}
		if size += len(r.body); size > partBytes && len(part.Events) > 0 {
			part.Through = seq - 1
			break
		}
		part.Events = append(part.Events, ev)
	}
	return part, nil
}

// countStored returns the number of stored events in span.
func (s *Store) countStored(ctx context.Context, span Span) (n uint64, err error) {
	err = s.each(ctx, span, "id", func(*sql.Rows) error { n++; return nil })
	return n, err
}

// each calls fn with a column of each stored event in span, which must not exceed PartNumbers.
func (s *Store) each(ctx context.Context, span Span, column string, fn func(*sql.Rows) error) error {
	var w clauses
	ids := make([]string, 0, span.To-span.From+1)
	for seq := span.From; seq <= span.To; seq++ {
		ids = append(ids, w.arg(string(fleet.NewEventID(span.Node, span.Boot, seq))))
	}
	shards, release := s.engine.shards(firstDay, lastDay)
	defer release()
	for _, sh := range shards {
		err := func() error {
			rows, err := sh.db.QueryContext(ctx, "SELECT "+column+" FROM events WHERE id IN ("+strings.Join(ids,
				", ")+")", w.args...)
			if err != nil {
				return err
			}
			defer func() { _ = rows.Close() }()
			for rows.Next() {
				if err := fn(rows); err != nil {
					return err
				}
			}
			return rows.Err()
		}()
		if err != nil {
			return fmt.Errorf("read events of %s: %w", sh.name, s.engine.wrapErr(err))
		}
	}
	return nil
}

// recordMissing records the uncovered sequence numbers of span as missing. It does not advance the watermark.
func (s *Store) recordMissing(ctx context.Context, span Span) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	tx, err := s.marks.db.BeginTx(ctx, nil)
	if err != nil {
		return fmt.Errorf("record missing events: %w", err)
	}
	defer func() { _ = tx.Rollback() }() // no-op after Commit
	mk, err := readMark(ctx, tx, bootKey{span.Node, span.Boot})
	if err == nil {
		err = insertMissing(ctx, tx, mk, span)
	}
	if err == nil {
		err = tx.Commit()
	}
	if err != nil {
		return fmt.Errorf("record missing events: %w", err)
	}
	return nil
}

// insertMissing records the parts of span that mk does not cover.
func insertMissing(ctx context.Context, tx *sql.Tx, mk mark, span Span) error {
	from := max(span.From, mk.through+1)
	for _, r := range append(mk.ahead, seqRange{span.To + 1, span.To + 1}) {
		if from > span.To {
			return nil
		}
		if to := min(r[0]-1, span.To); from <= to {
			_, err := tx.ExecContext(ctx, `INSERT INTO missing (node, boot, first, last) VALUES ($1, $2, $3, $4)
				ON CONFLICT (node, boot, first) DO UPDATE SET last = max(last, excluded.last)`, string(span.Node),
				span.Boot, int64(from), int64(to))
			if err != nil {
				return err
			}
		}
		from = max(from, r[1]+1)
	}
	return nil
}

// gaps returns up to limit missing ranges, and the total number of missing sequence numbers.
func (s *Store) gaps(ctx context.Context, limit int) (gaps []Span, total uint64, err error) {
	if err := s.marks.db.QueryRowContext(ctx,
		`SELECT coalesce(sum(last - first + 1), 0) FROM missing`).Scan(&total); err != nil {
		return nil, 0, fmt.Errorf("count missing events: %w", err)
	}
	rows, err := s.marks.db.QueryContext(ctx,
		`SELECT node, boot, first, last FROM missing ORDER BY node, boot, first LIMIT $1`, limit)
	if err != nil {
		return nil, 0, fmt.Errorf("list missing events: %w", err)
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var g Span
		if err := rows.Scan(&g.Node, &g.Boot, &g.From, &g.To); err != nil {
			return nil, 0, fmt.Errorf("list missing events: %w", err)
		}
		gaps = append(gaps, g)
	}
	return gaps, total, rows.Err()
}

// closeGap removes part from the start of a missing range.
func (s *Store) closeGap(ctx context.Context, part Span) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	tx, err := s.marks.db.BeginTx(ctx, nil)
	if err != nil {
		return fmt.Errorf("close gap: %w", err)
	}
	defer func() { _ = tx.Rollback() }() // no-op after Commit
	var last int64
	err = tx.QueryRowContext(ctx, `DELETE FROM missing WHERE node = $1 AND boot = $2 AND first = $3 RETURNING last`,
		string(part.Node), part.Boot, int64(part.From)).Scan(&last)
	if err == nil && uint64(last) > part.To {
		_, err = tx.ExecContext(ctx,
			`INSERT INTO missing (node, boot, first, last) VALUES ($1, $2, $3, $4) ON CONFLICT (node, boot, first) DO UPDATE SET last = max(last, excluded.last)`,
			string(part.Node), part.Boot, int64(part.To+1), last)
	}
	if err == nil {
		err = tx.Commit()
	}
	if err != nil {
		return fmt.Errorf("close gap: %w", err)
	}
	return nil
}
