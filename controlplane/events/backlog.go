package events

import (
	"context"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// MaxPlaces bounds the places that one call lists.
const MaxPlaces = 5000

// Places lists where a tenant's events are, after one place and in order, at most MaxPlaces. It reads no event: who looks for a
// few in the events of days asks for those alone (At).
func (s *Store) Places(ctx context.Context, tenant fleet.TenantID, after Position) ([]Position, error) {
	if err := s.engine.ready(ctx); err != nil {
		return nil, fmt.Errorf("list places of events: %w", err)
	}
	shards, release := s.engine.shards(dayOf(after.Time), lastDay)
	defer release()
	var places []Position
	for _, sh := range shards {
		found, err := sh.places(ctx, tenant, after, MaxPlaces-len(places))
		if err != nil {
			return nil, fmt.Errorf("list places of events of %s: %w", sh.name, s.engine.fail(err))
		}
		if places = append(places, found...); len(places) == MaxPlaces {
			break
		}
	}
	return places, nil
}

// places is answered by the index alone.
func (sh shard) places(ctx context.Context, tenant fleet.TenantID, after Position, limit int) ([]Position, error) {
	at := after.Time.UnixNano()
	rows, err := sh.db.QueryContext(ctx, `SELECT time, id FROM events WHERE tenant = $1 AND time >= $2 AND (time, id) > ($3, $4) ORDER BY time, id LIMIT $5`,
		columnText(string(tenant)), at, at, string(after.ID), limit)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	var places []Position
	for rows.Next() {
		var nanos int64
		var id string
		if err := rows.Scan(&nanos, &id); err != nil {
			return nil, err
		}
		places = append(places, Position{time.Unix(0, nanos).UTC(), fleet.EventID(id)})
	}
	return places, rows.Err()
}

// At returns the events at places, in the order of these; those that are past retention are left out.
func (s *Store) At(ctx context.Context, places []Position) ([]fleet.Event, error) {
	if err := s.engine.ready(ctx); err != nil {
		return nil, fmt.Errorf("read events: %w", err)
	}
	evs := make([]fleet.Event, 0, len(places))
	for _, p := range places {
		day := dayOf(p.Time)
		shards, release := s.engine.shards(day, day)
		for _, sh := range shards {
			found, err := sh.at(ctx, p)
			if err != nil {
				release()
				return nil, fmt.Errorf("read event %s: %w", p.ID, s.engine.fail(err))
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

// Settled is up to which sequence number of a boot no event will be added any more: they are stored, or nobody has them. It
// is below the watermark while a Repair still fetches events from other members. The events that this store has
// stored up to that number have been sent to its subscribers.
func (s *Store) Settled(ctx context.Context, node fleet.NodeID, boot string) (uint64, error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	through, err := s.Through(ctx, node, boot)
	if err != nil || s.Shared() {
		return through, err
	}
	var first uint64
	if err := s.marks.db.QueryRowContext(ctx, `SELECT coalesce(min(first), 0) FROM missing WHERE node = $1 AND boot = $2`, string(node), boot).Scan(&first); err != nil {
		return 0, fmt.Errorf("read missing events: %w", s.engine.fail(err))
	}
	if first > 0 {
		through = min(through, first-1)
	}
	return through, nil
}
