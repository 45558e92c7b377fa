package events

import (
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
)

// Postgres configures a shared PostgreSQL store.
type Postgres struct {
	// DSN is the connection string. It contains a password and is never logged.
	DSN string
}

const (
	// connectTimeout limits a connection attempt. retryAfter is the minimum time between failed attempts.
	connectTimeout = 5 * time.Second
	retryAfter     = time.Second
	// partitionPrefix precedes the day in a partition name.
	partitionPrefix = "events_"
	// Advisory locks that coordinate the members. The keys are arbitrary.
	lockSchema = "SELECT pg_advisory_xact_lock(7236001)"
	lockMarks  = "SELECT pg_advisory_xact_lock(7236002)"
	// lockAttacks serializes the updates to the attacks and the ledger of one stripe. It is taken after the events are
	// inserted, so that its holder never waits for another transaction.
	lockAttacks = "SELECT pg_advisory_xact_lock(7236003 + 256 * $1::int)"
)

// postgres is the engine shared by all members. Its events table has a partition per UTC day of event time.
type postgres struct {
	db *sql.DB
	// addr is the server and database, without credentials.
	addr string
	log  *slog.Logger
	// opened is called after the migrations.
	opened func(ctx context.Context) error

	// opening serializes initialization. mu guards the fields below it.
	opening     chan struct{}
	mu          sync.Mutex
	open        bool
	failed      error
	lastAttempt time.Time
	// partitions caches the days whose partition exists.
	partitions map[string]bool
}

func openPostgres(o Postgres, log *slog.Logger) (*postgres, error) {
	c, err := pgx.ParseConfig(o.DSN)
	if err != nil || o.DSN == "" { // err may quote the password
		return nil, fleet.Invalid("postgres", "invalid connection string: use the form "+
			"postgres://edgefleet:PASSWORD@db.example.net/edgefleet?sslmode=verify-full, and encode special "+
			"characters in the password as %%XX")
	}
	c.ConnectTimeout = connectTimeout
	maps.Copy(c.RuntimeParams, map[string]string{
		"application_name":                    "edgefleet",
		"synchronous_commit":                  "on", // acknowledged events must be durable
		"statement_timeout":                   "60000",
		"lock_timeout":                        "10000",
		"idle_in_transaction_session_timeout": "60000",
	})
	if c.TLSConfig == nil && !isLocal(c.Host) {
		log.Warn("the connection to the event store's PostgreSQL is not encrypted: set sslmode=verify-full in its "+
			"connection string", "host", c.Host)
	}
	e := &postgres{
		db: stdlib.OpenDB(*c), addr: net.JoinHostPort(c.Host, strconv.Itoa(int(c.Port))) + "/" + c.Database, log: log,
		opening: make(chan struct{}, 1), partitions: map[string]bool{},
	}
	e.db.SetMaxOpenConns(8)
	e.db.SetMaxIdleConns(4)
	e.db.SetConnMaxIdleTime(time.Minute)
	return e, nil
}

// isLocal reports whether host is a loopback address or a socket directory.
func isLocal(host string) bool {
	ip := net.ParseIP(host)
	return strings.HasPrefix(host, "/") || host == "localhost" || ip != nil && ip.IsLoopback()
}

