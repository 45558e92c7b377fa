package bus

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Counts exposes counts.
type Counts struct{ *counts }

// NewCounts returns empty counts.
func NewCounts() Counts { return Counts{newCounts()} }

// Exchange exposes exchange.
func (c Counts) Exchange(n fleet.NodeID, reported []fleet.RateCount, now time.Time) []fleet.RateCount {
	return c.exchange(n, reported, now)
}

// Size returns the number of tracked nodes and keys.
func (c Counts) Size() (nodes, keys int) { return len(c.nodes), len(c.total) }
