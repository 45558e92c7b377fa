package events

import (
	"cmp"
	"sync"
	"time"
)

const (
	// minJump is the least step of the member's clock that is doubted, doubt for how long.
	minJump = time.Hour
	doubt   = 24 * time.Hour
)

// clock is the time by which events are deleted or refused, which cannot be taken back: after the member's clock jumped, either reading may be
// the right one, until people had a day to set it.
type clock struct {
	now    func() time.Time
	uptime func() time.Duration

	mu sync.Mutex
	// believed is the last reading that was not doubted, at the uptime then. jumped is the uptime since which they are, or 0.
	believed   time.Time
	at, jumped time.Duration
}

// read returns the earliest and the latest that the time may be.
func (c *clock) read() (earliest, latest time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now, up := c.now().Round(0), c.uptime()
	expected := c.believed.Add(up - c.at)
	c.jumped = cmp.Or(c.jumped, up)
	switch {
	case now.Sub(expected).Abs() < minJump || up-c.jumped >= doubt:
		c.believed, c.at, c.jumped = now, up, 0
		return now, now
	case now.Before(expected):
		return now, expected
	}
	return expected, now
}

// window is the span of time of the events that a store takes.
type window struct{ from, to time.Time }

func (w window) holds(t time.Time) bool { return !t.Before(w.from) && !t.After(w.to) }

func (s *Store) window() window {
	earliest, latest := s.clock.read()
	return window{earliest.Add(-s.o.Retention), latest.Add(maxAhead)}
}
