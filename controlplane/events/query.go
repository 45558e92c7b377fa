package events

import (
	"context"
	"database/sql"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Page size limits.
const (
	DefaultLimit = 50
	MaxLimit     = 100
)

// Query filters events. Zero fields match everything.
type Query struct {
	// Tenant must be set by callers that act for a tenant. Empty means all tenants.
	Tenant fleet.TenantID
	Host   fleet.HostName
	Type   fleet.AttackType
	Status fleet.BlockStatus
	// Client is the client IP address.
	Client string
	// Since (inclusive) and Until (exclusive) limit the event time.
	Since, Until time.Time
	// Attack selects the hits of one attack.
	Attack fleet.AttackID
	// Cursor is the Next value of the previous page. The other fields must not change.
	Cursor string
	// Limit is the page size, at most MaxLimit. Zero means DefaultLimit.
	Limit int
	// Ascending returns the oldest first.
	Ascending bool
}

// Page is a page of events, newest first unless the query is ascending.
type Page struct {
	// Events is the list of events on this page.
	Events []fleet.Event `json:"events"`
	// Next is the cursor of the next page. It is empty on the last page.
	Next string `json:"next,omitempty"`
}

// cursor is the position of the last event on a page.
type cursor struct {
	// Time is the event time in Unix nanoseconds.
	Time int64 `json:"t"`
	// ID is the event ID.
	ID fleet.EventID `json:"i"`
	// Ascending reports whether the query is in ascending order.
	Ascending bool `json:"a,omitempty"`
}

func (q Query) validate() (Query, cursor, error) {
	if q.Limit == 0 {
		q.Limit = DefaultLimit
	}
	if q.Limit < 0 || q.Limit > MaxLimit {
		return q, cursor{}, fleet.Invalid("limit", "a page of %d events is out of range: use 1 to %d", q.Limit, MaxLimit)
	}
	if !q.Since.IsZero() && !q.Until.IsZero() && q.Until.Before(q.Since) {
		return q, cursor{}, fleet.Invalid("until", "the end of the time range is before its start")
	}
	c, err := decodeCursor(q.Cursor)
	if err == nil && q.Cursor != "" && c.Ascending != q.Ascending {
		err = fleet.Invalid("cursor", "the cursor is from a query with the opposite order")
	}
	return q, c, err
}

func encodeCursor(c cursor) (string, error) { return writeCursor(c) }

func decodeCursor(s string) (cursor, error) {
	c, err := readCursor[cursor](s)
	if err == nil && s != "" && (c.Time < 0 || c.ID == "") {
		err = errCursor()
	}
	return c, err
}

func errCursor() error {
	return fleet.Invalid("cursor", "invalid cursor for this query: use the next value of the previous page, or omit it")
}

// writeCursor encodes a position as an opaque cursor.
func writeCursor(pos any) (string, error) {
	b, err := json.Marshal(pos)
	return base64.RawURLEncoding.EncodeToString(b), err
}

// readCursor decodes a cursor. An empty cursor yields the zero position.
func readCursor[T any](s string) (pos T, err error) {
	if s == "" {
		return pos, nil
	}
	b, err := base64.RawURLEncoding.DecodeString(s)
	if len(s) > 512 || err != nil || fleet.DecodeStrict(b, &pos) != nil {
		return *new(T), errCursor()
	}
	return pos, nil
}

// Query returns the page of events that q selects.
func (s *Store) Query(ctx context.Context, q Query) (Page, error) {
	q, c, err := q.validate()
	if err != nil {
		return Page{}, err
	}
	if err := s.engine.ready(ctx); err != nil {
		return Page{}, fmt.Errorf("query events: %w", err)
	}
	attack, err := s.resolveAttack(ctx, &q)
	if err != nil {
		return Page{}, err
	}
	shards, release := s.engine.shards(q.days(c))
	defer release()
	if !q.Ascending {
		slices.Reverse(shards)
	}
	page := Page{Events: []fleet.Event{}}
	for _, sh := range shards {
		// Fetch an extra event to detect a next page.
		evs, err := sh.query(ctx, q, attack, c, q.Limit+1-len(page.Events))
		if err != nil {
			return Page{}, fmt.Errorf("query events of %s: %w", sh.name, s.engine.wrapErr(err))
		}
		if page.Events = append(page.Events, evs...); len(page.Events) <= q.Limit {
			continue
		}
		page.Events = page.Events[:q.Limit]
		last := page.Events[q.Limit-1]
		page.Next, err = encodeCursor(cursor{last.Time.UnixNano(), last.ID, q.Ascending})
		return page, err
	}
	return page, nil
}

// resolveAttack looks up q.Attack, if set, and narrows q to its tenant and time range.
func (s *Store) resolveAttack(ctx context.Context, q *Query) (*fleet.Attack, error) {
	if q.Attack == "" {
		return nil, nil
	}
	a, err := s.Attack(ctx, q.Tenant, q.Attack)
	if err != nil {
		return nil, err
	}
	q.Tenant = a.Tenant
	if a.First.After(q.Since) {
		q.Since = a.First
	}
	if end := a.Last.Add(time.Nanosecond); q.Until.IsZero() || end.Before(q.Until) {
		q.Until = end
	}
	return &a, nil
}

// days returns the range of days that may hold matching events after the cursor.
func (q Query) days(c cursor) (from, to string) {
	from, to = firstDay, lastDay
	if !q.Since.IsZero() {
		from = dayOf(q.Since)
	}
	if !q.Until.IsZero() {
		to = dayOf(q.Until)
	}
	if at := dayOf(time.Unix(0, c.Time)); c.ID != "" && q.Ascending {
		from = max(from, at)
	} else if c.ID != "" {
		to = min(to, at)
	}
	return from, to
}

// clauses builds a WHERE clause and its arguments.
type clauses struct {
	where []string
	args  []any
}

// add appends clause if set is true. The clause has a ? for each value.
func (c *clauses) add(set bool, clause string, values ...any) {
	if !set {
		return
	}
	for _, v := range values {
		clause = strings.Replace(clause, "?", c.arg(v), 1)
	}
	c.where = append(c.where, clause)
}

// arg binds v and returns its placeholder.
func (c *clauses) arg(v any) string {
	c.args = append(c.args, v)
	return "$" + strconv.Itoa(len(c.args))
}

// row binds values and returns them as a VALUES row.
func (c *clauses) row(values ...any) string {
	cells := make([]string, len(values))
	for i, v := range values {
		cells[i] = c.arg(v)
	}
	return "(" + strings.Join(cells, ", ") + ")"
}

func (c *clauses) String() string {
	if len(c.where) == 0 {
		return ""
	}
	return " WHERE " + strings.Join(c.where, " AND ")
}

// filter returns the conditions for q.
func (q Query) filter() (c clauses) {
	c.add(q.Tenant != "", "tenant = ?", columnText(string(q.Tenant)))
	c.add(q.Host != "", "host = ?", columnText(string(q.Host)))
	c.add(q.Type != "", "type = ?", columnText(string(q.Type)))
	c.add(q.Status != "", "status = ?", columnText(string(q.Status)))
	c.add(q.Client != "", "client_ip = ?", columnText(q.Client))
	c.add(!q.Since.IsZero(), "time >= ?", q.Since.UnixNano())
	c.add(!q.Until.IsZero(), "time < ?", q.Until.UnixNano())
	return c
}

func (sh shard) query(ctx context.Context, q Query, attack *fleet.Attack, c cursor, limit int) ([]fleet.Event, error) {
	w, direction := q.filter(), "DESC"
	if attack != nil {
		w.add(true, "host = ? AND type = ? AND parameter = ? AND time >= ? AND time <= ?",
			columnText(string(attack.Host)), columnText(string(attack.Type)), columnText(attack.Parameter),
			attack.First.UnixNano(), attack.Last.UnixNano())
	}
	if q.Ascending {
		direction = "ASC"
	}
	// The separate condition on time enables partition pruning.
	w.add(c.ID != "" && q.Ascending, "time >= ? AND (time, id) > (?, ?)", c.Time, c.Time, string(c.ID))
	w.add(c.ID != "" && !q.Ascending, "time <= ? AND (time, id) < (?, ?)", c.Time, c.Time, string(c.ID))
	at := w.arg(limit)
	rows, err := sh.db.QueryContext(ctx, "SELECT body FROM events"+w.String()+" ORDER BY time "+direction+
		", id "+direction+" LIMIT "+at, w.args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	var evs []fleet.Event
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

// Get returns an event. Another tenant's event is ErrNotFound. An empty tenant matches any.
func (s *Store) Get(ctx context.Context, tenant fleet.TenantID, id fleet.EventID) (fleet.Event, error) {
	notFound := fleet.NewError(fleet.ErrNotFound, "event", "event %.200q does not exist", string(id))
	if _, _, _, err := fleet.ParseEventID(id); err != nil {
		return fleet.Event{}, notFound
	}
	if err := s.engine.ready(ctx); err != nil {
		return fleet.Event{}, fmt.Errorf("get event: %w", err)
	}
	shards, release := s.engine.shards(firstDay, lastDay)
	defer release()
	for _, sh := range slices.Backward(shards) {
		var body []byte
		err := sh.db.QueryRowContext(ctx, `SELECT body FROM events WHERE id = $1`, string(id)).Scan(&body)
		if errors.Is(err, sql.ErrNoRows) {
			continue
		}
		if err != nil {
			return fleet.Event{}, fmt.Errorf("get event: %w", s.engine.wrapErr(err))
		}
		ev, err := decodeBody(body)
		if err == nil && tenant != "" && ev.Tenant != tenant {
			return fleet.Event{}, notFound
		}
		return ev, err
	}
	return fleet.Event{}, notFound
}
