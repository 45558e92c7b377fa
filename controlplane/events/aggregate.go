package events

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/edgefleet/edgefleet/fleet"
)

// Aggregation limits.
const (
	// MaxGroups limits the groups of an aggregation, because attackers control how many distinct values there are.
	MaxGroups    = 50_000
	maxParts     = 8
	maxValues    = 100
	maxValueSize = 4 << 10
	// aggregateTimeout limits the duration of an aggregation.
	aggregateTimeout = 20 * time.Second
)

// Measures lists the values that an aggregation can select: the number of hits (including sampled hits), the number of
// blocked hits, and the times of the first and last event.
var Measures = []string{"count", "blocked", "first", "last"}

// steps maps the names in Steps to their durations.
var steps = map[string]time.Duration{"minute": time.Minute, "hour": time.Hour, "day": 24 * time.Hour}

// Fields lists the fields that events can be grouped and filtered by.
var Fields = []string{
	"type", "host", "status", "node", "region", "client_ip", "method", "path", "point", "parameter", "response_status",
}

// Steps lists the time buckets that events can be grouped by.
var Steps = []string{"minute", "hour", "day"}

// Condition filters events by a field.
type Condition struct {
	// Field is the field to compare.
	Field string `json:"field"`
	// Op is the operator: eq, ne, in or prefix.
	Op string `json:"op"`
	// Values is the list of operands. Only in accepts more than one.
	Values []string `json:"values"`
}

// Order is a sort key of an aggregation.
type Order struct {
	// By is the field or measure to sort by.
	By string `json:"by"`
	// Desc reports whether the order is descending.
	Desc bool `json:"desc,omitempty"`
}

// Aggregation is a query for grouped event counts.
type Aggregation struct {
	// Tenant is the tenant whose events are counted.
	Tenant fleet.TenantID `json:"-"`
	// Select is the list of measures. It defaults to count.
	Select []string `json:"select"`
	// GroupBy is the list of fields and time buckets to group by.
	GroupBy []string `json:"group_by"`
	// Where is the list of conditions, all of which must match.
	Where []Condition `json:"where"`
	// OrderBy is the list of sort keys.
	OrderBy []Order `json:"order_by"`
	// Since is the inclusive start of the time range. It defaults to a day before Until.
	Since time.Time `json:"since"`
	// Until is the exclusive end of the time range. It defaults to now.
	Until time.Time `json:"until"`
	// Limit is the maximum number of groups per page.
	Limit int `json:"limit"`
	// Cursor is the Next value of the previous page.
	Cursor string `json:"-"`
}

// AggregatePage is a page of groups. Each row has the grouped fields and the selected measures. Fields are strings,
// except that response_status is a number and time buckets are their start time.
type AggregatePage struct {
	Rows []map[string]any
	Next string
}

// aggregateCursor is the position of the next page. It pins the end of the time range, so that pages are consistent.
type aggregateCursor struct {
	// Offset is the number of groups already returned.
	Offset int `json:"o"`
	// Until is the end of the time range in Unix nanoseconds.
	Until int64 `json:"u"`
	// Digest is the digest of the query.
	Digest string `json:"q"`
}

// groupCounts holds the keys and measures of a group.
type groupCounts struct {
	keys                        []string
	count, blocked, first, last int64
}

// Aggregate returns a page of the groups defined by a.
func (s *Store) Aggregate(ctx context.Context, a Aggregation) (AggregatePage, error) {
	a, at, err := a.normalize(s.o.Now())
	if err != nil {
		return AggregatePage{}, err
	}
	if err := s.engine.ready(ctx); err != nil {
		return AggregatePage{}, fmt.Errorf("count events: %w", err)
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, aggregateTimeout)
	defer cancel()
	shards, release := s.engine.shards(dayOf(a.Since), dayOf(a.Until))
	defer release()
	groups := map[string]*groupCounts{}
	for _, sh := range shards {
		if err := sh.count(timeoutCtx, a, groups); err != nil {
			if timeoutCtx.Err() != nil && ctx.Err() == nil {
				return AggregatePage{}, fleet.NewError(fleet.ErrTooLarge, "time_range",
					"the aggregation takes longer than %s: use a shorter time range or more conditions", aggregateTimeout)
			}
			return AggregatePage{}, fmt.Errorf("count events of %s: %w", sh.name, s.engine.wrapErr(err))
		}
	}
	all := slices.SortedFunc(maps.Values(groups), a.compare)
	page := AggregatePage{Rows: []map[string]any{}}
	for _, g := range all[min(at.Offset, len(all)):min(at.Offset+a.Limit, len(all))] {
		page.Rows = append(page.Rows, a.row(g))
	}
	if at.Offset += a.Limit; at.Offset < len(all) {
		page.Next, err = writeCursor(at)
	}
	return page, err
}

