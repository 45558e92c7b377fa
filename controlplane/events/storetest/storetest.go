// Package storetest is the conformance suite that every event store engine must pass.
//
// The suite takes a function that opens a store in a directory. It reopens directories to check durability.
package storetest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

// Store is the interface under test. Package events documents the methods.
type Store interface {
	Put(ctx context.Context, evs []fleet.Event) error
	Query(ctx context.Context, q events.Query) (events.Page, error)
	Get(ctx context.Context, tenant fleet.TenantID, id fleet.EventID) (fleet.Event, error)
	Attacks(ctx context.Context, q events.AttackQuery) (events.AttackPage, error)
	Aggregate(ctx context.Context, a events.Aggregation) (events.AggregatePage, error)
	Suspects(ctx context.Context, tenant fleet.TenantID, t fleet.TriggerSpec, now time.Time) ([]fleet.Suspect, error)
	Attack(ctx context.Context, tenant fleet.TenantID, id fleet.AttackID) (fleet.Attack, error)
	Watermark(ctx context.Context, node fleet.NodeID, boot string) (uint64, error)
	Skip(ctx context.Context, spans ...events.Span) (uint64, error)
	Report(r fleet.Report)
	Ledger(ctx context.Context, q events.LedgerQuery) ([]fleet.EventLedger, error)
	Settled(ctx context.Context, node fleet.NodeID, boot string) (uint64, error)
	Positions(ctx context.Context, tenant fleet.TenantID, after events.Position) ([]events.Position, error)
	At(ctx context.Context, places []events.Position) ([]fleet.Event, error)
	Close() error
}

// Open opens the store in dir with its clock fixed at Now.
type Open func(t *testing.T, dir string) Store

// Now is the time of the suite's clock: ten minutes after a UTC midnight.
var Now = time.Date(2026, 11, 5, 0, 10, 0, 0, time.UTC)

// Event returns a test event that occurred age before Now.
func Event(node fleet.NodeID, boot string, seq uint64, tenant fleet.TenantID, age time.Duration) fleet.Event {
	return fleet.Event{
		ID: fleet.NewEventID(node, boot, seq), NodeID: node, Boot: boot, Seq: seq, Time: Now.Add(-age),
		Tenant: tenant, Host: fleet.HostName(string(tenant) + ".example.com"), Region: "eu", Software: "1.0.0",
		Ruleset: fleet.Version{Incarnation: 1, Generation: 7}, MaskedPoints: []string{"header[AUTHORIZATION]"},
		RequestID: "r1", Type: fleet.AttackSQLi, Score: 15, Mode: "block", Status: fleet.Blocked,
		Rules: []fleet.MatchedRule{
			{ID: "942100", Message: "SQL Injection Attack Detected via libinjection", Severity: "critical"},
		},
		Point: "query[q]", Parameter: "q", Payloads: []string{"1' OR '1'='1"}, Method: "GET", Path: "/search",
		Protocol: "HTTP/2.0",
		ClientIP: "192.0.2.7", ClientPort: 4711, Country: "DE", ResponseStatus: 403,
	}
}