// ready migrates the schema once. After a failure it retries at most every retryAfter.
func (e *postgres) ready(ctx context.Context) error {
	if open, _ := e.state(); open {
		return nil
	}
	select {
	case e.opening <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-e.opening }()
	if open, failed := e.state(); open || failed != nil {
		return failed
	}
	err := e.migrate(ctx)
	if err == nil {
		err = e.opened(ctx)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	err = e.wrapErr(err)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.open, e.failed, e.lastAttempt = err == nil, err, time.Now()
	return err
}

// state reports whether initialization succeeded, or the error of a recent attempt.
func (e *postgres) state() (open bool, failed error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.open && time.Since(e.lastAttempt) < retryAfter {
		return false, e.failed
	}
	return e.open, nil
}

// postgresDialect inserts all rows with one statement to save round trips.
var postgresDialect = dialect{
	among: "= ANY(ARRAY(SELECT json_array_elements_text(?::json)))",
	insert: func(ctx context.Context, tx *sql.Tx, head, tail string, rows [][]any) error {
		if len(rows) == 0 {
			return nil
		}
		from, args := unnest(rows)
		_, err := tx.ExecContext(ctx, head+" SELECT * FROM "+from+" "+tail, args...)
		return err
	},
}

// unnest passes rows as one array per column. The statement is then the same for any number of rows and is planned
// once.
func unnest(rows [][]any) (from string, args []any) {
	arrays := make([]string, len(rows[0]))
	for c, first := range rows[0] {
		var kind string
		switch first.(type) {
		case string:
			kind, args = "text", append(args, column[string](rows, c))
		case int64:
			kind, args = "bigint", append(args, column[int64](rows, c))
		case []byte:
			kind, args = "bytea", append(args, column[[]byte](rows, c))
		default:
			panic(fmt.Sprintf("unsupported column type %T", first))
		}
		arrays[c] = fmt.Sprintf("$%d::%s[]", c+1, kind)
	}
	return "unnest(" + strings.Join(arrays, ", ") + ")", args
}

func column[T any](rows [][]any, c int) []T {
	all := make([]T, len(rows))
	for i, r := range rows {
		all[i] = r[c].(T) //nolint:forcetypeassert // all values of a column have the same type
	}
	return all
}

func (e *postgres) dialect() dialect { return postgresDialect }

// put hashes tenants into stripes, each with its own lockAttacks, to reduce contention. It writes each stripe in one or
// more concurrent transactions. A transaction takes at most 1/lanes of the batch or minLaneRows rows, whichever is
// more.
const (
	minLaneRows = 100
	lanes       = 2
	stripes     = 3
)

// put stores events in concurrent transactions, which overlaps their disk and network waits. Rows are sorted, so that
// members storing the same events lock them in the same order.
func (e *postgres) put(ctx context.Context, evs []fleet.Event) (fresh []fleet.Event, err error) {
	rows, err := rowsOf(evs)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(rows, func(a, b row) int { return strings.Compare(a.texts[0], b.texts[0]) })
	rows = slices.CompactFunc(rows, func(a, b row) bool { return a.texts[0] == b.texts[0] && a.time == b.time })
	for _, r := range rows {
		if err := e.ensurePartition(ctx, r.ev.Time); err != nil {
			return nil, err
		}
	}
	var (
		g    errgroup.Group
		mu   sync.Mutex
		size = max(minLaneRows, (len(rows)+lanes-1)/lanes)
	)
	var striped [stripes][]row
	for _, r := range rows {
		i := crc32.ChecksumIEEE([]byte(r.ev.Tenant)) % stripes
		striped[i] = append(striped[i], r)
	}
	for stripe, rows := range striped {
		for chunk := range slices.Chunk(rows, size) {
			g.Go(func() error {
				added, err := e.store(ctx, stripe, chunk)
				mu.Lock()
				defer mu.Unlock()
				fresh = append(fresh, added...)
				return err
			})
		}
	}
	err = g.Wait()
	return fresh, err
}

// store writes rows in a single transaction.
func (e *postgres) store(ctx context.Context, stripe int, rows []row) ([]fleet.Event, error) {
	tx, err := e.db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer func() { _ = tx.Rollback() }() // no-op after Commit
	fresh, err := insertRows(ctx, tx, rows)
	if err == nil && len(fresh) > 0 {
		if _, err = tx.ExecContext(ctx, lockAttacks, stripe); err == nil {
			err = updateAttacks(ctx, tx, postgresDialect, fresh)
		}
		if err == nil {
			err = updateLedger(ctx, tx, postgresDialect, fresh)
		}
	}
	if err == nil {
		err = tx.Commit()
	}
	if err != nil {
		e.invalidatePartitions(err)
		return nil, err
	}
	return fresh, nil
}

// insertRows inserts rows and returns the new events.
func insertRows(ctx context.Context, tx *sql.Tx, rows []row) (fresh []fleet.Event, err error) {
	cells := make([][]any, len(rows))
	for i, r := range rows {
		cells[i] = r.args()
	}
	from, args := unnest(cells)
	got, err := tx.QueryContext(ctx, "INSERT INTO events ("+columns+") SELECT * FROM "+from+
		" ON CONFLICT DO NOTHING RETURNING id", args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = got.Close() }()
	added := map[string]bool{}
	for got.Next() {
		var id string
		if err := got.Scan(&id); err != nil {
			return nil, err
		}
		added[id] = true
	}
	for _, r := range rows {
		if added[r.texts[0]] {
			fresh = append(fresh, r.ev)
		}
	}
	return fresh, got.Err()
}

// ensurePartition creates the partition for the day of at, unless it is cached.
func (e *postgres) ensurePartition(ctx context.Context, at time.Time) error {
	name := dayOf(at)
	e.mu.Lock()
	known := e.partitions[name]
	e.mu.Unlock()
	if known {
		return nil
	}
	from := at.UTC().Truncate(24 * time.Hour)
	err := e.execDDL(ctx, fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s%s PARTITION OF events FOR VALUES FROM (%d) TO (%d)",
		partitionPrefix, strings.ReplaceAll(name, "-", ""), from.UnixNano(), from.Add(24*time.Hour).UnixNano()))
	if err != nil {
		return fmt.Errorf("create partition for %s: %w", name, err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.partitions[name] = true
	return nil
}

// invalidatePartitions clears the partition cache if err indicates that a partition was dropped.
func (e *postgres) invalidatePartitions(err error) {
	const noPartition = "23514"
	var pg *pgconn.PgError
	if errors.As(err, &pg) && pg.Code == noPartition {
		e.mu.Lock()
		defer e.mu.Unlock()
		clear(e.partitions)
	}
}

// execDDL runs statements under the schema lock.
func (e *postgres) execDDL(ctx context.Context, statements ...string) error {
	tx, err := e.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // no-op after Commit
	for _, s := range append([]string{lockSchema}, statements...) {
		if _, err := tx.ExecContext(ctx, s); err != nil {
			return err
		}
	}
	return tx.Commit()
}

func (e *postgres) update(ctx context.Context, _ string, fn func(*sql.Tx) error) error {
	return inTx(ctx, e.db, fn)
}

func (e *postgres) shards(string, string) (list []shard, release func()) {
	return []shard{{allDays, e.db}}, func() {}
}

// prune drops the partitions and rows of the days before oldest.
func (e *postgres) prune(ctx context.Context, oldest string) error {
	rows, err := e.db.QueryContext(ctx,
		`SELECT c.relname FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid WHERE i.inhparent = 'events'::regclass`)
	if err != nil {
		return err
	}
	defer func() { _ = rows.Close() }()
	var names []string
	for rows.Next() {
		var name string
		if err := rows.Scan(&name); err != nil {
			return err
		}
		day, err := time.Parse("20060102", strings.TrimPrefix(name, partitionPrefix))
		if err == nil && dayOf(day) < oldest {
			names = append(names, name)
		}
	}
	if err := rows.Err(); err != nil {
		return err
	}
	for _, name := range names {
		if err := e.execDDL(ctx, "DROP TABLE IF EXISTS "+name); err != nil {
			return fmt.Errorf("drop partition %s: %w", name, err)
		}
	}
	for _, table := range []string{"attacks", "ledger", "lost"} {
		if _, err := e.db.ExecContext(ctx, "DELETE FROM "+table+" WHERE day < $1", oldest); err != nil {
			return fmt.Errorf("delete old %s: %w", table, err)
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	clear(e.partitions)
	return nil
}

// wrapErr maps connection, authorization and resource errors to ErrUnavailable, and returns statement errors unchanged.
func (e *postgres) wrapErr(err error) error {
	var pg *pgconn.PgError
	var known *fleet.Error
	switch {
	case err == nil, errors.Is(err, context.Canceled), errors.As(err, &known):
		return err
	case errors.As(err, &pg) && !slices.Contains([]string{"08", "25", "28", "3D", "40", "42", "53", "55", "57", "58"},
		pg.Code[:min(2, len(pg.Code))]):
		return err
	}
	return fleet.NewError(fleet.ErrUnavailable, "",
		"the event store (PostgreSQL at %s) is unavailable: %v; nodes keep their events until it recovers", e.addr, err)
}

func (e *postgres) close() error { return e.db.Close() }

// migrations are numbered consecutively from 0001. A released migration must never change.
//
//go:embed migrations/*.sql
var migrations embed.FS

// oldestPostgres is the minimum supported server version.
const oldestPostgres = 130000

// migrate applies the pending migrations in a single transaction. It rejects a schema newer than this binary.
func (e *postgres) migrate(ctx context.Context) error {
	files, err := fs.Glob(migrations, "migrations/*.sql") // sorted
	if err != nil {
		return err
	}
	tx, err := e.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // no-op after Commit
	if err := checkServer(ctx, tx); err != nil {
		return err
	}
	for _, s := range []string{
		lockSchema, `CREATE TABLE IF NOT EXISTS edgefleet_schema (version bigint PRIMARY KEY, applied timestamptz NOT NULL DEFAULT now())`,
	} {
		if _, err := tx.ExecContext(ctx, s); err != nil {
			return err
		}
	}
	var at int
	if err := tx.QueryRowContext(ctx, `SELECT coalesce(max(version), 0) FROM edgefleet_schema`).Scan(&at); err != nil {
		return err
	}
	if at > len(files) {
		return fleet.NewError(fleet.ErrUnavailable, "",
			"the event store schema has version %d, but this member supports up to %d: upgrade the member", at, len(files))
	}
	for i, name := range files[at:] {
		text, err := fs.ReadFile(migrations, name)
		if err != nil {
			return err
		}
		if _, err := tx.ExecContext(ctx, string(text)); err != nil {
			return fmt.Errorf("migration %s: %w", strings.TrimPrefix(name, "migrations/"), err)
		}
		if _, err := tx.ExecContext(ctx, `INSERT INTO edgefleet_schema (version) VALUES ($1)`, at+i+1); err != nil {
			return err
		}
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	if at < len(files) {
		e.log.InfoContext(ctx, "migrated event store schema", "from", at, "to", len(files))
	}
	return nil
}

// checkServer rejects a server that is too old or could lose acknowledged writes.
func checkServer(ctx context.Context, tx *sql.Tx) error {
	var version, fsync string
	err := errors.Join(tx.QueryRowContext(ctx, "SHOW server_version_num").Scan(&version),
		tx.QueryRowContext(ctx, "SHOW fsync").Scan(&fsync))
	if err != nil {
		return err
	}
	if n, err := strconv.Atoi(version); err != nil || n < oldestPostgres {
		return fleet.NewError(fleet.ErrUnavailable, "",
			"the event store's PostgreSQL has version number %s: it must be %d or newer", version, oldestPostgres)
	}
	if fsync != "on" {
		return fleet.NewError(fleet.ErrUnavailable, "",
			"the event store's PostgreSQL runs with fsync = %s and may lose acknowledged events: set fsync = on", fsync)
	}
	return nil
}
