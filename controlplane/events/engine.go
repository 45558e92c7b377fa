package events

import (
	"context"
	"database/sql"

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
