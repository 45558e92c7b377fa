package state

import (
	"math"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Indexes of idempotency records, by caller and sequence number and by log index.
const (
	indexCaller = "caller"
	indexLog    = "log"
)

// Idempotency returns the record of a caller's idempotency key.
func (v *View) Idempotency(caller, key string) (fleet.IdempotencyRecord, bool) {
	return get[fleet.IdempotencyRecord](v, IdempotencyKeys, indexID, caller, key)
}

// OldestIdempotency returns a caller's oldest idempotency record.
func (v *View) OldestIdempotency(caller string) (fleet.IdempotencyRecord, bool) {
	return firstOfCaller(caller,
		rows[fleet.IdempotencyRecord](v.txn.LowerBound(string(IdempotencyKeys), indexCaller, caller, uint64(0))))
}

// NewestIdempotency returns a caller's newest idempotency record.
func (v *View) NewestIdempotency(caller string) (fleet.IdempotencyRecord, bool) {
	return firstOfCaller(caller, rows[fleet.IdempotencyRecord](v.txn.ReverseLowerBound(string(IdempotencyKeys),
		indexCaller, caller, uint64(math.MaxUint64))))
}

func firstOfCaller(caller string, rows func(func(fleet.IdempotencyRecord) bool)) (first fleet.IdempotencyRecord, ok bool) {
	rows(func(o fleet.IdempotencyRecord) bool {
		if o.Caller == caller {
			first, ok = o, true
		}
		return false
	})
	return first, ok
}

// ExpiredIdempotency lists up to limit records that expire no later than at, oldest first. It stops at the first
// unexpired record.
func (v *View) ExpiredIdempotency(at time.Time, limit int) []fleet.IdempotencyRecord {
	var out []fleet.IdempotencyRecord
	for o := range rows[fleet.IdempotencyRecord](v.txn.Get(string(IdempotencyKeys), indexLog)) {
		if len(out) >= limit || o.Expires.After(at) {
			break
		}
		out = append(out, o)
	}
	return out
}

// PutIdempotency stores an idempotency record.
func (t *Tx) PutIdempotency(o fleet.IdempotencyRecord) { put(t, IdempotencyKeys, o) }

// DeleteIdempotency deletes an idempotency record.
func (t *Tx) DeleteIdempotency(o fleet.IdempotencyRecord) {
	del(t, IdempotencyKeys, indexID, o.Caller, o.Key)
}