// normalize applies defaults to a, validates it and decodes its cursor.
func (a Aggregation) normalize(now time.Time) (Aggregation, aggregateCursor, error) {
	at, err := readCursor[aggregateCursor](a.Cursor)
	digest := a.digest()
	if err == nil && a.Cursor != "" && (at.Digest != digest || at.Offset < 1 || at.Offset > MaxGroups) {
		err = errCursor()
	}
	if err != nil {
		return a, at, err
	}
	at.Digest = digest
	a.Limit = cmp.Or(a.Limit, DefaultLimit)
	if len(a.Select) == 0 {
		a.Select = []string{"count"}
	}
	if a.Until.IsZero() {
		a.Until = now.Add(fleet.MaxClockSkew)
	}
	if at.Until != 0 {
		a.Until = time.Unix(0, at.Until)
	}
	at.Until = a.Until.UnixNano()
	if a.Since.IsZero() {
		a.Since = a.Until.Add(-24 * time.Hour)
	}
	if len(a.OrderBy) == 0 && !slices.ContainsFunc(a.GroupBy, func(f string) bool { return steps[f] > 0 }) {
		a.OrderBy = []Order{{By: a.Select[0], Desc: true}}
	}
	return a, at, a.validate()
}

// digest identifies the aggregation, to detect a cursor from another query.
func (a Aggregation) digest() string {
	b, err := json.Marshal(a)
	if err != nil {
		return "" // unreachable: all fields are encodable
	}
	sum := sha256.Sum256(append([]byte(a.Tenant+"\n"), b...))
	return base64.RawURLEncoding.EncodeToString(sum[:9])
}

func (a Aggregation) validate() error {
	if a.Limit < 1 || a.Limit > MaxLimit {
		return fleet.Invalid("limit", "a page of %d groups is out of range: use 1 to %d", a.Limit, MaxLimit)
	}
	if !a.Since.Before(a.Until) {
		return fleet.Invalid("time_range", "the end of the time range is not after its start")
	}
	if len(a.Select) > len(Measures) || len(a.GroupBy) > maxParts || len(a.Where) > maxParts || len(a.OrderBy) > maxParts {
		return fleet.Invalid("group_by",
			"too many terms: use at most %d fields, conditions and sort keys, and each measure once", maxParts)
	}
	for _, m := range a.Select {
		if !slices.Contains(Measures, m) {
			return fleet.Invalid("select", "%.50q is not one of %s", m, strings.Join(Measures, ", "))
		}
	}
	for i, f := range a.GroupBy {
		if !slices.Contains(Fields, f) && steps[f] == 0 || slices.Contains(a.GroupBy[:i], f) {
			return fleet.Invalid("group_by", "%.50q is repeated or is not one of %s", f,
				strings.Join(append(slices.Clone(Fields), Steps...), ", "))
		}
	}
	for _, o := range a.OrderBy {
		if !slices.Contains(a.GroupBy, o.By) && !slices.Contains(Measures, o.By) {
			return fleet.Invalid("order_by", "%.50q is neither a grouped field nor one of %s", o.By,
				strings.Join(Measures, ", "))
		}
	}
	for _, c := range a.Where {
		if err := c.validate(); err != nil {
			return err
		}
	}
	return nil
}

func (c Condition) validate() error {
	if !slices.Contains(Fields, c.Field) {
		return fleet.Invalid("where", "%.50q is not one of %s", c.Field, strings.Join(Fields, ", "))
	}
	if !slices.Contains([]string{"eq", "in", "ne", "prefix"}, c.Op) || c.Op == "prefix" && c.Field == "response_status" {
		return fleet.Invalid("where",
			"%.50q is not a valid operator for %s: use eq, in, ne or, for text fields, prefix", c.Op, c.Field)
	}
	if len(c.Values) == 0 || len(c.Values) > maxValues || c.Op != "in" && len(c.Values) > 1 {
		return fleet.Invalid("where", "%d values for %s %s: use one value, or up to %d with in", len(c.Values), c.Field,
			c.Op, maxValues)
	}
	for _, v := range c.Values {
		if len(v) > maxValueSize {
			return fleet.Invalid("where", "a value has %d bytes; the limit is %d", len(v), maxValueSize)
		}
		if _, err := strconv.ParseInt(v, 10, 32); c.Field == "response_status" && err != nil {
			return fleet.Invalid("where", "%.50q is not a response status such as 403", v)
		}
	}
	return nil
}

