package events_test

import (
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/events/storetest"
	"github.com/edgefleet/edgefleet/fleet"
)

func inPostgres(dsn string) func(*events.Options) {
	return func(o *events.Options) { o.Dir, o.Postgres = "", &events.Postgres{DSN: dsn} }
}

// The subtests share one server and run sequentially.
func TestPostgres(t *testing.T) {
	p := storetest.StartPostgres(t)
	storetest.Run(t, func(t *testing.T, dir string) storetest.Store { return openStore(t, "", inPostgres(p.DSN(t, dir))) })
	for name, test := range map[string]func(*testing.T, *storetest.Postgres){
		"shared store deduplicates":            testShared,
		"drops expired partitions":             testPartitions,
		"tenant retention":                     testExpiry,
		"ledger starts at first event":         testMigratedLedger,
		"outage and recovery":                  testOutage,
		"rejects newer schema and invalid DSN": testRejected,
		"crash loses no spooled events":        testSpoolToPostgres,
	} {
		t.Run(name, func(t *testing.T) { test(t, p) })
	}
}

func testShared(t *testing.T, p *storetest.Postgres) {
	dsn := p.DSN(t, "shared")
	var stores []*events.Store
	for range 3 {
		stores = append(stores, openStore(t, "", inPostgres(dsn)))
	}
	tails := make([]<-chan fleet.Event, len(stores))
	for i, s := range stores {
		tails[i], _ = s.Subscribe()
	}
	const batches, size = 8, 25
	var wg sync.WaitGroup
	for i, s := range stores {
		wg.Go(func() {
			for b := range batches {
				var evs []fleet.Event
				for n := range size {
					seq := uint64(b*size + n + 1)
					if i%2 == 1 { // members receive events in different orders
						seq = uint64(b*size + size - n)
					}
					evs = append(evs, storetest.Event("n1", "b1", seq, "acme", time.Duration(seq%3)*24*time.Hour))
				}
				if err := s.Put(t.Context(), evs); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	for i, s := range stores {
		n, err := s.Watermark(t.Context(), "n1", "b1")
		if err != nil || n != batches*size {
			t.Errorf("store %d: watermark %d, %v", i, n, err)
		}
		if got := len(tails[i]); got != batches*size {
			t.Errorf("store %d: %d events in the tail", i, got)
		}
	}
	if got := count(t, dsn, "SELECT count(*) FROM events"); got != batches*size {
		t.Errorf("%d events", got)
	}
}

func count(t *testing.T, dsn, query string) (n int) {
	t.Helper()
	db, err := sql.Open("pgx", dsn)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = db.Close() }()
	if err := db.QueryRowContext(t.Context(), query).Scan(&n); err != nil {
		t.Fatal(err)
	}
	return n
}

func testPartitions(t *testing.T, p *storetest.Postgres) {
	dsn, now := p.DSN(t, "retention"), storetest.Now
	s := openStore(t, "", inPostgres(dsn), func(o *events.Options) {
		o.Retention = 48 * time.Hour
		o.Now = func() time.Time { return now }
	})
	put(t, s, storetest.Event("n1", "b1", 1, "acme", 0), storetest.Event("n1", "b1", 2, "acme", 24*time.Hour))
	now = now.Add(48 * time.Hour)
	put(t, s, storetest.Event("n1", "b1", 3, "acme", 0))
	page, err := s.Query(t.Context(), events.Query{})
	if err != nil || len(page.Events) != 2 || page.Events[1].Seq == 2 {
		t.Errorf("%+v, %v", page, err)
	}
	if n := count(t, dsn, "SELECT count(*) FROM pg_inherits WHERE inhparent = 'events'::regclass"); n != 1 {
		t.Errorf("%d partitions", n)
	}
	if n, err := s.Watermark(t.Context(), "n1", "b1"); err != nil || n != 3 {
		t.Errorf("watermark %d, %v", n, err)
	}
}

// A node keeps its boot and running count when the members migrate to PostgreSQL.
func testMigratedLedger(t *testing.T, p *storetest.Postgres) {
	s := openStore(t, "", inPostgres(p.DSN(t, "moved")))
	ev := storetest.Event("n1", "b1", 900, "acme", 0)
	ev.DetectedTotal = 1200
	put(t, s, ev)
	if _, err := s.Miss(t.Context(), events.Span{Node: "n1", Boot: "b1", From: 1, To: 899}); err != nil {
		t.Fatal(err)
	}
	awaitBalanced(t, s, 1)
}

func testExpiry(t *testing.T, p *storetest.Postgres) {
	checkTenantRetention(t, inPostgres(p.DSN(t, "expiry")))
}

func testOutage(t *testing.T, p *storetest.Postgres) {
	dsn := p.DSN(t, "away")
	p.Kill()
	s := openStore(t, "", inPostgres(dsn)) // opens while the server is down
	ev := storetest.Event("n1", "b1", 1, "acme", 0)
	err := s.Put(t.Context(), []fleet.Event{ev})
	if !errors.Is(err, fleet.ErrUnavailable) || !strings.Contains(err.Error(), "nodes keep their events") ||
		strings.Contains(err.Error(), "p@ss") || strings.Contains(err.Error(), "p%40ss") {
		t.Errorf("%v", err)
	}
	if _, err := s.Query(t.Context(), events.Query{}); !errors.Is(err, fleet.ErrUnavailable) {
		t.Errorf("query: %v", err)
	}
	p.Start(t)
	eventually(t, "writes succeed", func() bool { return s.Put(t.Context(), []fleet.Event{ev}) == nil })
	p.Kill()
	if err := s.Put(t.Context(), []fleet.Event{storetest.Event("n1", "b1", 2, "acme", 0)}); !errors.Is(err,
		fleet.ErrUnavailable) {
		t.Errorf("killed while open: %v", err)
	}
	p.Start(t)
	eventually(t, "writes succeed again", func() bool {
		return s.Put(t.Context(), []fleet.Event{storetest.Event("n1", "b1", 2, "acme", 0)}) == nil
	})
	got, err := s.Get(t.Context(), "acme", ev.ID)
	if diff := cmp.Diff(ev, got); err != nil || diff != "" {
		t.Errorf("event stored before the crash: %v %s", err, diff)
	}
}

func testRejected(t *testing.T, p *storetest.Postgres) {
	dsn := p.DSN(t, "newer")
	put(t, openStore(t, "", inPostgres(dsn)), storetest.Event("n1", "b1", 1, "acme", 0))
	if n := count(t, dsn,
		"WITH more AS (INSERT INTO edgefleet_schema (version) VALUES (99) RETURNING version) SELECT version FROM more"); n != 99 {
		t.Fatal(n)
	}
	s := openStore(t, "", inPostgres(dsn))
	if err := s.Put(t.Context(), nil); !errors.Is(err, fleet.ErrUnavailable) ||
		!strings.Contains(err.Error(), "upgrade the member") {
		t.Errorf("%v", err)
	}
	for _, bad := range []string{"", "postgres://edgefleet:hunter2@[::1/x", "host='x password=hunter2"} {
		if _, err := events.Open(events.Options{Postgres: &events.Postgres{DSN: bad}}); !errors.Is(err,
			fleet.ErrInvalid) || strings.Contains(fmt.Sprint(err), "hunter2") {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func testSpoolToPostgres(t *testing.T, p *storetest.Postgres) {
	n := startNATS(t)
	dsn := p.DSN(t, "fleet")
	startMember(t, n, "m1", 3, "", inPostgres(dsn))
	s, _ := startNode(t, n, t.TempDir(), "b1")
	for range 500 {
		s.Append(recent("", "", 0))
	}
	// With a shared store, one member's acknowledgment suffices.
	eventually(t, "the store has committed all events", func() bool { return ledger(s).Stored == 500 })
	p.Kill()
	for range 500 {
		s.Append(recent("", "", 0))
	}
	eventually(t, "the events are spooled", func() bool { l := ledger(s); return l.Detected == 1000 && l.Spooled == 500 })
	m2 := startMember(t, n, "m2", 3, "", inPostgres(dsn))
	p.Start(t)
	eventually(t, "the remaining events are stored", func() bool { return ledger(s).Stored == 1000 })
	awaitBalanced(t, m2.store, 1000)
	if got := count(t, dsn, "SELECT count(*) FROM events"); got != 1000 {
		t.Errorf("%d events", got)
	}
}
