package bus

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Counts is counts, without a bus.
type Counts struct{ *counts }

// NewCounts has heard of no node.
func NewCounts() Counts { return Counts{newCounts()} }

// Exchange is what a node's message does.
func (c Counts) Exchange(n fleet.NodeID, own []fleet.RateCount, now time.Time) []fleet.RateCount {
	return c.exchange(n, own, now)
}

// Remembered is how many nodes and keys are known.
func (c Counts) Remembered() (nodes, keys int) { return len(c.nodes), len(c.total) }
