package fleet

import (
	"encoding/json"
	"time"
)

// Idempotency key limits.
const (
	// IdempotencyKeyTTL is how long a key is retained.
	IdempotencyKeyTTL = 24 * time.Hour
	// MaxIdempotencyKeyLength is the maximum length of a key in bytes.
	MaxIdempotencyKeyLength = 128
	// MaxKeysPerCaller and MaxKeyBytesPerCaller limit the records retained per caller. The oldest are evicted first.
	MaxKeysPerCaller     = 65_536
	MaxKeyBytesPerCaller = 32 << 20
)

// IdempotencyRecord stores the result of a mutation under its idempotency key, so that a retry returns the same
// response without repeating the mutation.
type IdempotencyRecord struct {
	// Caller is the caller that the key is scoped to.
	Caller string `json:"caller"`
	// Key is the idempotency key.
	Key string `json:"key"`
	// RequestDigest is the hex-encoded SHA-256 of the request.
	RequestDigest string `json:"request_digest"`
	// Response is the returned object without any secrets. It is empty if there was no response body.
	Response json.RawMessage `json:"response,omitempty"`
	// ResponseDigest is the hex-encoded SHA-256 of the response.
	ResponseDigest string `json:"response_digest"`
	// Expires is when the record is deleted.
	Expires time.Time `json:"expires"`
	// Index is the Raft index of the mutation.
	Index uint64 `json:"index"`
	// Seq is the sequence number of the record among the caller's records.
	Seq uint64 `json:"seq"`
	// Bytes is the cumulative size of the caller's responses up to this record.
	Bytes uint64 `json:"bytes"`
}
