package events

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	_ "modernc.org/sqlite" // the database/sql driver "sqlite"

	"github.com/edgefleet/edgefleet/fleet"
)

const daySuffix = ".events.db"

// daySchema is the schema of a day's file. The indexes serve queries by tenant, across tenants, by host and by type.
// The attacks table holds only that day's fragments.
const daySchema = `
CREATE TABLE IF NOT EXISTS events (
	id              TEXT NOT NULL UNIQUE,
	time            INTEGER NOT NULL,
	tenant          TEXT NOT NULL,
	host            TEXT NOT NULL,
	type            TEXT NOT NULL,
	status          TEXT NOT NULL,
	node            TEXT NOT NULL,
	region          TEXT NOT NULL,
	client_ip       TEXT NOT NULL,
	method          TEXT NOT NULL,
	path            TEXT NOT NULL,
	point           TEXT NOT NULL,
	parameter       TEXT NOT NULL,
	response_status INTEGER NOT NULL,
	hits            INTEGER NOT NULL,
	body            BLOB NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS events_tenant ON events (tenant, time);
CREATE INDEX IF NOT EXISTS events_time ON events (time);
CREATE INDEX IF NOT EXISTS events_host ON events (host, time);
CREATE INDEX IF NOT EXISTS events_type ON events (tenant, type, time);
CREATE TABLE IF NOT EXISTS attacks (
	grp       TEXT NOT NULL,
	day       TEXT NOT NULL,
	first     INTEGER NOT NULL,
	last      INTEGER NOT NULL,
	tenant    TEXT NOT NULL,
	host      TEXT NOT NULL,
	type      TEXT NOT NULL,
	parameter TEXT NOT NULL,
	hits      INTEGER NOT NULL,
	blocked   INTEGER NOT NULL,
	PRIMARY KEY (grp, first)
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS attacks_tenant ON attacks (tenant, last, grp);
CREATE TABLE IF NOT EXISTS ledger (
	day     TEXT NOT NULL,
	tenant  TEXT NOT NULL,
	node    TEXT NOT NULL,
	boot    TEXT NOT NULL,
	stored  INTEGER NOT NULL,
	sampled INTEGER NOT NULL,
	base    INTEGER NOT NULL,
	total   INTEGER NOT NULL,
	last    INTEGER NOT NULL,
	PRIMARY KEY (tenant, node, boot, day)
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS lost (
	day    TEXT NOT NULL,
	tenant TEXT NOT NULL,
	node   TEXT NOT NULL,
	boot   TEXT NOT NULL,
	reason TEXT NOT NULL,
	hits   INTEGER NOT NULL,
	PRIMARY KEY (tenant, node, boot, day, reason)
) STRICT, WITHOUT ROWID;
`

// sqlite is the member-local engine, with a file per UTC day of event time.
type sqlite struct {
	dir string
	// files guards days. Queries hold a read lock, so that files are not deleted while in use.
	files  sync.RWMutex
	days   map[string]*day
	closed bool
}

func openSQLite(dir string) (*sqlite, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	names, err := dayNames(dir)
	if err != nil {
		return nil, err
	}
	e := &sqlite{dir: dir, days: map[string]*day{}}
	for _, name := range names {
		d, err := openDay(dir, name)
		if err != nil {
			return nil, errors.Join(err, e.close())
		}
		e.days[name] = d
	}
	return e, nil
}

func (e *sqlite) ready(context.Context) error { return nil }

func (e *sqlite) wrapErr(err error) error { return err }

// put uses one transaction per day.
func (e *sqlite) put(ctx context.Context, evs []fleet.Event) (fresh []fleet.Event, err error) {
	byDay := map[string][]fleet.Event{}
	for _, ev := range evs {
		name := dayOf(ev.Time)
		byDay[name] = append(byDay[name], ev)
	}
	for _, name := range slices.Sorted(maps.Keys(byDay)) {
		d, err := e.day(name)
		if err != nil {
			return nil, err
		}
		added, err := d.put(ctx, byDay[name])
		if err != nil {
			return nil, fmt.Errorf("day %s: %w", name, err)
		}
		fresh = append(fresh, added...)
	}
	return fresh, nil
}

// day returns the file of a day, creating it if needed.
func (e *sqlite) day(name string) (*day, error) {
	e.files.Lock()
	defer e.files.Unlock()
	if e.closed {
		return nil, fleet.NewError(fleet.ErrUnavailable, "", "the event store is closed")
	}
	if d := e.days[name]; d != nil {
		return d, nil
	}
	d, err := openDay(e.dir, name)
	if err != nil {
		return nil, err
	}
	e.days[name] = d
	return d, nil
}

func (e *sqlite) update(ctx context.Context, name string, fn func(*sql.Tx) error) error {
	d, err := e.day(name)
	if err != nil {
		return err
	}
	return inTx(ctx, d.db, fn)
}

