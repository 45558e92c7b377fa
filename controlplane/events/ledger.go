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

// accountKey names an account: a tenant's hits of a UTC day in one boot of a node.
type accountKey struct {
	day, tenant, node, boot string
}

// account is what events tell together (stored, sampled, dropped), beside the node's own count: base before the first of them,
// total as of the event with the number last.
type account struct {
	stored, sampled, base, total, last uint64
	dropped                            map[string]uint64
}

func (a *account) told() uint64 {
	n := a.stored + a.sampled
	for _, d := range a.dropped {
		n += d
	}
	return n
}

// enter adds events that are new to the ledger, in the transaction that stores them: each counts once, however often it
// comes.
func enter(ctx context.Context, tx *sql.Tx, d dialect, fresh []fleet.Event) error {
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
	return write(ctx, tx, d, accounts)
}

// refusedBoot is beside the boots of a node: what members refused is accounted for under the day on which they did.
const refusedBoot = "refused"

// Refuse is Skip of hits that cannot be stored under their own time: the ledger has them as dropped.
func (s *Store) Refuse(ctx context.Context, evs ...fleet.Event) error {
	accounts := map[accountKey]*account{}
	for _, ev := range evs {
		// Only what is skipped for the first time counts: a crash right here costs the ledger a batch of refused hits.
		n, err := s.Skip(ctx, Span{ev.NodeID, ev.Boot, ev.Seq, ev.Seq})
		if err != nil {
			return err
		}
		k := accountKey{dayOf(s.o.Now()), string(ev.Tenant), string(ev.NodeID), refusedBoot}
		if accounts[k] == nil {
			accounts[k] = &account{dropped: map[string]uint64{}}
		}
		if n > 0 {
			accounts[k].dropped[string(rejectedTime)] += ev.AccountedHits()
		}
	}
	s.writing.Lock()
	defer s.writing.Unlock()
	err := s.engine.change(ctx, dayOf(s.o.Now()), func(tx *sql.Tx) error { return write(ctx, tx, s.engine.dialect(), accounts) })
	if err != nil {
		return fmt.Errorf("refuse events: %w", s.engine.fail(err))
	}
	return nil
}

func write(ctx context.Context, tx *sql.Tx, d dialect, accounts map[accountKey]*account) error {
	var rows, lost [][]any
	// The same order for all, so that members that share the tables never wait for each other in a circle.
	for _, k := range slices.SortedFunc(maps.Keys(accounts), accountKey.compare) {
		a := accounts[k]
		rows = append(rows, []any{k.day, k.tenant, k.node, k.boot, int64(a.stored), int64(a.sampled), int64(a.base), int64(a.total), int64(a.last)})
		for _, reason := range slices.Sorted(maps.Keys(a.dropped)) {
			lost = append(lost, []any{k.day, k.tenant, k.node, k.boot, reason, int64(a.dropped[reason])})
		}
	}
	err := d.insert(ctx, tx, `INSERT INTO ledger (day, tenant, node, boot, stored, sampled, base, total, last)`, `
		ON CONFLICT (tenant, node, boot, day) DO UPDATE SET stored = ledger.stored + excluded.stored, sampled = ledger.sampled + excluded.sampled,
		base = CASE WHEN excluded.base < ledger.base THEN excluded.base ELSE ledger.base END,
		total = CASE WHEN excluded.total > ledger.total THEN excluded.total ELSE ledger.total END, last = CASE WHEN excluded.last > ledger.last THEN excluded.last ELSE ledger.last END`, rows)
	if err == nil {
		err = d.insert(ctx, tx, `INSERT INTO lost (day, tenant, node, boot, reason, hits)`, `
			ON CONFLICT (tenant, node, boot, day, reason) DO UPDATE SET hits = lost.hits + excluded.hits`, lost)
	}
	if err != nil {
		return fmt.Errorf("enter into the ledger: %w", err)
	}
	return nil
}

func (k accountKey) compare(o accountKey) int {
	return cmp.Or(cmp.Compare(k.tenant, o.tenant), cmp.Compare(k.node, o.node), cmp.Compare(k.boot, o.boot), cmp.Compare(k.day, o.day))
}

// reported are the counts of nodes with events on their way, as their last reports say.
type reported struct {
	mu    sync.Mutex
	nodes map[fleet.NodeID]nodeTotals
}

type nodeTotals struct {
	at     time.Time
	totals []fleet.SpoolTotal
}

// reportedFor is how long the last report of a silent node counts: its disk may come back.
const reportedFor = 30 * 24 * time.Hour

// Report takes what a node says of its spool; it never blocks.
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

