package events

import (
	"strconv"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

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
		return Position{}, fleet.Invalid("Last-Event-ID", "%.200q is not a stream event ID such as 1760000000000000000-node:boot:17", s)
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
