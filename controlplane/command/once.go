package command

import "time"

// IdempotencyKeysExpire deletes up to Limit idempotency keys that have expired by Before, oldest first. It is not
// audited.
type IdempotencyKeysExpire struct {
	Before time.Time `json:"before"`
	Limit  int       `json:"limit"`
}

// Type implements Body.
func (IdempotencyKeysExpire) Type() Type { return TypeIdempotencyKeysExpire }
