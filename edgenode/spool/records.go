package spool

import (
	"encoding/json"
	"maps"

	"github.com/edgefleet/edgefleet/fleet"
)

// recordBatch contains encoded events and checkpoints that are not yet written. Offsets are relative to bytes.
type recordBatch struct {
	bytes   []byte
	entries []entry
	events  []fleet.Event
	// counted reports for each event whether it is already in the ledger.
	counted      []bool
	checkpointed []*aggregate

	// first is the sequence number of the first event. used is the size of the spool without this batch.
	first uint64
	used  int64
	// newSegment reports that the batch starts a new segment.
	newSegment bool
	// before contains the journal's running totals, and totals those that this batch changes.
	before, totals map[totalKey]uint64
}

// totalKey identifies a running total: a tenant's hits on a UTC day.
type totalKey struct {
	tenant fleet.TenantID
	day    int64
}

func totalKeyOf(ev fleet.Event) totalKey { return totalKey{ev.Tenant, dayOf(ev.Time)} }

// maxTotals limits the running totals of a journal. Beyond it, the totals of old days are deleted.
const maxTotals = 1 << 16

// newBatch starts the next batch. The caller must hold s.writing.
func (s *Spool) newBatch() *recordBatch {
	s.mu.Lock()
	defer s.mu.Unlock()
	j := s.own
	return &recordBatch{
		first: j.last + 1, used: s.size(), newSegment: j.active == nil || j.active.size-j.active.initialSize >= int64(s.segmentBytes()) && len(j.active.entries) > 0,
		before: j.totals, totals: map[totalKey]uint64{},
	}
}

// remaining returns the free bytes in a spool of the given size after this batch.
func (r *recordBatch) remaining(size int64) int64 { return size - r.used - int64(len(r.bytes)) }

func (r *recordBatch) total(k totalKey) uint64 {
	if n, ok := r.totals[k]; ok {
		return n
	}
	return r.before[k]
}

// add assigns a sequence number to ev and encodes it. It returns false if the event is too large.
func (r *recordBatch) add(ev fleet.Event, counted bool) bool {
	ev.Seq = r.first + uint64(len(r.entries))
	ev.ID = fleet.NewEventID(ev.NodeID, ev.Boot, ev.Seq)
	k := totalKeyOf(ev)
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

// mergeTotals stores the running totals that a batch changed.
func (j *journal) mergeTotals(totals map[totalKey]uint64) {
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
	maps.DeleteFunc(j.totals, func(k totalKey, _ uint64) bool { return k.day < newest-1 })
}
