package events

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// accountKey identifies the account of a tenant's hits for a UTC day and node boot.
type accountKey struct {
	day, tenant, node, boot string
}

// account holds the sums from stored events (stored, sampled and dropped) and the node's running count of detected
// hits. base is the running count before the first stored event. total is the running count at the newest stored event,
// whose sequence number is last.
type account struct {
	stored, sampled, base, total, last uint64
	dropped                            map[string]uint64
}

func (a *account) accounted() uint64 {
	n := a.stored + a.sampled
	for _, d := range a.dropped {
		n += d
	}
	return n
}

// updateLedger adds new events to the ledger in the transaction that stores them, so that each counts exactly once.
func updateLedger(ctx context.Context, tx *sql.Tx, d dialect, fresh []fleet.Event) error {
	accounts := map[accountKey]*account{}
	for _, ev := range fresh {
		k := accountKey{dayOf(ev.Time), string(ev.Tenant), string(ev.NodeID), ev.Boot}
		a := accounts[k]
		if a == nil {
			a = &account{dropped: map[string]uint64{}, base: math.MaxInt64}
			accounts[k] = a
		}
		a.base = min(a.base, max(ev.DetectedTotal, ev.AccountedHits())-ev.AccountedHits())
		a.stored++
		a.sampled += ev.SampledCount
		a.total, a.last = max(a.total, ev.DetectedTotal), max(a.last, ev.Seq)
		for reason, n := range ev.Dropped {
			a.dropped[reason] += n
		}
	}
	return writeAccounts(ctx, tx, d, accounts)
}

// rejectedBoot is the pseudo boot for rejected events, which are recorded under the day of their rejection.
const rejectedBoot = "rejected"

// Reject skips events whose time is outside the accepted window, and records their hits as dropped.
func (s *Store) Reject(ctx context.Context, evs ...fleet.Event) error {
	accounts := map[accountKey]*account{}
	for _, ev := range evs {
		// Count an event only the first time it is skipped. A crash here loses one batch of rejected hits from the
		// ledger.
		n, err := s.Skip(ctx, Span{ev.NodeID, ev.Boot, ev.Seq, ev.Seq})
		if err != nil {
			return err
		}
		k := accountKey{dayOf(s.o.Now()), string(ev.Tenant), string(ev.NodeID), rejectedBoot}
		if accounts[k] == nil {
			accounts[k] = &account{dropped: map[string]uint64{}}
		}
		if n > 0 {
			accounts[k].dropped[string(rejectedTime)] += ev.AccountedHits()
		}
	}
	s.writing.Lock()
	defer s.writing.Unlock()
	err := s.engine.update(ctx, dayOf(s.o.Now()), func(tx *sql.Tx) error {
		return writeAccounts(ctx, tx, s.engine.dialect(), accounts)
	})
	if err != nil {
		return fmt.Errorf("record rejected events: %w", s.engine.wrapErr(err))
	}
	return nil
}

func writeAccounts(ctx context.Context, tx *sql.Tx, d dialect, accounts map[accountKey]*account) error {
	var rows, lost [][]any
	// Write in a fixed order, so that members sharing the tables do not deadlock.
	for _, k := range slices.SortedFunc(maps.Keys(accounts), accountKey.compare) {
		a := accounts[k]
		rows = append(rows, []any{
			k.day, k.tenant, k.node, k.boot, int64(a.stored), int64(a.sampled), int64(a.base), int64(a.total), int64(a.last),
		})
		for _, reason := range slices.Sorted(maps.Keys(a.dropped)) {
			lost = append(lost, []any{k.day, k.tenant, k.node, k.boot, reason, int64(a.dropped[reason])})
		}
	}
	err := d.insert(ctx, tx, `INSERT INTO ledger (day, tenant, node, boot, stored, sampled, base, total, last)`, `
		ON CONFLICT (tenant, node, boot, day) DO UPDATE SET stored = ledger.stored + excluded.stored, sampled = ledger.sampled + excluded.sampled,
		base = CASE WHEN excluded.base < ledger.base THEN excluded.base ELSE ledger.base END,
		total = CASE WHEN excluded.total > ledger.total THEN excluded.total ELSE ledger.total END, last = CASE WHEN excluded.last > ledger.last THEN excluded.last ELSE ledger.last END`,
		rows)
	if err == nil {
		err = d.insert(ctx, tx, `INSERT INTO lost (day, tenant, node, boot, reason, hits)`, `
			ON CONFLICT (tenant, node, boot, day, reason) DO UPDATE SET hits = lost.hits + excluded.hits`, lost)
	}
	if err != nil {
		return fmt.Errorf("update ledger: %w", err)
	}
	return nil
}

func (k accountKey) compare(o accountKey) int {
	return cmp.Or(cmp.Compare(k.tenant, o.tenant), cmp.Compare(k.node, o.node), cmp.Compare(k.boot, o.boot),
		cmp.Compare(k.day, o.day))
}

