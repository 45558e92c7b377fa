package state

import (
	"fmt"
	"iter"
	"math"

	"github.com/hashicorp/go-memdb"

	"github.com/edgefleet/edgefleet/fleet"
)

// indexTenantSeq orders audit entries by tenant and sequence number.
const indexTenantSeq = "tenant_seq"

var auditTenantIndex = &memdb.IndexSchema{
	Name: indexTenantSeq, AllowMissing: true,
	Indexer: &memdb.CompoundIndex{Indexes: []memdb.Indexer{field("Tenant"), &memdb.UintFieldIndex{Field: "Seq"}}},
}

// PutAudit appends an audit entry.
func (t *Tx) PutAudit(e fleet.AuditEntry) { put(t, Audit, e) }

// DeleteAudit deletes the archived entries in the inclusive range [from, to].
func (t *Tx) DeleteAudit(from, to uint64) {
	for seq := from; seq <= to; seq++ {
		del(t, Audit, indexID, seq)
	}
}

// PutAuditSegment stores the metadata of a segment.
func (t *Tx) PutAuditSegment(s fleet.AuditSegment) { put(t, AuditSegments, s) }

// PutAuditCheckpoint stores a signed checkpoint.
func (t *Tx) PutAuditCheckpoint(c fleet.AuditCheckpoint) { put(t, AuditCheckpoints, c) }

// DeleteAuditCheckpoints deletes the checkpoints up to seq, which a segment's checkpoint supersedes.
func (t *Tx) DeleteAuditCheckpoints(seq uint64) {
	for _, c := range t.AuditCheckpoints() {
		if c.Seq <= seq {
			del(t, AuditCheckpoints, indexID, c.Seq)
		}
	}
}

// AuditHead returns the end of the audit chain. The last entry is never deleted from the state.
func (v *View) AuditHead() AuditHead {
	raw, err := v.txn.Last(string(Audit), indexID)
	if err != nil {
		panic(fmt.Sprintf("state: audit head: %v", err))
	}
	e, ok := raw.(*fleet.AuditEntry)
	if !ok {
		return AuditHead{Hash: fleet.AuditGenesis}
	}
	return AuditHead{Seq: e.Seq, Hash: e.Hash}
}

// AuditEntry returns an audit entry that has not been dropped from the state.
func (v *View) AuditEntry(seq uint64) (fleet.AuditEntry, bool) {
	return get[fleet.AuditEntry](v, Audit, indexID, seq)
}

// AuditFirst returns the sequence number of the oldest entry in the state, or 0 if there is none. Older entries are in
// segment files.
func (v *View) AuditFirst() uint64 {
	for e := range rows[fleet.AuditEntry](v.txn.Get(string(Audit), indexID)) {
		return e.Seq
	}
	return 0
}

// AuditFrom yields the entries in the state in ascending order, starting at seq. A non-empty tenant selects that
// tenant's entries through an index.
func (v *View) AuditFrom(tenant fleet.TenantID, seq uint64) iter.Seq[fleet.AuditEntry] {
	if tenant == "" {
		return rows[fleet.AuditEntry](v.txn.LowerBound(string(Audit), indexID, seq))
	}
	return takeWhile(rows[fleet.AuditEntry](v.txn.LowerBound(string(Audit), indexTenantSeq, string(tenant), seq)),
		func(e fleet.AuditEntry) bool { return e.Tenant == tenant })
}

// AuditReverse is like AuditFrom but iterates in descending order.
func (v *View) AuditReverse(tenant fleet.TenantID, seq uint64) iter.Seq[fleet.AuditEntry] {
	if tenant == "" {
		return rows[fleet.AuditEntry](v.txn.ReverseLowerBound(string(Audit), indexID, seq))
	}
	// memdb appends the ID to the keys of a non-unique index, so an entry sorts after the bound for its sequence
	// number. Use the next number as the bound.
	bound := seq + min(1, math.MaxUint64-seq)
	return takeWhile(rows[fleet.AuditEntry](v.txn.ReverseLowerBound(string(Audit), indexTenantSeq, string(tenant), bound)),
		func(e fleet.AuditEntry) bool { return e.Tenant == tenant })
}

func takeWhile[T any](in iter.Seq[T], ok func(T) bool) iter.Seq[T] {
	return func(yield func(T) bool) {
		for v := range in {
			if !ok(v) || !yield(v) {
				return
			}
		}
	}
}

// AuditAfter lists up to limit entries in the state that follow seq. A non-empty tenant selects that tenant's entries.
func (v *View) AuditAfter(tenant fleet.TenantID, seq uint64, limit int) []fleet.AuditEntry {
	var out []fleet.AuditEntry
	if seq == math.MaxUint64 {
		return nil // seq+1 would overflow
	}
	for e := range v.AuditFrom(tenant, seq+1) {
		if len(out) == limit {
			break
		}
		out = append(out, e)
	}
	return out
}

// AuditSegments yields the segments in ascending order, starting with the segment that contains seq.
func (v *View) AuditSegments(seq uint64) iter.Seq[fleet.AuditSegment] {
	from := uint64(0)
	if s, ok := v.AuditSegmentAt(seq); ok {
		from = s.From
	}
	return rows[fleet.AuditSegment](v.txn.LowerBound(string(AuditSegments), indexID, from))
}

// AuditSegmentsReverse yields the segments in descending order, starting with the segment that contains seq.
func (v *View) AuditSegmentsReverse(seq uint64) iter.Seq[fleet.AuditSegment] {
	return rows[fleet.AuditSegment](v.txn.ReverseLowerBound(string(AuditSegments), indexID, seq))
}

// AuditSegmentAt returns the segment that contains seq, or else the last segment before seq.
func (v *View) AuditSegmentAt(seq uint64) (fleet.AuditSegment, bool) {
	for s := range v.AuditSegmentsReverse(seq) {
		return s, true
	}
	return fleet.AuditSegment{}, false
}

// AuditArchived returns the sequence number of the last archived entry.
func (v *View) AuditArchived() uint64 {
	s, _ := v.AuditSegmentAt(math.MaxUint64)
	return s.To
}

// AuditCheckpoints lists the checkpoints that were signed after the last segment.
func (v *View) AuditCheckpoints() []fleet.AuditCheckpoint {
	return list[fleet.AuditCheckpoint](v, AuditCheckpoints, indexID)
}

// JoinTokens lists the join tokens.
func (v *View) JoinTokens() []fleet.JoinTokenRecord {
	return list[fleet.JoinTokenRecord](v, JoinTokens, indexID)
}

// DeleteJoinToken removes a join token.
func (t *Tx) DeleteJoinToken(id fleet.TokenID) { del(t, JoinTokens, indexID, string(id)) }
