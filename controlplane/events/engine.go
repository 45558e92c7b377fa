package events

import (
	"context"
	"database/sql"
	"encoding/json"
	"runtime"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
)

// engine is a storage backend. Backends share their queries and differ in how tables are partitioned, created and
// written.
type engine interface {
	// ready returns nil if the engine is usable. The first call creates or migrates the tables.
	ready(ctx context.Context) error
	// put stores events durably and returns the new events. A call may use several transactions.
	put(ctx context.Context, evs []fleet.Event) ([]fleet.Event, error)
	// update runs fn in a transaction on the tables of a day.
	update(ctx context.Context, day string, fn func(*sql.Tx) error) error
	dialect() dialect
	// shards returns the databases for the inclusive range of days, oldest first. They stay open until release is
	// called.
	shards(from, to string) (list []shard, release func())
	// prune deletes the days before oldest.
	prune(ctx context.Context, oldest string) error
	// wrapErr translates a database error for callers.
	wrapErr(err error) error
	close() error
}

// dialect holds the SQL that differs between engines.
type dialect struct {
	// among is a condition that matches any string in the JSON array bound to ?.
	among string
	// insert inserts rows with a statement made of head, the values and tail.
	insert func(ctx context.Context, tx *sql.Tx, head, tail string, rows [][]any) error
}

// shard is a database that covers one day (SQLite) or all days (PostgreSQL).
type shard struct {
	name string
	db   *sql.DB
}

// inTx runs fn in a transaction.
func inTx(ctx context.Context, db *sql.DB, fn func(*sql.Tx) error) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // no-op after Commit
	if err := fn(tx); err != nil {
		return err
	}
	return tx.Commit()
}

// firstDay and lastDay sort before and after every day.
const (
	firstDay = ""
	lastDay  = "9999"
	// allDays is the name of a shard that covers every day.
	allDays = "all days"
)

// row is an event's JSON with the columns that queries filter, group and sort by.
type row struct {
	ev     fleet.Event
	time   int64
	texts  [len(textColumns)]string
	status int64
	hits   int64
	body   []byte
}

// textColumns lists the text columns, starting with id.
var textColumns = [...]string{
	"id", "tenant", "host", "type", "status", "node", "region", "client_ip", "method", "path", "point", "parameter",
}

// columns lists all columns in the order of row.args.
var columns = strings.Join(textColumns[:], ", ") + ", time, response_status, hits, body"

func rowOf(ev fleet.Event) (row, error) {
	body, err := json.Marshal(ev)
	r := row{ev: ev, time: ev.Time.UnixNano(), status: int64(ev.ResponseStatus), hits: int64(ev.Hits()), body: body}
	for i, t := range [...]string{
		string(ev.ID), string(ev.Tenant), string(ev.Host), string(ev.Type), string(ev.Status), string(ev.NodeID),
		string(ev.Region), ev.ClientIP, ev.Method,
		ev.Path, ev.Point, ev.Parameter,
	} {
		r.texts[i] = columnText(t)
	}
	return r, err
}

// rowsOf encodes events in parallel, because the database writer is single-threaded.
func rowsOf(evs []fleet.Event) ([]row, error) {
	rows := make([]row, len(evs))
	var g errgroup.Group
	part := 1 + len(evs)/runtime.GOMAXPROCS(0)
	for from := 0; from < len(evs); from += part {
		g.Go(func() (err error) {
			for i := from; i < min(from+part, len(evs)) && err == nil; i++ {
				rows[i], err = rowOf(evs[i])
			}
			return err
		})
	}
	return rows, g.Wait()
}

// args returns the row's values in the order of columns.
func (r row) args() []any {
	args := make([]any, 0, len(r.texts)+4)
	for _, t := range r.texts {
		args = append(args, t)
	}
	return append(args, r.time, r.status, r.hits, r.body)
}

// columnText sanitizes s for every engine, so that an attacker's NUL byte or invalid UTF-8 cannot keep an event out of
// the store.
func columnText(s string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(s, "\uFFFD"), "\x00", "\uFFFD")
}
