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

// The reasons for which events are dropped.
const (
	// DropQueue: events came faster than the disk took them.
	DropQueue Reason = "queue"
	// DropFull: the spool is at its size limit.
	DropFull Reason = "full"
	// DropDisk: the disk refused the write.
	DropDisk Reason = "disk"
	// DropInvalid: the event breaks a limit that clipping cannot mend, such as a tenant that is no id.
	DropInvalid Reason = "invalid"
	// DropDamaged: the record was spooled and its bytes changed on disk, or it is another node's.
	DropDamaged Reason = "corrupt"
	// DropClosed: the spool was closed.
	DropClosed Reason = "closed"
)

// Reasons lists the reasons.
var Reasons = []Reason{DropQueue, DropFull, DropDisk, DropInvalid, DropDamaged, DropClosed}

// Ledger accounts for one tenant's hits since this spool was opened, those taken over from earlier workers included:
// Detected = Stored + Sampled + Spooled + the sum of Dropped. A hit enters it when its fate is known, milliseconds after Append.
type Ledger struct {
	// Tenant is empty for damaged records, which do not say whose they were.
	Tenant fleet.TenantID `json:"tenant"`
	// Detected is all.
	Detected uint64 `json:"detected"`
	// Stored is what a majority of members holds.
	Stored uint64 `json:"stored"`
	// Sampled is what was only counted, with an identical event.
	Sampled uint64 `json:"sampled"`
	// Spooled is what is not stored yet: synced to this node's disk, or held to be written with what is counted with it.
	Spooled uint64 `json:"spooled"`
	// Dropped is what was lost, by reason.
	Dropped map[Reason]uint64 `json:"dropped,omitempty"`
}

// Ledger returns the accounts sorted by tenant.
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

// Totals are the running accounts with hits that members may not have heard of, those of the latest days first.
func (s *Spool) Totals() []fleet.SpoolTotal {
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []fleet.SpoolTotal
	for _, j := range s.journals {
		totals := map[total]uint64{}
		if j.released < j.last {
			maps.Copy(totals, j.totals)
		}
		if j == s.own {
			for _, h := range s.held {
				k := totalOf(h.event)
				totals[k] = max(totals[k], j.totals[k]) + h.stands().AccountedHits()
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

// ledger holds the accounts by tenant; the spool's mutex guards it.
type ledger map[fleet.TenantID]*Ledger

func (l ledger) of(t fleet.TenantID) *Ledger {
	a := l[t]
	if a == nil {
		a = &Ledger{Tenant: t, Dropped: map[Reason]uint64{}}
		l[t] = a
	}
	return a
}

// count adds hits that are no event of their own: of no reason are those that were sampled.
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
	s.met.drop(ctx, r)
}