// clause returns the condition as SQL. Fields and operators are allowlisted, and values are bound parameters.
func (c Condition) clause(w *clauses) string {
	values := make([]string, 0, len(c.Values))
	for _, v := range c.Values {
		if n, err := strconv.ParseInt(v, 10, 32); c.Field == "response_status" && err == nil {
			values = append(values, w.arg(n))
			continue
		}
		values = append(values, w.arg(columnText(v)))
	}
	switch c.Op {
	case "prefix":
		return fmt.Sprintf("substr(%s, 1, %d) = %s", c.Field, utf8.RuneCountInString(columnText(c.Values[0])), values[0])
	case "ne":
		return c.Field + " <> " + values[0]
	}
	return c.Field + " IN (" + strings.Join(values, ", ") + ")"
}

// count merges the shard's groups into groups.
func (sh shard) count(ctx context.Context, a Aggregation, groups map[string]*groupCounts) error {
	var w clauses
	w.add(true, "tenant = ?", columnText(string(a.Tenant)))
	w.add(true, "time >= ?", a.Since.UnixNano())
	w.add(true, "time < ?", a.Until.UnixNano())
	for _, c := range a.Where {
		w.where = append(w.where, c.clause(&w))
	}
	keys, by := "", ""
	for i, f := range a.GroupBy {
		if step := steps[f]; step > 0 {
			f = fmt.Sprintf("(time / %d) * %d", step, step)
		}
		keys += "CAST(" + f + " AS TEXT), "
		by += ", " + strconv.Itoa(i+1)
	}
	text := "SELECT " + keys +
		"CAST(coalesce(sum(hits), 0) AS BIGINT), CAST(coalesce(sum(CASE WHEN status = 'blocked' THEN hits ELSE 0 " +
		"END), 0) AS BIGINT), coalesce(min(time), 0), coalesce(max(time), 0) FROM events" + w.String()
	if by != "" {
		text += " GROUP BY " + by[2:] + " LIMIT " + strconv.Itoa(MaxGroups+1)
	}
	rows, err := sh.db.QueryContext(ctx, text, w.args...)
	if err != nil {
		return err
	}
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		g := groupCounts{keys: make([]string, len(a.GroupBy))}
		into := make([]any, 0, len(g.keys)+4)
		for i := range g.keys {
			into = append(into, &g.keys[i])
		}
		if err := rows.Scan(append(into, &g.count, &g.blocked, &g.first, &g.last)...); err != nil {
			return err
		}
		if g.count == 0 {
			continue // no matching events in this shard
		}
		if err := merge(groups, g); err != nil {
			return err
		}
	}
	return rows.Err()
}

func merge(groups map[string]*groupCounts, g groupCounts) error {
	key := strings.Join(g.keys, "\x00") // columns never contain NUL
	old := groups[key]
	if old == nil {
		if len(groups) >= MaxGroups {
			return fleet.NewError(fleet.ErrTooLarge, "group_by",
				"more than %d groups: use a shorter time range, more conditions, or fewer fields", MaxGroups)
		}
		groups[key] = &g
		return nil
	}
	old.count += g.count
	old.blocked += g.blocked
	old.first = min(old.first, g.first)
	old.last = max(old.last, g.last)
	return nil
}

// measure returns the named measure.
func (g *groupCounts) measure(name string) int64 {
	return map[string]int64{"count": g.count, "blocked": g.blocked, "first": g.first, "last": g.last}[name]
}

func (a Aggregation) compare(x, y *groupCounts) int {
	for _, o := range a.OrderBy {
		d := 0
		if i := slices.Index(a.GroupBy, o.By); i >= 0 {
			d = compareKeys(o.By, x.keys[i], y.keys[i])
		} else {
			d = cmp.Compare(x.measure(o.By), y.measure(o.By))
		}
		if o.Desc {
			d = -d
		}
		if d != 0 {
			return d
		}
	}
	for i, f := range a.GroupBy {
		if d := compareKeys(f, x.keys[i], y.keys[i]); d != 0 {
			return d
		}
	}
	return 0
}