func (e *sqlite) shards(from, to string) (list []shard, release func()) {
	e.files.RLock()
	for _, name := range slices.Sorted(maps.Keys(e.days)) {
		if name >= from && name <= to {
			list = append(list, shard{name, e.days[name].db})
		}
	}
	return list, e.files.RUnlock
}

func (e *sqlite) prune(_ context.Context, oldest string) error {
	e.files.Lock()
	defer e.files.Unlock()
	if e.closed {
		return nil
	}
	var errs []error
	for name, d := range e.days {
		if name < oldest {
			errs = append(errs, d.remove())
			delete(e.days, name)
		}
	}
	return errors.Join(errs...)
}

func (e *sqlite) close() error {
	e.files.Lock()
	defer e.files.Unlock()
	if e.closed {
		return nil
	}
	e.closed = true
	var errs []error
	for _, d := range e.days {
		errs = append(errs, d.db.Close())
	}
	return errors.Join(errs...)
}

// day is the file of one UTC day of event time.
type day struct {
	name, path string
	db         *sql.DB
}

func dayOf(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// dayNames lists the days that have a file.
func dayNames(dir string) ([]string, error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var names []string
	for _, f := range files {
		name, ok := strings.CutSuffix(f.Name(), daySuffix)
		if _, err := time.Parse(time.DateOnly, name); ok && err == nil {
			names = append(names, name)
		}
	}
	return names, nil
}

func openDay(dir, name string) (*day, error) {
	path := filepath.Join(dir, name+daySuffix)
	db, err := openDB(path, daySchema)
	if err != nil {
		return nil, err
	}
	return &day{name: name, path: path, db: db}, nil
}

// openDB opens a database that syncs every commit. The cache is sized for the indexes, and WAL checkpoints are large.
// Idle connections are closed, so that old days use no descriptors or memory.
func openDB(path, schema string) (*sql.DB, error) {
	dsn := "file:" + (&url.URL{Path: path}).EscapedPath() + "?_txlock=immediate" +
		"&_pragma=busy_timeout(10000)&_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)" +
		"&_pragma=cache_size(-16384)&_pragma=wal_autocheckpoint(16000)"
	db, err := sql.Open("sqlite", dsn)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	db.SetMaxOpenConns(4)
	db.SetMaxIdleConns(2)
	db.SetConnMaxIdleTime(time.Minute)
	if _, err := db.Exec(schema); err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", path, err), db.Close())
	}
	return db, nil
}

// sqliteDialect runs a prepared statement per row, because the driver's parameter binding is quadratic in the number of
// parameters.
var sqliteDialect = dialect{
	among: "IN (SELECT value FROM json_each(?))",
	insert: func(ctx context.Context, tx *sql.Tx, head, tail string, rows [][]any) error {
		if len(rows) == 0 {
			return nil
		}
		var w clauses
		stmt, err := tx.PrepareContext(ctx, head+" VALUES "+w.row(rows[0]...)+" "+tail)
		if err != nil {
			return err
		}
		defer func() { _ = stmt.Close() }()
		for _, r := range rows {
			if _, err := stmt.ExecContext(ctx, r...); err != nil {
				return err
			}
		}
		return nil
	},
}

func (e *sqlite) dialect() dialect { return sqliteDialect }

// insertOne inserts a row into a day's file.
var insertOne = "INSERT INTO events (" + columns + ") VALUES (?" + strings.Repeat(", ?", len(textColumns)+3) +
	") ON CONFLICT (id) DO NOTHING"

// put stores events in one transaction and returns the new events.
func (d *day) put(ctx context.Context, evs []fleet.Event) (added []fleet.Event, err error) {
	rows, err := rowsOf(evs)
	if err != nil {
		return nil, err
	}
	tx, err := d.db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = tx.Rollback() }() // no-op after Commit
	// The transaction is already bound to ctx. A cancelable statement would cost the driver a goroutine each.
	ctx = context.WithoutCancel(ctx)
	insert, err := tx.PrepareContext(ctx, insertOne)
	if err != nil {
		return nil, err
	}
	defer func() { _ = insert.Close() }()
	for _, r := range rows {
		res, err := insert.ExecContext(ctx, r.args()...)
		if err != nil {
			return nil, err
		}
		if n, err := res.RowsAffected(); err != nil {
			return nil, err
		} else if n > 0 {
			added = append(added, r.ev)
		}
	}
	if err := updateAttacks(ctx, tx, sqliteDialect, added); err != nil {
		return nil, err
	}
	if err := updateLedger(ctx, tx, sqliteDialect, added); err != nil {
		return nil, err
	}
	if err := tx.Commit(); err != nil {
		return nil, err
	}
	return added, nil
}

// remove closes and deletes the file.
func (d *day) remove() error {
	errs := []error{d.db.Close()}
	for _, suffix := range []string{"", "-wal", "-shm"} {
		if err := os.Remove(d.path + suffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
