package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// applyIdempotent applies a command unless its idempotency key has already been applied, in which case it returns a
// command.Replay and changes nothing. The key is stored in the same transaction as the command. The key of a rejected
// command is not stored, so the command can be retried.
func (p *processor) applyIdempotent(b command.Body) (any, error) {
	o := p.header.Idempotency
	if o == nil {
		return p.applyAuthorized(b)
	}
	if err := checkIdempotencyKey(o); err != nil {
		return nil, err
	}
	if err := p.checkCaller(); err != nil {
		return nil, err
	}
	if before, ok := p.tx.Idempotency(o.Caller, o.Key); ok && p.header.Time.Before(before.Expires) {
		if before.RequestDigest != o.Request {
			return nil, fleet.NewError(fleet.ErrKeyReused, "Idempotency-Key",
				"idempotency key %q was used for a different request: repeat the original request, or use a new key", o.Key)
		}
		return command.Replay{Response: before.Response}, nil
	}
	obj, err := p.applyAuthorized(b)
	if err != nil {
		return nil, err
	}
	return obj, p.storeIdempotencyKey(o, obj)
}

func checkIdempotencyKey(o *command.IdempotencyKey) error {
	if len(o.Key) == 0 || len(o.Key) > fleet.MaxIdempotencyKeyLength || o.Caller == "" {
		return fleet.Invalid("Idempotency-Key", "idempotency key has %d bytes; it must have 1 to %d", len(o.Key),
			fleet.MaxIdempotencyKeyLength)
	}
	return nil
}

// storeIdempotencyKey stores a key with its response and evicts the caller's oldest keys to stay within the limits. Seq
// and Bytes are running totals per caller, so the usage is the difference between the newest and the oldest record.
func (p *processor) storeIdempotencyKey(o *command.IdempotencyKey, obj any) error {
	response, err := marshalOrNil(obj)
	if err != nil {
		return fmt.Errorf("store idempotency key: %w", err)
	}
	sum := sha256.Sum256(response)
	row := fleet.IdempotencyRecord{
		Caller: o.Caller, Key: o.Key, RequestDigest: o.Request, Response: response,
		ResponseDigest: hex.EncodeToString(sum[:]),
		Expires:        o.Expires, Index: p.index, Seq: 1, Bytes: uint64(len(response)),
	}
	if newest, ok := p.tx.NewestIdempotency(o.Caller); ok {
		row.Seq, row.Bytes = newest.Seq+1, newest.Bytes+row.Bytes
	}
	p.tx.PutIdempotency(row)
	for {
		oldest, _ := p.tx.OldestIdempotency(o.Caller)
		keys, bytes := row.Seq-oldest.Seq+1, row.Bytes-oldest.Bytes+uint64(len(oldest.Response))
		if oldest.Seq == row.Seq || keys <= fleet.MaxKeysPerCaller && bytes <= fleet.MaxKeyBytesPerCaller {
			return nil
		}
		p.tx.DeleteIdempotency(oldest)
	}
}

func (p *processor) idempotencyKeysExpire(b *command.IdempotencyKeysExpire) {
	for _, o := range p.tx.ExpiredIdempotency(b.Before, b.Limit) {
		p.tx.DeleteIdempotency(o)
	}
}
