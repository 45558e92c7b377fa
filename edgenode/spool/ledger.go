package spool

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Reason is why an event was dropped.
type Reason string

// Reasons for dropping an event.
const (
	// DropQueue means that events arrived faster than they could be written.
	DropQueue Reason = "queue"
	// DropFull means that the spool reached its size limit.
	DropFull Reason = "full"
	// DropDisk means that a disk write failed.
	DropDisk Reason = "disk"
	// DropInvalid means that the event is invalid even after truncation, for example because of a malformed tenant ID.
	DropInvalid Reason = "invalid"
	// DropCorrupt means that a spooled record was corrupted on disk or belongs to another node.
	DropCorrupt Reason = "corrupt"
	// DropClosed means that the spool was closed.
	DropClosed Reason = "closed"
)

// Reasons lists all drop reasons.
var Reasons = []Reason{DropQueue, DropFull, DropDisk, DropInvalid, DropCorrupt, DropClosed}

// Ledger accounts for a tenant's hits since the spool was opened, including hits adopted from earlier workers. Detected
// = Stored + Sampled + Spooled + the sum of Dropped. A hit is entered once its outcome is known, within milliseconds of
// Append.
type Ledger struct {
	// Tenant is empty for corrupt records, whose tenant is unknown.
	Tenant fleet.TenantID `json:"tenant"`
	// Detected is the total number of hits.
	Detected uint64 `json:"detected"`
	// Stored counts hits stored by a majority of members.
	Stored uint64 `json:"stored"`
	// Sampled counts hits that were folded into an identical event.
	Sampled uint64 `json:"sampled"`
	// Spooled counts hits that are not stored yet, because they are on the node's disk or in a pending aggregate.
	Spooled uint64 `json:"spooled"`
	// Dropped counts dropped hits by reason.
	Dropped map[Reason]uint64 `json:"dropped,omitempty"`
}

// Ledger returns the ledgers of all tenants, sorted by tenant.
func (s *Spool) Ledger() []Ledger {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []Ledger
	for _, t := range slices.Sorted(maps.Keys(s.ledger)) {
		l := *s.ledger[t]
		l.Dropped = maps.Clone(l.Dropped)
		all = append(all, l)
	}
	return all
}

// Totals returns the running totals that include hits the members may not have received, latest day first.
func (s *Spool) Totals() []fleet.SpoolTotal {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []fleet.SpoolTotal
	for _, j := range s.journals {
		totals := map[totalKey]uint64{}
		if j.released < j.last {
			maps.Copy(totals, j.totals)
		}
		if j == s.own {
			for _, h := range s.aggregates {
				k := totalKeyOf(h.event)
				totals[k] = max(totals[k], j.totals[k]) + h.toEvent().AccountedHits()
			}
		}
		for k, n := range totals {
			all = append(all, fleet.SpoolTotal{Boot: j.boot, Tenant: k.tenant, Day: time.Unix(k.day*daySeconds, 0).UTC().Format(time.DateOnly), Detected: n})
		}
	}
	slices.SortFunc(all, func(a, b fleet.SpoolTotal) int {
		return cmp.Or(cmp.Compare(b.Day, a.Day), cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Boot, b.Boot))
	})
	return all[:min(len(all), fleet.MaxSpoolTotals)]
}

// ledger maps tenants to their ledgers. The spool's mutex guards it.
type ledger map[fleet.TenantID]*Ledger

func (l ledger) of(t fleet.TenantID) *Ledger {
	a := l[t]
	if a == nil {
		a = &Ledger{Tenant: t, Dropped: map[Reason]uint64{}}
		l[t] = a
	}
	return a
}

// count adds n hits that were folded into another event. An empty reason means sampled.
func (a *Ledger) count(r Reason, n uint64) {
	if r == "" {
		a.Sampled += n
		return
	}
	a.Dropped[r] += n
}

// dropped accounts for an event that was never spooled.
func (l ledger) dropped(t fleet.TenantID, r Reason) {
	a := l.of(t)
	a.Detected++
	a.Dropped[r]++
}

func (s *Spool) drop(ctx context.Context, t fleet.TenantID, r Reason) {
	s.mu.Lock()
	s.ledger.dropped(t, r)
	s.mu.Unlock()
	s.metrics.drop(ctx, r)
}
