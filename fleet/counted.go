package fleet

// RateCount is the number of requests that a node counted for a rate limit key in the last few seconds.
type RateCount struct {
	// Key is a keyed hash of the counted value. It is opaque outside the node group.
	Key uint64 `json:"k"`
	// Count is the number of requests.
	Count uint32 `json:"n"`
}

// MaxRateCounts is the maximum number of keys that a node sends in one message.
const MaxRateCounts = 256

// CountSubject returns the NATS subject on which the node sends its busiest keys. The reply has the other nodes' counts
// for those keys. Both are JSON arrays of RateCount.
func (n NodeID) CountSubject() string { return "cnt." + string(n) }