// compareKeys compares group keys, numerically for numbers and times.
func compareKeys(field, a, b string) int {
	if steps[field] > 0 || field == "response_status" {
		if d := cmp.Compare(len(a), len(b)); d != 0 {
			return d
		}
	}
	return strings.Compare(a, b)
}

// row converts a group to a result row.
func (a Aggregation) row(g *groupCounts) map[string]any {
	out := map[string]any{}
	for i, f := range a.GroupBy {
		n, err := strconv.ParseInt(g.keys[i], 10, 64)
		switch {
		case steps[f] > 0 && err == nil:
			out[f] = time.Unix(0, n).UTC()
		case f == "response_status" && err == nil:
			out[f] = n
		default:
			out[f] = g.keys[i]
		}
	}
	for _, m := range a.Select {
		switch m {
		case "first", "last":
			out[m] = time.Unix(0, g.measure(m)).UTC()
		default:
			out[m] = g.measure(m)
		}
	}
	return out
}

// maxSuspectEvents limits the events read per address to count distinct values.
const maxSuspectEvents = 2_000

// Suspects returns up to MaxLimit addresses that reach a trigger's threshold at now, most hits first.
func (s *Store) Suspects(
	ctx context.Context, tenant fleet.TenantID, t fleet.TriggerSpec, now time.Time,
) ([]fleet.Suspect, error) {
	where := []Condition{{Field: "type", Op: "in", Values: texts(countedTypes(t))}}
	if len(t.Hosts) > 0 {
		where = append(where, Condition{Field: "host", Op: "in", Values: texts(t.Hosts)})
	}
	page, err := s.Aggregate(ctx, Aggregation{
		Tenant: tenant, Select: []string{"count"}, GroupBy: []string{"client_ip"}, Where: where,
		OrderBy: []Order{{By: "count", Desc: true}},
		Since:   now.Add(-t.Window()), Until: now.Add(fleet.MaxClockSkew), Limit: MaxLimit,
	})
	if err != nil {
		return nil, err
	}
	var out []fleet.Suspect
	for _, row := range page.Rows {
		address, _ := row["client_ip"].(string)
		hits, _ := row["count"].(int64)
		if _, err := netip.ParseAddr(address); err != nil || hits < int64(t.Threshold) {
			continue
		}
		n := int(hits)
		if t.Count != fleet.CountHits {
			if n, err = s.countDistinct(ctx, tenant, address, t, now); err != nil {
				return nil, err
			}
		}
		if n >= t.Threshold {
			out = append(out, fleet.Suspect{Address: address, Count: n})
		}
	}
	return out, nil
}

// countedTypes returns the attack types that a trigger counts. Two types count only if the trigger names them. Blocked
// source events would keep an address on its list forever, and information leaks would list the clients of a broken
// page.
func countedTypes(t fleet.TriggerSpec) []fleet.AttackType {
	if len(t.AttackTypes) > 0 {
		return t.AttackTypes
	}
	return slices.DeleteFunc(slices.Clone(fleet.AttackTypes), func(a fleet.AttackType) bool {
		return a == fleet.AttackBlockedSource || a == fleet.AttackInfoLeak
	})
}

func texts[T ~string](list []T) []string {
	out := make([]string, len(list))
	for i, v := range list {
		out[i] = string(v)
	}
	return out
}

// countDistinct counts an address's distinct payloads or attack types, stopping at the threshold.
func (s *Store) countDistinct(
	ctx context.Context, tenant fleet.TenantID, address string, t fleet.TriggerSpec, now time.Time,
) (int, error) {
	seen, types := map[string]bool{}, countedTypes(t)
	q := Query{Tenant: tenant, Client: address, Since: now.Add(-t.Window()), Limit: MaxLimit}
	for read := 0; read < maxSuspectEvents && len(seen) < t.Threshold; read += MaxLimit {
		page, err := s.Query(ctx, q)
		if err != nil {
			return 0, err
		}
		for _, e := range page.Events {
			if !slices.Contains(types, e.Type) || len(t.Hosts) > 0 && !slices.Contains(t.Hosts, e.Host) {
				continue
			}
			if t.Count == fleet.CountTypes {
				seen[string(e.Type)] = true
				continue
			}
			for _, p := range e.Payloads {
				seen[p] = true
			}
		}
		if q.Cursor = page.Next; q.Cursor == "" {
			break
		}
	}
	return len(seen), nil
}
