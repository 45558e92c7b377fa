package bus_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/bus"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestCounts_Exchange(t *testing.T) {
	c, now := bus.NewCounts(), time.Date(2026, 11, 5, 12, 0, 0, 0, time.UTC)
	for i, step := range []struct {
		node     fleet.NodeID
		after    time.Duration
		reported []fleet.RateCount
		want     []fleet.RateCount
	}{
		{"n1", 0, []fleet.RateCount{{Key: 1, Count: 10}, {Key: 2, Count: 5}}, []fleet.RateCount{}},
		{"n2", 0, []fleet.RateCount{{Key: 1, Count: 7}, {Key: 3, Count: 1}}, []fleet.RateCount{{Key: 1, Count: 10}}},
		{"n3", 0, []fleet.RateCount{{Key: 1, Count: 1}}, []fleet.RateCount{{Key: 1, Count: 17}}},
		{"n1", 2 * time.Second, []fleet.RateCount{{Key: 1, Count: 2}}, []fleet.RateCount{{Key: 1, Count: 8}}},
		// The counts of n2 and n3 have expired.
		{"n1", 11 * time.Second, []fleet.RateCount{{Key: 1, Count: 2}}, []fleet.RateCount{}},
	} {
		now = now.Add(step.after)
		if diff := cmp.Diff(step.want, c.Exchange(step.node, step.reported, now)); diff != "" {
			t.Errorf("step %d: %s", i+1, diff)
		}
	}
	if nodes, keys := c.Size(); nodes != 1 || keys != 1 {
		t.Errorf("tracking %d nodes and %d keys, want 1 and 1", nodes, keys)
	}
}
