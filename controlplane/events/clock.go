package events

import (
	"cmp"
	"sync"
	"time"
)

const (
	// A clock step of at least minJump is distrusted for jumpGracePeriod.
	minJump         = time.Hour
	jumpGracePeriod = 24 * time.Hour
)

// clock guards irreversible decisions, deleting and rejecting events, against clock jumps. After a jump it treats both
// readings as possible for a day, so that operators can correct the clock.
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
