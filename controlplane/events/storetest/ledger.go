package storetest

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// counted returns an event with sampled and dropped hits and the node's running count.
func counted(seq uint64, age time.Duration, sampled, total uint64, dropped map[string]uint64) fleet.Event {
	ev := Event("n1", "b1", seq, "acme", age)
	ev.SampledCount, ev.DetectedTotal, ev.Dropped = sampled, total, dropped
	return ev
}

func testLedger(t *testing.T, open Open) {
	dir := t.TempDir()
	s := open(t, dir)
	want := func(what string, q events.LedgerQuery, accounts ...fleet.EventLedger) {
		t.Helper()
		got, err := s.Ledger(t.Context(), q)
		must(t, err)
		if diff := cmp.Diff(accounts, got, cmpopts.IgnoreFields(fleet.EventLedger{}, "Explanation"),
			cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s: %s", what, diff)
		}
		for _, a := range got {
			sum := a.Stored + a.Sampled + a.Spooled + a.Missing
			for _, n := range a.Dropped {
				sum += n
			}
			if sum != a.Detected+a.Surplus || a.Explanation == "" {
				t.Errorf("%s: the parts are %d: %+v", what, sum, a)
			}
		}
	}
	want("nothing", events.LedgerQuery{})
	const yesterday = 11 * time.Minute
	first := []fleet.Event{
		counted(1, yesterday, 0, 1, nil), counted(2, 0, 0, 1, nil), counted(3, 0, 7, 12, map[string]uint64{"disk": 3}),
	}
	for range 3 { // duplicates count once
		must(t, s.Put(t.Context(), first))
	}
	acme := fleet.EventLedger{
		Tenant: "acme", Node: "n1", Detected: 13, Stored: 3, Sampled: 7, Dropped: map[string]uint64{"disk": 3},
		Balanced: true,
	}
	want("no filter", events.LedgerQuery{}, acme)
	want("one day", events.LedgerQuery{Since: Now, Until: Now}, fleet.EventLedger{
		Tenant: "acme", Node: "n1", Detected: 12, Stored: 2, Sampled: 7, Dropped: map[string]uint64{"disk": 3},
		Balanced: true,
	})
	want("another tenant", events.LedgerQuery{Tenant: "globex"})

	// The node reports hits that have not arrived.
	s.Report(fleet.Report{
		Node: "n1", Spooled: []fleet.SpoolTotal{{Boot: "b1", Tenant: "acme", Day: Now.Format(time.DateOnly), Detected: 15}},
	})
	waiting := acme
	waiting.Detected, waiting.Spooled = 16, 3
	want("three spooled", events.LedgerQuery{}, waiting)
	must(t, s.Put(t.Context(), []fleet.Event{counted(6, 0, 0, 15, nil)}))
	waiting.Stored, waiting.Spooled = 4, 2
	want("out of order", events.LedgerQuery{}, waiting)
	must(t, s.Put(t.Context(), []fleet.Event{counted(4, 0, 0, 13, nil)}))
	s.Report(fleet.Report{Node: "n1"})
	waiting.Stored, waiting.Spooled = 5, 1
	want("one in flight", events.LedgerQuery{Node: "n1"}, waiting)

	// Its sequence number is skipped.
	_, err := s.Skip(t.Context(), events.Span{Node: "n1", Boot: "b1", From: 5, To: 5})
	must(t, err)
	waiting.Spooled, waiting.Missing, waiting.Balanced = 0, 1, false
	want("one missing", events.LedgerQuery{}, waiting)
	must(t, s.Close())
	s = closing(t, open(t, dir))
	want("opened again", events.LedgerQuery{}, waiting)
	must(t, s.Put(t.Context(), []fleet.Event{counted(5, 0, 0, 14, nil)}))
	waiting.Stored, waiting.Missing, waiting.Balanced = 6, 0, true
	want("late arrival", events.LedgerQuery{}, waiting)
	must(t, s.Put(t.Context(), []fleet.Event{counted(7, 0, 0, 15, nil)}))
	waiting.Stored, waiting.Surplus, waiting.Balanced = 7, 1, false
	want("surplus", events.LedgerQuery{}, waiting)
}

func testHits(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	must(t, s.Put(t.Context(), []fleet.Event{counted(1, 0, 0, 1, nil), counted(2, 0, 98, 100, nil)}))
	page, err := s.Aggregate(t.Context(), events.Aggregation{Tenant: "acme", Select: []string{"count", "blocked"}})
	must(t, err)
	if diff := cmp.Diff([]map[string]any{{"count": int64(100), "blocked": int64(100)}}, page.Rows); diff != "" {
		t.Error(diff)
	}
	attacks, err := s.Attacks(t.Context(), events.AttackQuery{Tenant: "acme"})
	must(t, err)
	if len(attacks.Attacks) != 1 || attacks.Attacks[0].Hits != 100 {
		t.Errorf("%+v", attacks)
	}
}
