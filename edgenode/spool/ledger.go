package spool

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Reason identifies why an event was dropped.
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
			all = append(all, fleet.SpoolTotal{
				Boot: j.boot, Tenant: k.tenant, Day: time.Unix(k.day*daySeconds, 0).UTC().Format(time.DateOnly), Detected: n,
			})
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

// instruments are the spool's metrics. Unlike the ledger, they have no tenant label.
type instruments struct {
	dropped                  map[Reason]metric.MeasurementOption
	drops, releases, resends metric.Int64Counter
}

func newInstruments(s *Spool) instruments {
	t := s.opts.Telemetry
	m := instruments{
		dropped:  map[Reason]metric.MeasurementOption{},
		drops:    t.Counter("edgefleet_spool_dropped_total"),
		releases: t.Counter("edgefleet_spool_acknowledged_total"),
		resends:  t.Counter("edgefleet_spool_resent_total"),
	}
	for _, r := range Reasons {
		m.dropped[r] = metric.WithAttributeSet(attribute.NewSet(attribute.String("reason", string(r))))
		m.drops.Add(context.Background(), 0, m.dropped[r])
	}
	t.Gauge("edgefleet_spool_events", func() []observability.Sample {
		s.mu.Lock()
		defer s.mu.Unlock()
		var n uint64
		for _, a := range s.ledger {
			n += a.Spooled
		}
		return []observability.Sample{{Value: float64(n)}}
	})
	t.Gauge("edgefleet_spool_bytes", func() []observability.Sample {
		s.mu.Lock()
		defer s.mu.Unlock()
		return []observability.Sample{{Value: float64(s.size())}}
	})
	return m
}

func (m instruments) drop(ctx context.Context, r Reason) { m.dropN(ctx, r, 1) }

func (m instruments) dropN(ctx context.Context, r Reason, n uint64) {
	if n > 0 {
		m.drops.Add(ctx, int64(n), m.dropped[r])
	}
}

func (m instruments) release(ctx context.Context, n uint64) {
	if n > 0 {
		m.releases.Add(ctx, int64(n))
	}
}

func (m instruments) resent(ctx context.Context, n int64) {
	if n > 0 {
		m.resends.Add(ctx, n)
	}
}
