package events

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// fragment is the part of an attack within one UTC day.
type fragment struct {
	group, day                    string
	first, last                   int64
	tenant, host, kind, parameter string
	hits, blocked                 int64
}

const fragmentColumns = "grp, day, first, last, tenant, host, type, parameter, hits, blocked"

// attackGap is fleet.AttackGap in nanoseconds.
const attackGap = int64(fleet.AttackGap)

func fragmentOf(ev fleet.Event) fragment {
	at := ev.Time.UnixNano()
	f := fragment{
		group: ev.AttackGroup(), day: dayOf(ev.Time), first: at, last: at, tenant: columnText(string(ev.Tenant)),
		host: columnText(string(ev.Host)),
		kind: columnText(string(ev.Type)), parameter: columnText(ev.Parameter), hits: int64(ev.Hits()),
	}
	if ev.Status == fleet.Blocked {
		f.blocked = f.hits
	}
	return f
}

// adjoins reports whether g is within attackGap of f. Both must belong to the same group.
func (f fragment) adjoins(g fragment) bool {
	return g.first <= f.last+attackGap && g.last >= f.first-attackGap
}

// join returns f with the hits of g added.
func (f fragment) join(g fragment) fragment {
	if g.first < f.first {
		f.first, f.day = g.first, g.day
	}
	f.last = max(f.last, g.last)
	f.hits += g.hits
	f.blocked += g.blocked
	return f
}

func (f fragment) attack() fleet.Attack {
	first := time.Unix(0, f.first).UTC()
	return fleet.Attack{
		ID: fleet.NewAttackID(f.group, first), Tenant: fleet.TenantID(f.tenant), Host: fleet.HostName(f.host),
		Type: fleet.AttackType(f.kind), Parameter: f.parameter,
		First: first, Last: time.Unix(0, f.last).UTC(), Hits: uint64(max(0, f.hits)), Blocked: uint64(max(0, f.blocked)),
	}
}

// buildFragments merges events into the fewest possible fragments.
func buildFragments(fresh []fleet.Event) (all []fragment) {
	type key struct{ group, day string }
	byKey := map[key][]fragment{}
	for _, ev := range fresh {
		f := fragmentOf(ev)
		byKey[key{f.group, f.day}] = append(byKey[key{f.group, f.day}], f)
	}
	keys := slices.SortedFunc(maps.Keys(byKey), func(a, b key) int {
		return slices.Compare([]string{a.day, a.group}, []string{b.day, b.group})
	})
	for _, k := range keys {
		hits := byKey[k]
		slices.SortFunc(hits, func(a, b fragment) int { return int(min(1, max(-1, a.first-b.first))) })
		f := hits[0]
		for _, h := range hits[1:] {
			if !f.adjoins(h) {
				all = append(all, f)
				f = h
				continue
			}
			f = f.join(h)
		}
		all = append(all, f)
	}
	return all
}

// updateAttacks merges new events into the attacks table, in the transaction that stores them. The result is
// independent of order and batching.
func updateAttacks(ctx context.Context, tx *sql.Tx, d dialect, fresh []fleet.Event) error {
	hits := buildFragments(fresh)
	if len(hits) == 0 {
		return nil
	}
	from, to, groups := hits[0].first, hits[0].last, make([]string, 0, len(hits))
	for _, f := range hits {
		groups = append(groups, f.group)
		from, to = min(from, f.first), max(to, f.last)
	}
	from -= from % int64(24*time.Hour) // an ongoing fragment may start at midnight
	list, err := json.Marshal(groups)
	if err != nil {
		return err
	}
	var w clauses
	w.add(true, "grp "+d.among+" AND first >= ? AND first <= ?", string(list), from, to+attackGap)
	near, err := fragments(ctx, tx, "SELECT "+fragmentColumns+" FROM attacks"+w.String(), w.args...)
	if err != nil {
		return err
	}
	changed, deleted := joinAll(near, hits)
	for _, f := range deleted {
		if _, err := tx.ExecContext(ctx, `DELETE FROM attacks WHERE grp = $1 AND first = $2`, f.group, f.first); err != nil {
			return err
		}
	}
	rows := make([][]any, 0, len(changed))
	for _, f := range changed {
		rows = append(rows, []any{f.group, f.day, f.first, f.last, f.tenant, f.host, f.kind, f.parameter, f.hits, f.blocked})
	}
	return d.insert(ctx, tx, "INSERT INTO attacks ("+fragmentColumns+")",
		"ON CONFLICT (grp, first) DO UPDATE SET last = excluded.last, hits = excluded.hits, blocked = excluded.blocked", rows)
}

