package events

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxSuspectEvents limits the events read per address to count distinct values.
const maxSuspectEvents = 2_000

// Suspects returns up to MaxLimit addresses that reach a trigger's threshold at now, most hits first.
func (s *Store) Suspects(ctx context.Context, tenant fleet.TenantID, t fleet.TriggerSpec, now time.Time) ([]fleet.Suspect, error) {
	where := []Condition{{Field: "type", Op: "in", Values: texts(countedTypes(t))}}
	if len(t.Hosts) > 0 {
		where = append(where, Condition{Field: "host", Op: "in", Values: texts(t.Hosts)})
	}
	page, err := s.Aggregate(ctx, Aggregation{
		Tenant: tenant, Select: []string{"count"}, GroupBy: []string{"client_ip"}, Where: where, OrderBy: []Order{{By: "count", Desc: true}},
		Since: now.Add(-t.Window()), Until: now.Add(fleet.MaxClockSkew), Limit: MaxLimit,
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

// countedTypes returns the attack types that a trigger counts. Two types are opt-in: blocked sources would keep a
// listed address listed, and information leaks would list the clients of a broken page.
func countedTypes(t fleet.TriggerSpec) []fleet.AttackType {
	if len(t.AttackTypes) > 0 {
		return t.AttackTypes
	}
	return slices.DeleteFunc(slices.Clone(fleet.AttackTypes), func(a fleet.AttackType) bool { return a == fleet.AttackBlockedSource || a == fleet.AttackInfoLeak })
}

func texts[T ~string](list []T) []string {
	out := make([]string, len(list))
	for i, v := range list {
		out[i] = string(v)
	}
	return out
}

// countDistinct counts an address's distinct payloads or attack types, stopping at the threshold.
func (s *Store) countDistinct(ctx context.Context, tenant fleet.TenantID, address string, t fleet.TriggerSpec, now time.Time) (int, error) {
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
