package fleet

// RateCount is how often a node counted one key for its rate limits within a few seconds. The key tells nothing of what was
// counted to anybody but the nodes of the group.
type RateCount struct {
	Key   uint64 `json:"k"`
	Count uint32 `json:"n"`
}

// MaxRateCounts bounds the keys that one node tells of.
const MaxRateCounts = 256

// CountSubject is a request with a node's busiest keys; the answer has what the other nodes counted of them. Both are JSON lists
// of Counted.
func (n NodeID) CountSubject() string { return "cnt." + string(n) }