// joinAll merges fresh fragments into the existing fragments. It returns the rows to upsert and the rows to delete.
func joinAll(existing, fresh []fragment) (changed, deleted []fragment) {
	type key struct{ group, day string }
	all, dirty := map[key][]fragment{}, map[key][]bool{} // whether each fragment is new or changed
	for _, f := range existing {
		k := key{f.group, f.day}
		all[k], dirty[k] = append(all[k], f), append(dirty[k], false)
	}
	for _, f := range fresh {
		k := key{f.group, f.day}
		var rest []fragment
		var flags []bool
		for i, n := range all[k] {
			if !f.adjoins(n) {
				rest, flags = append(rest, n), append(flags, dirty[k][i])
				continue
			}
			if f.first != n.first {
				deleted = append(deleted, n)
			}
			f = f.join(n)
		}
		all[k], dirty[k] = append(rest, f), append(flags, true)
	}
	for _, k := range slices.SortedFunc(maps.Keys(all), func(a, b key) int {
		return slices.Compare([]string{a.day, a.group}, []string{b.day, b.group})
	}) {
		for i, f := range all[k] {
			if dirty[k][i] {
				changed = append(changed, f)
			}
		}
	}
	// Do not delete a key that a merged fragment uses again.
	deleted = slices.DeleteFunc(deleted, func(g fragment) bool {
		return slices.ContainsFunc(all[key{g.group, g.day}], func(f fragment) bool { return f.first == g.first })
	})
	return changed, deleted
}

// querier is a database or a transaction.
type querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

func fragments(ctx context.Context, db querier, query string, args ...any) (all []fragment, err error) {
	rows, err := db.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var f fragment
		if err := rows.Scan(&f.group, &f.day, &f.first, &f.last, &f.tenant, &f.host, &f.kind, &f.parameter, &f.hits,
			&f.blocked); err != nil {
			return nil, err
		}
		all = append(all, f)
	}
	return all, rows.Err()
}

// AttackQuery filters attacks. Tenant is required, and other zero fields match everything.
type AttackQuery struct {
	Tenant fleet.TenantID
	Host   fleet.HostName
	Type   fleet.AttackType
	// Since (inclusive) and Until (exclusive) limit the time of the last hit.
	Since, Until time.Time
	// Cursor is the Next value of the previous page. The other fields must not change.
	Cursor string
	// Limit is the page size, at most MaxLimit. Zero means DefaultLimit.
	Limit int
}

// AttackPage is a page of attacks, most recent hit first.
type AttackPage struct {
	Attacks []fleet.Attack
	Next    string
}

// attackCursor is the position of the last attack on a page.
type attackCursor struct {
	// Last is the time of the attack's last hit in Unix nanoseconds.
	Last int64 `json:"l"`
	// Group is the attack's group key.
	Group string `json:"g"`
}

// Attacks returns a page of attacks.
func (s *Store) Attacks(ctx context.Context, q AttackQuery) (AttackPage, error) {
	plain, _, err := Query{Tenant: q.Tenant, Since: q.Since, Until: q.Until, Limit: q.Limit}.validate()
	if err != nil {
		return AttackPage{}, err
	}
	if q.Tenant == "" {
		return AttackPage{}, fleet.Invalid("tenant", "a tenant is required to list attacks")
	}
	c, err := readCursor[attackCursor](q.Cursor)
	if err != nil {
		return AttackPage{}, err
	}
	if err := s.engine.ready(ctx); err != nil {
		return AttackPage{}, fmt.Errorf("query attacks: %w", err)
	}
	shards, release := s.engine.shards(firstDay, lastDay)
	defer release()
	l := attackList{q: q, c: c, limit: plain.Limit, shards: shards}
	for _, sh := range slices.Backward(shards) {
		if err := l.read(ctx, sh); err != nil {
			return AttackPage{}, fmt.Errorf("query attacks of %s: %w", sh.name, s.engine.wrapErr(err))
		}
		if l.page.Next != "" {
			break
		}
	}
	if l.page.Attacks == nil {
		l.page.Attacks = []fleet.Attack{}
	}
	return l.page, nil
}

// attackList accumulates a page of attacks.
type attackList struct {
	q      AttackQuery
	c      attackCursor
	limit  int
	shards []shard
	page   AttackPage
}