// Run runs the suite.
func Run(t *testing.T, open Open) {
	for name, test := range map[string]func(*testing.T, Open){
		"round trip":               testRoundTrip,
		"idempotent put":           testIdempotence,
		"pagination":               testPages,
		"pagination during writes": testPagesWhileWriting,
		"filters":                  testFilters,
		"tenant isolation":         testTenants,
		"watermark":                testWatermark,
		"reopen":                   testReopen,
		"invalid queries":          testInvalidQueries,
		"invalid events":           testInvalid,
		"attacks":                  testAttacks,
		"aggregation":              testAggregate,
		"sampled hits":             testHits,
		"ledger":                   testLedger,
		"suspects":                 testSuspects,
		"positions":                testPositions,
	} {
		t.Run(name, func(t *testing.T) { test(t, open) })
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func closing(t *testing.T, s Store) Store {
	t.Helper()
	t.Cleanup(func() { must(t, s.Close()) })
	return s
}

// all reads every page of q.
func all(t *testing.T, s Store, q events.Query) (ids []fleet.EventID) {
	t.Helper()
	for range 1000 {
		p, err := s.Query(t.Context(), q)
		must(t, err)
		if q.Limit > 0 && len(p.Events) > q.Limit {
			t.Fatalf("a page of %d events", len(p.Events))
		}
		for _, ev := range p.Events {
			ids = append(ids, ev.ID)
		}
		if q.Cursor = p.Next; q.Cursor == "" {
			return ids
		}
	}
	t.Fatal("pagination does not end")
	return nil
}

func testRoundTrip(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	ev := Event("n1", "b1", 1, "acme", time.Minute)
	ev.Time = ev.Time.Add(123456789)
	ev.Path = "/\x00\u2028<script>é\"'\\%00"
	must(t, s.Put(t.Context(), []fleet.Event{ev}))
	got, err := s.Get(t.Context(), "acme", ev.ID)
	must(t, err)
	if diff := cmp.Diff(ev, got); diff != "" {
		t.Error(diff)
	}
	page, err := s.Query(t.Context(), events.Query{})
	must(t, err)
	if diff := cmp.Diff(events.Page{Events: []fleet.Event{ev}}, page); diff != "" {
		t.Error(diff)
	}
}

func testIdempotence(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	must(t, s.Put(t.Context(), nil))
	ev := Event("n1", "b1", 1, "acme", time.Minute)
	for range 3 {
		changed := ev
		changed.Path += "x"
		must(t, s.Put(t.Context(), []fleet.Event{ev, ev, Event("n1", "b1", 2, "acme", 0), changed}))
	}
	if got := all(t, s, events.Query{}); len(got) != 2 {
		t.Errorf("%v", got)
	}
	got, err := s.Get(t.Context(), "", ev.ID)
	must(t, err)
	if diff := cmp.Diff(ev, got); diff != "" {
		t.Error(diff)
	}
}

// spread returns events over four days, in pairs with equal times, newest first.
func spread() (evs []fleet.Event) {
	seq := uint64(100)
	for hour := range 40 {
		for range 2 {
			seq--
			evs = append(evs, Event("n1", "b1", seq+100, "acme", time.Duration(hour)*2*time.Hour))
		}
	}
	return evs
}

func testPages(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	evs := spread()
	must(t, s.Put(t.Context(), evs))
	var newest []fleet.EventID
	for _, ev := range evs {
		newest = append(newest, ev.ID)
	}
	var oldest []fleet.EventID
	for i := range newest {
		oldest = append(oldest, newest[len(newest)-1-i])
	}
	for _, limit := range []int{0, 1, 2, 3, 7, 79, 80, 81, 100} {
		if diff := cmp.Diff(newest, all(t, s, events.Query{Limit: limit})); diff != "" {
			t.Errorf("limit %d: %s", limit, diff)
		}
		if diff := cmp.Diff(oldest, all(t, s, events.Query{Limit: limit, Ascending: true})); diff != "" {
			t.Errorf("ascending, limit %d: %s", limit, diff)
		}
	}
	from, to := evs[30].Time, evs[10].Time
	if diff := cmp.Diff(newest[12:32], all(t, s, events.Query{Since: from, Until: to, Limit: 3})); diff != "" {
		t.Errorf("time range: %s", diff)
	}
}

func testPagesWhileWriting(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	evs := spread()
	must(t, s.Put(t.Context(), evs[10:]))
	first, err := s.Query(t.Context(), events.Query{Limit: 10})
	must(t, err)
	must(t, s.Put(t.Context(), evs[:10]))
	rest := all(t, s, events.Query{Limit: 10, Cursor: first.Next})
	if len(rest) != 60 || rest[0] != evs[20].ID {
		t.Errorf("%d events from %s", len(rest), rest[0])
	}
}

func testFilters(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	var evs []fleet.Event
	for i := range uint64(24) {
		ev := Event("n1", "b1", i+1, "acme", time.Duration(i)*time.Hour)
		if i%2 == 0 {
			ev.Type = fleet.AttackXSS
		}
		if i%3 == 0 {
			ev.Status = fleet.Monitored
		}
		if i%4 == 0 {
			ev.Host = "shop.example.com"
		}
		evs = append(evs, ev)
	}
	must(t, s.Put(t.Context(), evs))
	for name, tc := range map[string]struct {
		q    events.Query
		want int
	}{
		"type":   {events.Query{Type: fleet.AttackXSS}, 12},
		"status": {events.Query{Status: fleet.Monitored}, 8},
		"host":   {events.Query{Host: "shop.example.com"}, 6},
		"all together": {
			events.Query{Type: fleet.AttackXSS, Status: fleet.Monitored, Host: "shop.example.com", Tenant: "acme"}, 2,
		},
		"unknown type":   {events.Query{Type: "' OR 1=1 --"}, 0},
		"unknown host":   {events.Query{Host: "%"}, 0},
		"since":          {events.Query{Since: Now.Add(-time.Hour)}, 2},
		"until excluded": {events.Query{Until: Now}, 23},
		"empty range":    {events.Query{Since: Now.Add(time.Hour)}, 0},
		"same moment":    {events.Query{Since: Now, Until: Now}, 0},
	} {
		if got := all(t, s, tc.q); len(got) != tc.want {
			t.Errorf("%s: %d events, want %d", name, len(got), tc.want)
		}
	}
}

func testTenants(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	own, other := Event("n1", "b1", 1, "acme", 0), Event("n1", "b1", 2, "globex", 0)
	must(t, s.Put(t.Context(), []fleet.Event{own, other}))
	if diff := cmp.Diff([]fleet.EventID{own.ID}, all(t, s, events.Query{Tenant: "acme"})); diff != "" {
		t.Error(diff)
	}
	if got := all(t, s, events.Query{Tenant: "acme", Host: other.Host}); len(got) != 0 {
		t.Errorf("another tenant's host: %v", got)
	}
	if got := all(t, s, events.Query{}); len(got) != 2 {
		t.Errorf("operator: %v", got)
	}
	_, err := s.Get(t.Context(), "acme", other.ID)
	_, absent := s.Get(t.Context(), "acme", "n1:b1:3")
	if !errors.Is(err, fleet.ErrNotFound) || !errors.Is(absent, fleet.ErrNotFound) {
		t.Errorf("another tenant's event: %v; missing event: %v", err, absent)
	}
	if _, err := s.Get(t.Context(), "", other.ID); err != nil {
		t.Errorf("operator: %v", err)
	}
	if _, err := s.Get(t.Context(), "acme", "nonsense"); !errors.Is(err, fleet.ErrNotFound) {
		t.Errorf("malformed ID: %v", err)
	}
}

func testWatermark(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	put := func(node fleet.NodeID, boot string, seqs ...uint64) {
		t.Helper()
		var evs []fleet.Event
		for _, seq := range seqs {
			// Consecutive events may belong to different tenants and days.
			evs = append(evs, Event(node, boot, seq, fleet.TenantID(fmt.Sprintf("t%d", seq%3)),
				time.Duration(seq%5)*24*time.Hour))
		}
		must(t, s.Put(t.Context(), evs))
	}
	want := func(node fleet.NodeID, boot string, through uint64) {
		t.Helper()
		if got, err := s.Watermark(t.Context(), node, boot); err != nil || got != through {
			t.Fatalf("%s %s: %d, %v; want %d", node, boot, got, err, through)
		}
	}
	want("n1", "b1", 0)
	put("n1", "b1", 2, 3)
	want("n1", "b1", 0)
	put("n1", "b1", 1)
	want("n1", "b1", 3)
	put("n1", "b1", 9, 7, 5, 6)
	want("n1", "b1", 3)
	put("n1", "b1", 4, 4, 2)
	want("n1", "b1", 7)
	put("n1", "b1", 8)
	want("n1", "b1", 9)
	put("n1", "b2", 1)
	put("n2", "b1", 2, 1)
	want("n1", "b1", 9)
	want("n1", "b2", 1)
	want("n2", "b1", 2)
}

func testReopen(t *testing.T, open Open) {
	dir := t.TempDir()
	s := open(t, dir)
	evs := spread()
	must(t, s.Put(t.Context(), evs))
	must(t, s.Put(t.Context(), []fleet.Event{Event("n2", "b1", 1, "acme", 0), Event("n2", "b1", 3, "acme", 0)}))
	must(t, s.Close())
	must(t, s.Close())
	s = closing(t, open(t, dir))
	if got := all(t, s, events.Query{}); len(got) != len(evs)+2 {
		t.Errorf("%d events", len(got))
	}
	must(t, s.Put(t.Context(), []fleet.Event{Event("n2", "b1", 2, "acme", 0)}))
	if got, err := s.Watermark(t.Context(), "n2", "b1"); err != nil || got != 3 {
		t.Errorf("watermark %d, %v", got, err)
	}
}

func testInvalidQueries(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	must(t, s.Put(t.Context(), spread()))
	page, err := s.Query(t.Context(), events.Query{Limit: 1})
	must(t, err)
	for name, tc := range map[string]struct {
		q     events.Query
		field string
	}{
		"limit":                     {events.Query{Limit: 101}, "limit"},
		"negative limit":            {events.Query{Limit: -1}, "limit"},
		"range":                     {events.Query{Since: Now, Until: Now.Add(-1)}, "until"},
		"cursor":                    {events.Query{Cursor: "x"}, "cursor"},
		"empty cursor object":       {events.Query{Cursor: "e30"}, "cursor"},
		"cursor of the other order": {events.Query{Cursor: page.Next, Ascending: true}, "cursor"},
		"cursor with trailing data": {events.Query{Cursor: page.Next + "AAAA"}, "cursor"},
	} {
		if _, err := s.Query(t.Context(), tc.q); !errors.Is(err, fleet.ErrInvalid) || fleet.AsError(err).Field != tc.field {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func testInvalid(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	bad := Event("n1", "b1", 1, "acme", 0)
	bad.Tenant = "../x"
	if err := s.Put(t.Context(), []fleet.Event{Event("n1", "b1", 2, "acme", 0), bad}); !errors.Is(err, fleet.ErrInvalid) {
		t.Errorf("%v", err)
	}
	if got := all(t, s, events.Query{}); len(got) != 0 {
		t.Errorf("half a batch was stored: %v", got)
	}
}

// testPositions checks Positions, At and Settled.
func testPositions(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	var want []fleet.Event
	for seq := range uint64(40) { // over two days, oldest first
		want = append(want, Event("n1", "b1", seq+1, "acme", 40*time.Minute-time.Duration(seq)*time.Minute))
	}
	must(t, s.Put(t.Context(),
		append([]fleet.Event{Event("n1", "b1", 41, "other", 0), Event("n1", "b1", 43, "acme", 0)}, want...)))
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

// testSuspects covers a repeated payload, many distinct payloads, and hits outside the window.
func testSuspects(t *testing.T, open Open) {
	s := closing(t, open(t, t.TempDir()))
	var evs []fleet.Event
	add := func(address string, kind fleet.AttackType, age time.Duration, payload string) {
		ev := Event("n1", "b1", uint64(len(evs)+1), "acme", age)
		ev.ClientIP, ev.Type, ev.Payloads = address, kind, []string{payload}
		evs = append(evs, ev)
	}
	for i := range 5 {
		add("192.0.2.1", fleet.AttackSQLi, time.Minute, "the same")
		add("192.0.2.2", []fleet.AttackType{fleet.AttackSQLi, fleet.AttackXSS}[i%2], time.Minute, fmt.Sprint("payload ", i))
		add("192.0.2.3", fleet.AttackSQLi, 2*time.Hour, fmt.Sprint("payload ", i))
		add("192.0.2.4", fleet.AttackBlockedSource, time.Minute, "")
		add("192.0.2.44", fleet.AttackInfoLeak, time.Minute, "")
	}
	must(t, s.Put(t.Context(), evs))
	for name, tt := range map[string]struct {
		spec fleet.TriggerSpec
		want []fleet.Suspect
	}{
		"different payloads": {
			fleet.TriggerSpec{Count: fleet.CountPayloads, Threshold: 3}, []fleet.Suspect{{Address: "192.0.2.2", Count: 5}},
		},
		"attack types": {
			fleet.TriggerSpec{Count: fleet.CountTypes, Threshold: 2}, []fleet.Suspect{{Address: "192.0.2.2", Count: 2}},
		},
		"hits of one type": {
			fleet.TriggerSpec{Count: fleet.CountHits, Threshold: 4, AttackTypes: []fleet.AttackType{fleet.AttackSQLi}},
			[]fleet.Suspect{{Address: "192.0.2.1", Count: 5}},
		},
		"of another host": {
			fleet.TriggerSpec{Count: fleet.CountHits, Threshold: 1, Hosts: []fleet.HostName{"other.example.com"}}, nil,
		},
	} {
		tt.spec.WindowSeconds = 3600
		got, err := s.Suspects(t.Context(), "acme", tt.spec, Now)
		must(t, err)
		if diff := cmp.Diff(tt.want, got); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}
