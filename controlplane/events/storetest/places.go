package storetest

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// testPositions checks Positions, At and Settled.
func testPositions(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	var want []fleet.Event
	for seq := range uint64(40) { // over two days, oldest first
		want = append(want, Event("n1", "b1", seq+1, "acme", 40*time.Minute-time.Duration(seq)*time.Minute))
	}
	must(t, s.Put(t.Context(), append([]fleet.Event{Event("n1", "b1", 41, "other", 0), Event("n1", "b1", 43, "acme", 0)}, want...)))
	positions, err := s.Positions(t.Context(), "acme", events.PositionOf(want[9]))
	must(t, err)
	var ids []fleet.EventID
	for _, p := range positions {
		ids = append(ids, p.ID)
	}
	if len(ids) != 31 || ids[0] != want[10].ID || ids[30] != "n1:b1:43" {
		t.Errorf("got %v after the tenth event", ids)
	}
	got, err := s.At(t.Context(), append(positions[:30:30], events.Position{Time: Now, ID: "n1:b1:99"}))
	must(t, err)
	if diff := cmp.Diff(want[10:], got); diff != "" {
		t.Error(diff)
	}
	if n, err := s.Settled(t.Context(), "n1", "b1"); err != nil || n != 41 {
		t.Errorf("got settled %d, %v; want 41", n, err)
	}
}