// reported holds the latest reported counts of nodes with spooled events.
type reported struct {
	mu    sync.Mutex
	nodes map[fleet.NodeID]nodeTotals
}

type nodeTotals struct {
	at     time.Time
	totals []fleet.SpoolTotal
}

// reportTTL is how long the last report of an unreachable node is included in the ledger. The node's spool may still be
// recovered in that time.
const reportTTL = 30 * 24 * time.Hour

// Report records the spool totals of a node's report. It does no I/O.
func (s *Store) Report(r fleet.Report) {
	s.reported.mu.Lock()
	defer s.reported.mu.Unlock()
	if s.reported.nodes == nil {
		s.reported.nodes = map[fleet.NodeID]nodeTotals{}
	}
	if len(r.Spooled) == 0 {
		delete(s.reported.nodes, r.Node)
		return
	}
	s.reported.nodes[r.Node] = nodeTotals{s.o.Now(), r.Spooled}
}

// LedgerQuery filters the ledger. Zero fields match everything.
type LedgerQuery struct {
	Tenant fleet.TenantID
	Node   fleet.NodeID
	// Since and Until select the first and last UTC day, inclusive.
	Since, Until time.Time
}

func (q LedgerQuery) days() (from, to string) {
	from, to = firstDay, lastDay
	if !q.Since.IsZero() {
		from = dayOf(q.Since)
	}
	if !q.Until.IsZero() {
		to = dayOf(q.Until)
	}
	return from, to
}

// The interval of the ledger check, and the days and accounts that it covers.
const (
	ledgerCheckInterval = time.Minute
	ledgerCheckDays     = 2
	ledgerCheckAccounts = 5_000_000
)

// checkLedger updates the metric of unaccounted hits, at most once per ledgerCheckInterval. It is not safe for
// concurrent use, and only the projection calls it.
func (s *Store) checkLedger(ctx context.Context) {
	now := s.o.Now()
	if now.Sub(s.ledgerChecked) < ledgerCheckInterval && !now.Before(s.ledgerChecked) {
		return
	}
	s.ledgerChecked = now
	all, err := s.ledger(ctx, LedgerQuery{Since: now.Add(-(ledgerCheckDays - 1) * 24 * time.Hour)}, ledgerCheckAccounts)
	if err != nil {
		s.o.Telemetry.Logger.WarnContext(ctx, "failed to check event ledger", "err", err)
		return
	}
	n := uint64(0)
	for _, a := range all {
		n += a.Missing + a.Surplus
	}
	if n > 0 && s.unaccounted.Load() == 0 {
		s.o.Telemetry.Logger.ErrorContext(ctx, "event ledger does not balance: see 'fleetctl event ledger'", "hits", n)
	}
	s.unaccounted.Store(n)
}

// Ledger returns the ledger entries, sorted by tenant and node.
func (s *Store) Ledger(ctx context.Context, q LedgerQuery) ([]fleet.EventLedger, error) {
	return s.ledger(ctx, q, MaxGroups)
}

// ledger is like Ledger but fails beyond limit accounts.
func (s *Store) ledger(ctx context.Context, q LedgerQuery, limit int) ([]fleet.EventLedger, error) {
	if err := s.engine.ready(ctx); err != nil {
		return nil, fmt.Errorf("read ledger: %w", err)
	}
	// Read the reports before the accounts. Spooled events may be stored in the meantime, but stored events never
	// return to a spool.
	totals := s.reportedTotals(q)
	settled, err := s.settled(ctx, q.Node)
	if err != nil {
		return nil, fmt.Errorf("read ledger: %w", s.engine.wrapErr(err))
	}
	accounts, err := s.accounts(ctx, q, limit)
	if err != nil {
		return nil, fmt.Errorf("read ledger: %w", s.engine.wrapErr(err))
	}
	for k := range totals {
		if accounts[k] == nil {
			accounts[k] = &account{}
		}
	}
	if s.Shared() { // exclude hits that predate the shared store; only a local store can fetch older events
		for k, a := range accounts {
			a.total -= min(a.total, a.base)
			totals[k] -= min(totals[k], a.base)
		}
	}
	var all []fleet.EventLedger
	for _, k := range slices.SortedFunc(maps.Keys(accounts), accountKey.compare) {
		if n := len(all); n == 0 || string(all[n-1].Tenant) != k.tenant || string(all[n-1].Node) != k.node {
			all = append(all, fleet.EventLedger{
				Tenant: fleet.TenantID(k.tenant), Node: fleet.NodeID(k.node), Dropped: map[string]uint64{},
			})
		}
		accounts[k].addTo(&all[len(all)-1], totals[k], settled[bootKey{fleet.NodeID(k.node), k.boot}])
	}
	for i := range all {
		all[i].Explain()
	}
	return all, nil
}

