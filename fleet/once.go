package fleet

import (
	"encoding/json"
	"time"
)

// Limits of idempotency keys.
const (
	// IdempotencyKeyTTL is how long a key is remembered.
	IdempotencyKeyTTL = 24 * time.Hour
	// MaxIdempotencyKeyLength bounds a key, in bytes.
	MaxIdempotencyKeyLength = 128
	// MaxKeysPerCaller and MaxKeyBytesPerCaller bound what is remembered for one caller; the oldest go first.
	MaxKeysPerCaller     = 65_536
	MaxKeyBytesPerCaller = 32 << 20
)

// IdempotencyRecord is a change that takes effect once, however often it is asked for: what its idempotency key stands for, and what
// was answered.
type IdempotencyRecord struct {
	Caller string `json:"caller"`
	Key    string `json:"key"`
	// RequestDigest is the SHA-256 of the request, in hex; AnswerSum that of Answer.
	RequestDigest string `json:"request"`
	// Response is the object that the change answered, without the secrets that were shown with it; empty for none.
	Response       json.RawMessage `json:"response,omitempty"`
	ResponseDigest string          `json:"response_digest"`
	Expires        time.Time       `json:"expires"`
	// Index is the log entry that made the change. Seq counts the caller's keys, Bytes their answers up to this one.
	Index uint64 `json:"index"`
	Seq   uint64 `json:"seq"`
	Bytes uint64 `json:"bytes"`
}
