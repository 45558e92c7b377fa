package events

import (
	"context"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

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

// positions is an index-only query.
func (sh shard) positions(ctx context.Context, tenant fleet.TenantID, after Position, limit int) ([]Position, error) {
	at := after.Time.UnixNano()
	rows, err := sh.db.QueryContext(ctx, `SELECT time, id FROM events WHERE tenant = $1 AND time >= $2 AND (time, id) > ($3, $4) ORDER BY time, id LIMIT $5`,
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
	rows, err := sh.db.QueryContext(ctx, `SELECT body FROM events WHERE id = $1 AND time = $2`, string(p.ID), p.Time.UnixNano())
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

// Settled returns the sequence number up to which a boot gets no more events, because each is stored or lost
// everywhere. It trails the watermark while a Repair is fetching events. All stored events up to it have been sent to
// subscribers.
func (s *Store) Settled(ctx context.Context, node fleet.NodeID, boot string) (uint64, error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	through, err := s.Watermark(ctx, node, boot)
	if err != nil || s.Shared() {
		return through, err
	}
	var first uint64
	if err := s.marks.db.QueryRowContext(ctx, `SELECT coalesce(min(first), 0) FROM missing WHERE node = $1 AND boot = $2`, string(node), boot).Scan(&first); err != nil {
		return 0, fmt.Errorf("read missing events: %w", s.engine.wrapErr(err))
	}
	if first > 0 {
		through = min(through, first-1)
	}
	return through, nil
}