// addTo adds a to the entry of its tenant and node. reported is the node's latest count, and settled the boot's settled
// sequence number.
func (a *account) addTo(all *fleet.EventLedger, reported, settled uint64) {
	accounted := a.accounted()
	detected := max(a.total, reported)
	if detected == 0 {
		detected = accounted // events without a running count
	}
	all.Stored += a.stored
	all.Sampled += a.sampled
	for reason, n := range a.dropped {
		all.Dropped[reason] += n
	}
	all.Detected += detected
	switch {
	case accounted > detected:
		all.Surplus += accounted - detected
	case a.last <= settled:
		missing := max(a.total, accounted) - accounted
		all.Missing += missing
		all.Spooled += detected - accounted - missing
	default:
		all.Spooled += detected - accounted
	}
}

// reportedTotals returns the nodes' reported counts for the accounts that match q.
func (s *Store) reportedTotals(q LedgerQuery) map[accountKey]uint64 {
	from, to := q.days()
	out := map[accountKey]uint64{}
	s.reported.mu.Lock()
	defer s.reported.mu.Unlock()
	for node, r := range s.reported.nodes {
		if s.o.Now().Sub(r.at) > reportTTL {
			delete(s.reported.nodes, node)
			continue
		}
		for _, t := range r.totals {
			if (q.Node == "" || node == q.Node) && (q.Tenant == "" || t.Tenant == q.Tenant) && t.Day >= from && t.Day <= to {
				out[accountKey{t.Day, string(t.Tenant), string(node), t.Boot}] = t.Detected
			}
		}
	}
	return out
}

// settled returns, for each boot, the sequence number up to which every event is either stored here or lost on all
// members.
func (s *Store) settled(ctx context.Context, node fleet.NodeID) (map[bootKey]uint64, error) {
	out := map[bootKey]uint64{}
	read := func(query string, fn func(k bootKey, n uint64)) error {
		rows, err := s.marks.db.QueryContext(ctx, query, string(node))
		if err != nil {
			return err
		}
		defer func() { _ = rows.Close() }()
		for rows.Next() {
			var k bootKey
			var n uint64
			if err := rows.Scan(&k.node, &k.boot, &n); err != nil {
				return err
			}
			fn(k, n)
		}
		return rows.Err()
	}
	err := read(`SELECT node, boot, through FROM marks WHERE $1 = '' OR node = $1`, func(k bootKey, n uint64) { out[k] = n })
	if err != nil || s.Shared() {
		return out, err
	}
	err = read(`SELECT node, boot, min(first) FROM missing WHERE $1 = '' OR node = $1 GROUP BY node, boot`,
		func(k bootKey, n uint64) { out[k] = min(out[k], n-1) })
	return out, err
}

// accounts reads the accounts that match q, and fails beyond limit.
func (s *Store) accounts(ctx context.Context, q LedgerQuery, limit int) (map[accountKey]*account, error) {
	from, to := q.days()
	var w clauses
	w.add(true, "day >= ? AND day <= ?", from, to)
	w.add(q.Tenant != "", "tenant = ?", columnText(string(q.Tenant)))
	w.add(q.Node != "", "node = ?", string(q.Node))
	shards, release := s.engine.shards(from, to)
	defer release()
	all := map[accountKey]*account{}
	for _, sh := range shards {
		if err := sh.ledger(ctx, w, limit, all); err != nil {
			return nil, err
		}
		if len(all) > limit {
			return nil, fleet.NewError(fleet.ErrTooLarge, "tenant",
				"more than %d ledger accounts: filter by tenant, node or a shorter time range", limit)
		}
	}
	return all, nil
}

func (sh shard) ledger(ctx context.Context, w clauses, limit int, all map[accountKey]*account) error {
	rows, err := sh.db.QueryContext(ctx,
		fmt.Sprintf("SELECT day, tenant, node, boot, stored, sampled, base, total, last FROM ledger%s LIMIT %d",
			w.String(), limit+1), w.args...)
	if err != nil {
		return err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var k accountKey
		var a account
		if err := rows.Scan(&k.day, &k.tenant, &k.node, &k.boot, &a.stored, &a.sampled, &a.base, &a.total,
			&a.last); err != nil {
			return err
		}
		all[k] = &a
	}
	if err := rows.Err(); err != nil {
		return err
	}
	lost, err := sh.db.QueryContext(ctx, "SELECT day, tenant, node, boot, reason, hits FROM lost"+w.String(), w.args...)
	if err != nil {
		return err
	}
	defer func() { _ = lost.Close() }()
	for lost.Next() {
		var k accountKey
		var reason string
		var n uint64
		if err := lost.Scan(&k.day, &k.tenant, &k.node, &k.boot, &reason, &n); err != nil {
			return err
		}
		if a := all[k]; a != nil {
			if a.dropped == nil { // allocated lazily
				a.dropped = map[string]uint64{}
			}
			a.dropped[reason] = n
		}
	}
	return lost.Err()
}
