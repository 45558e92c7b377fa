package events_test

import (
	"database/sql"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/events/storetest"
)

// alter runs statements on today's file while the store is closed.
func alter(t *testing.T, dir, statements string) {
	t.Helper()
	db, err := sql.Open("sqlite", filepath.Join(dir, storetest.Now.UTC().Format(time.DateOnly)+".events.db"))
	if err != nil {
		t.Fatal(err)
	}
	_, err = db.Exec(statements)
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
}

func TestOpen_UpgradesDayFile(t *testing.T) {
	dir := t.TempDir()
	old := openStore(t, dir)
	put(t, old, storetest.Event("n1", "b1", 1, "acme", 0))
	if err := old.Close(); err != nil {
		t.Fatal(err)
	}
	alter(t, dir, `ALTER TABLE events DROP COLUMN hits; DROP TABLE ledger; DROP TABLE lost`)
	s := openStore(t, dir)
	put(t, s, storetest.Event("n1", "b1", 2, "acme", 0))
	if page, err := s.Query(t.Context(), events.Query{Limit: 10}); err != nil || len(page.Events) != 2 {
		t.Errorf("%d events, %v", len(page.Events), err)
	}
}

func TestCheckLedger_BeyondQueryLimit(t *testing.T) {
	dir := t.TempDir()
	first := openStore(t, dir)
	put(t, first, storetest.Event("n1", "b1", 1, "acme", 0))
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	alter(t, dir, `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50001)
		INSERT INTO ledger (day, tenant, node, boot, stored, sampled, base, total, last) SELECT '`+storetest.Now.UTC().Format(time.DateOnly)+`', 't' || i, 'n2', 'b', 2, 0, 0, 1, 1 FROM n`)
	if n := openStore(t, dir).CheckLedger(t.Context()); n < 50001 {
		t.Errorf("%d hits are unaccounted for", n)
	}
}
