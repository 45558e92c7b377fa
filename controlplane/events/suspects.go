package events

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxSuspectEvents bounds the events of one address that are read to tell different payloads apart.
const maxSuspectEvents = 2_000

// Suspects are the addresses whose events reach the threshold of a trigger by now, those with the most events first, at most
// MaxLimit.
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
			if n, err = s.different(ctx, tenant, address, t, now); err != nil {
				return nil, err
			}
		}
		if n >= t.Threshold {
			out = append(out, fleet.Suspect{Address: address, Count: n})
		}
	}
	return out, nil
}

// countedTypes are the types of events that a trigger counts. Two count only if it asks for them: else who is on a list would stay there, and
// a broken page would have its visitors listed.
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

// different counts payloads or attack types of one address, up to the threshold.
func (s *Store) different(ctx context.Context, tenant fleet.TenantID, address string, t fleet.TriggerSpec, now time.Time) (int, error) {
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
