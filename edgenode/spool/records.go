package spool

import (
	"encoding/json"
	"maps"

	"github.com/edgefleet/edgefleet/fleet"
)

// records are encoded events and notes that are not on disk yet; offsets count from the start of bytes.
type records struct {
	bytes   []byte
	entries []entry
	events  []fleet.Event
	// counted says of each event whether the ledger has it already.
	counted []bool
	noted   []*held

	// first is the number of the first event, used what the spool takes without these records.
	first uint64
	used  int64
	// fresh: they begin a segment.
	fresh bool
	// before are the journal's running accounts, totals those that change.
	before, totals map[total]uint64
}

// total names a running account: the hits of a tenant on a UTC day.
type total struct {
	tenant fleet.TenantID
	day    int64
}

func totalOf(ev fleet.Event) total { return total{ev.Tenant, dayOf(ev.Time)} }

// maxTotals bounds the running accounts of a journal; those of the oldest days are closed.
const maxTotals = 1 << 16

// begin starts records that are written next; the caller holds writing.
func (s *Spool) begin() *records {
	s.mu.Lock()
	defer s.mu.Unlock()
	j := s.own
	return &records{
		first: j.last + 1, used: s.size(), fresh: j.active == nil || j.active.size-j.active.begun >= int64(s.segmentBytes()) && len(j.active.entries) > 0,
		before: j.totals, totals: map[total]uint64{},
	}
}

// room is what is left of the spool.
func (r *records) room(size int64) int64 { return size - r.used - int64(len(r.bytes)) }

func (r *records) total(k total) uint64 {
	if n, ok := r.totals[k]; ok {
		return n
	}
	return r.before[k]
}

// add numbers and encodes an event; false if it is too long.
func (r *records) add(ev fleet.Event, counted bool) bool {
	ev.Seq = r.first + uint64(len(r.entries))
	ev.ID = fleet.NewEventID(ev.NodeID, ev.Boot, ev.Seq)
	k := totalOf(ev)
	ev.DetectedTotal = r.total(k) + ev.AccountedHits()
	payload, err := json.Marshal(ev)
	if err != nil || len(payload) > maxPayload {
		return false
	}
	r.totals[k] = ev.DetectedTotal
	r.entries = append(r.entries, entry{offset: uint32(len(r.bytes)), size: uint32(headerBytes + len(payload))})
	r.events = append(r.events, ev)
	r.counted = append(r.counted, counted)
	r.bytes = appendRecord(r.bytes, ev.Seq, payload)
	return true
}

// account keeps the running accounts that changed.
func (j *journal) account(totals map[total]uint64) {
	for k, n := range totals {
		j.totals[k] = max(j.totals[k], n)
	}
	if len(j.totals) <= maxTotals {
		return
	}
	newest := int64(0)
	for k := range totals {
		newest = max(newest, k.day)
	}
	maps.DeleteFunc(j.totals, func(k total, _ uint64) bool { return k.day < newest-1 })
}
