package spool

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"hash/crc32"
	"maps"

	"github.com/edgefleet/edgefleet/fleet"
)

// A record is a header followed by a JSON payload. All integers are little-endian:
//
//	magic   4 bytes  "efe1"
//	length  4 bytes  payload length
//	seq     8 bytes
//	crc     4 bytes  CRC-32C of length, seq and payload
//
// The magic number lets a reader resynchronize after corrupt bytes.
const headerBytes = 20

// maxPayload is the maximum payload size. It leaves room for the message that wraps an event.
const maxPayload = fleet.MaxEventBytes - 64

var (
	magic      = []byte("efe1")
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

func appendRecord(b []byte, seq uint64, payload []byte) []byte {
	start := len(b)
	b = append(b, magic...)
	b = binary.LittleEndian.AppendUint32(b, uint32(len(payload)))
	b = binary.LittleEndian.AppendUint64(b, seq)
	b = binary.LittleEndian.AppendUint32(b, checksum(b[start+4:start+16], payload))
	return append(b, payload...)
}

func checksum(lengthAndSeq, payload []byte) uint32 {
	return crc32.Update(crc32.Checksum(lengthAndSeq, castagnoli), castagnoli, payload)
}

// decodeRecord decodes the record at the start of b. ok is false if it is truncated or corrupt. The payload aliases b.
func decodeRecord(b []byte) (seq uint64, payload []byte, ok bool) {
	if len(b) < headerBytes || !bytes.Equal(b[:4], magic) {
		return 0, nil, false
	}
	n := binary.LittleEndian.Uint32(b[4:])
	if n > maxPayload || int(n) > len(b)-headerBytes {
		return 0, nil, false
	}
	payload = b[headerBytes : headerBytes+int(n)]
	if checksum(b[4:16], payload) != binary.LittleEndian.Uint32(b[16:]) {
		return 0, nil, false
	}
	return binary.LittleEndian.Uint64(b[8:]), payload, true
}

// scan calls found for each valid record in b and skips corrupt bytes.
func scan(b []byte, found func(offset int, seq uint64, payload []byte)) {
	for at := 0; at < len(b); {
		seq, payload, ok := decodeRecord(b[at:])
		if ok {
			found(at, seq, payload)
			at += headerBytes + len(payload)
			continue
		}
		next := bytes.Index(b[at+1:], magic)
		if next < 0 {
			return
		}
		at += 1 + next
	}
}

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
	// before contains the journal's running totals. totals contains the new values of those that this batch changes.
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
		first: j.last + 1,
		used:  s.size(), newSegment: j.active == nil || j.active.size-j.active.initialSize >= int64(s.segmentBytes()) &&
			len(j.active.entries) > 0,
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