// read adds the attacks that end in a shard, until the page is full.
func (l *attackList) read(ctx context.Context, sh shard) error {
	for {
		var w clauses
		w.add(true, "tenant = ?", columnText(string(l.q.Tenant)))
		w.add(l.q.Host != "", "host = ?", columnText(string(l.q.Host)))
		w.add(l.q.Type != "", "type = ?", columnText(string(l.q.Type)))
		w.add(!l.q.Since.IsZero(), "last >= ?", l.q.Since.UnixNano())
		w.add(!l.q.Until.IsZero(), "last < ?", l.q.Until.UnixNano())
		w.add(l.c.Group != "", "(last, grp) < (?, ?)", l.c.Last, l.c.Group)
		found, err := fragments(ctx, sh.db, "SELECT "+fragmentColumns+" FROM attacks"+w.String()+
			" ORDER BY last DESC, grp DESC LIMIT "+w.arg(MaxLimit), w.args...)
		if err != nil {
			return err
		}
		for _, f := range found {
			later, err := neighbors(ctx, l.shards, f, 1)
			if err != nil {
				return err
			}
			if len(later) == 0 { // otherwise it is part of an attack that ends on a later day
				if len(l.page.Attacks) == l.limit {
					l.page.Next, err = writeCursor(l.c)
					return err
				}
				if f, err = extend(ctx, l.shards, f, -1); err != nil {
					return err
				}
				l.page.Attacks = append(l.page.Attacks, f.attack())
			}
			l.c = attackCursor{f.last, f.group}
		}
		if len(found) < MaxLimit {
			return nil
		}
	}
}

// neighbors returns the fragments of f's attack on the previous (-1) or next (1) day.
func neighbors(ctx context.Context, shards []shard, f fragment, direction int64) ([]fragment, error) {
	edge := f.last
	if direction < 0 {
		edge = f.first
	}
	day, next := dayOf(time.Unix(0, edge)), dayOf(time.Unix(0, edge+direction*attackGap))
	if day == next {
		return nil, nil
	}
	for _, sh := range shards {
		if sh.name != allDays && sh.name != next {
			continue
		}
		return fragments(ctx, sh.db,
			"SELECT "+fragmentColumns+" FROM attacks WHERE grp = $1 AND day = $2 AND first <= $3 AND last >= $4",
			f.group, next, f.last+attackGap, f.first-attackGap)
	}
	return nil, nil
}

// extend joins f with all earlier (-1) or later (1) fragments of its attack.
func extend(ctx context.Context, shards []shard, f fragment, direction int64) (fragment, error) {
	for {
		more, err := neighbors(ctx, shards, f, direction)
		if err != nil || len(more) == 0 {
			return f, err
		}
		for _, m := range more {
			f = f.join(m)
		}
	}
}

// Attack returns the attack that includes the group and time in id. Another tenant's attack is ErrNotFound.
func (s *Store) Attack(ctx context.Context, tenant fleet.TenantID, id fleet.AttackID) (fleet.Attack, error) {
	notFound := fleet.NewError(fleet.ErrNotFound, "attack", "attack %.100q does not exist", string(id))
	group, at, err := fleet.ParseAttackID(id)
	if err != nil {
		return fleet.Attack{}, notFound
	}
	if err := s.engine.ready(ctx); err != nil {
		return fleet.Attack{}, fmt.Errorf("get attack: %w", err)
	}
	shards, release := s.engine.shards(firstDay, lastDay)
	defer release()
	f, err := s.attackAt(ctx, shards, group, at)
	if err != nil {
		return fleet.Attack{}, fmt.Errorf("get attack: %w", s.engine.wrapErr(err))
	}
	if f.hits == 0 || tenant != "" && f.tenant != string(tenant) {
		return fleet.Attack{}, notFound
	}
	return f.attack(), nil
}

// attackAt returns the whole attack of group that includes the time at, or a fragment without hits if there is none.
func (s *Store) attackAt(ctx context.Context, shards []shard, group string, at time.Time) (fragment, error) {
	for _, sh := range shards {
		if sh.name != allDays && sh.name != dayOf(at) {
			continue
		}
		found, err := fragments(ctx, sh.db,
			"SELECT "+fragmentColumns+" FROM attacks WHERE grp = $1 AND day = $2 AND first <= $3 AND last >= $4", group,
			dayOf(at), at.UnixNano(), at.UnixNano())
		if err != nil || len(found) == 0 {
			return fragment{}, err
		}
		f, err := extend(ctx, shards, found[0], -1)
		if err != nil {
			return fragment{}, err
		}
		return extend(ctx, shards, f, 1)
	}
	return fragment{}, nil
}