// LedgerQuery selects accounts; zero fields select all.
type LedgerQuery struct {
	Tenant fleet.TenantID
	Node   fleet.NodeID
	// Since and Until are in the first and the last UTC day that counts; all that are kept if zero.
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

// auditEvery is how often the whole ledger is looked at for what does not balance, auditDays how many days of it, and
// auditAccounts how many accounts they may have.
const (
	auditEvery    = time.Minute
	auditDays     = 2
	auditAccounts = 5_000_000
)

// audit keeps the metric of what is unaccounted for. Only the projection calls it.
func (s *Store) audit(ctx context.Context) {
	now := s.o.Now()
	if now.Sub(s.audited) < auditEvery && !now.Before(s.audited) {
		return
	}
	s.audited = now
	all, err := s.ledger(ctx, LedgerQuery{Since: now.Add(-(auditDays - 1) * 24 * time.Hour)}, auditAccounts)
	if err != nil {
		s.o.Telemetry.Logger.WarnContext(ctx, "the ledger of events was not looked at", "err", err)
		return
	}
	n := uint64(0)
	for _, a := range all {
		n += a.Missing + a.Surplus
	}
	if n > 0 && s.unaccounted.Load() == 0 {
		s.o.Telemetry.Logger.ErrorContext(ctx, "the ledger of events does not balance: 'fleetctl event ledger' says where", "hits", n)
	}
	s.unaccounted.Store(n)
}

// Ledger returns the accounts of tenants and nodes, in their order.
func (s *Store) Ledger(ctx context.Context, q LedgerQuery) ([]fleet.EventLedger, error) {
	return s.ledger(ctx, q, MaxGroups)
}

// ledger is Ledger of at most limit accounts.
func (s *Store) ledger(ctx context.Context, q LedgerQuery, limit int) ([]fleet.EventLedger, error) {
	if err := s.engine.ready(ctx); err != nil {
		return nil, fmt.Errorf("read ledger: %w", err)
	}
	// What nodes said is looked at first: the events of it may be stored meanwhile, not the other way round.
	said := s.said(q)
	settled, err := s.settled(ctx, q.Node)
	if err != nil {
		return nil, fmt.Errorf("read ledger: %w", s.engine.fail(err))
	}
	accounts, err := s.accounts(ctx, q, limit)
	if err != nil {
		return nil, fmt.Errorf("read ledger: %w", s.engine.fail(err))
	}
	for k := range said {
		if accounts[k] == nil {
			accounts[k] = &account{}
		}
	}
	if s.Shared() { // nobody has what came before it was made; a member of its own fetches that from the others
		for k, a := range accounts {
			a.total -= min(a.total, a.base)
			said[k] -= min(said[k], a.base)
		}
	}
	var all []fleet.EventLedger
	for _, k := range slices.SortedFunc(maps.Keys(accounts), accountKey.compare) {
		if n := len(all); n == 0 || string(all[n-1].Tenant) != k.tenant || string(all[n-1].Node) != k.node {
			all = append(all, fleet.EventLedger{Tenant: fleet.TenantID(k.tenant), Node: fleet.NodeID(k.node), Dropped: map[string]uint64{}})
		}
		accounts[k].addTo(&all[len(all)-1], said[k], settled[bootKey{fleet.NodeID(k.node), k.boot}])
	}
	for i := range all {
		all[i].Explain()
	}
	return all, nil
}

// addTo adds a to the account of its tenant and node. said is what the node counted last, settled up to where every number
// of the boot is either here or nowhere.
func (a *account) addTo(all *fleet.EventLedger, said, settled uint64) {
	told := a.told()
	detected := max(a.total, said)
	if detected == 0 {
		detected = told // events without a count
	}
	all.Stored += a.stored
	all.Sampled += a.sampled
	for reason, n := range a.dropped {
		all.Dropped[reason] += n
	}
	all.Detected += detected
	switch {
	case told > detected:
		all.Surplus += told - detected
	case a.last <= settled:
		missing := max(a.total, told) - told
		all.Missing += missing
		all.Spooled += detected - told - missing
	default:
		all.Spooled += detected - told
	}
}

// said is what nodes reported of accounts that q selects.
func (s *Store) said(q LedgerQuery) map[accountKey]uint64 {
	from, to := q.days()
	out := map[accountKey]uint64{}
	s.reported.mu.Lock()
	defer s.reported.mu.Unlock()
	for node, r := range s.reported.nodes {
		if s.o.Now().Sub(r.at) > reportedFor {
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

// settled is up to where each boot's numbers are stored, or were passed and are at no other member either.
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
	err = read(`SELECT node, boot, min(first) FROM missing WHERE $1 = '' OR node = $1 GROUP BY node, boot`, func(k bootKey, n uint64) { out[k] = min(out[k], n-1) })
	return out, err
}

// accounts reads the ledger of all days of q, limit accounts at most.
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
			return nil, fleet.NewError(fleet.ErrTooLarge, "tenant", "more than %d accounts: name a tenant, a node, or a shorter time", limit)
		}
	}
	return all, nil
}

func (sh shard) ledger(ctx context.Context, w clauses, limit int, all map[accountKey]*account) error {
	rows, err := sh.db.QueryContext(ctx, fmt.Sprintf("SELECT day, tenant, node, boot, stored, sampled, base, total, last FROM ledger%s LIMIT %d", w.String(), limit+1), w.args...)
	if err != nil {
		return err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var k accountKey
		var a account
		if err := rows.Scan(&k.day, &k.tenant, &k.node, &k.boot, &a.stored, &a.sampled, &a.base, &a.total, &a.last); err != nil {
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
			if a.dropped == nil { // most have none
				a.dropped = map[string]uint64{}
			}
			a.dropped[reason] = n
		}
	}
	return lost.Err()
}
