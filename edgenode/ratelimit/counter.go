// Package ratelimit counts requests per key in a fixed amount of memory.
//
// A Counter decides locally and makes no network calls on the request path. To approximate a fleet-wide limit, nodes
// exchange the counts of their busiest keys every few seconds (see Busiest and Weigh). If that exchange fails, each
// node enforces the limit on its own count.
package ratelimit

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// A Counter is a set-associative table of 262,144 keys. Its 6.5 MiB are allocated on first use.
const (
	sets = 1 << 15
	ways = 8
)

// Counter rate-limits requests per key. When it is full, it evicts the keys that are farthest from their limit. It is
// safe for concurrent use.
type Counter struct{ sets atomic.Pointer[[sets]set] }

type set struct {
	mu    sync.Mutex
	slots [ways]slot
}

// slot is the state of one key in the generic cell rate algorithm (GCRA, ITU-T I.371).
type slot struct {
	key uint64
	// due is the theoretical arrival time of the next request, in Unix nanoseconds.
	due int64
	// requests counts requests since the last call to Busiest.
	requests uint32
	// weight is the number of fleet-wide requests that one local request represents. Values below 1 count as 1.
	weight float32
}

func (c *Counter) set(key uint64) *set {
	all := c.sets.Load()
	if all == nil {
		c.sets.CompareAndSwap(nil, new([sets]set))
		all = c.sets.Load()
	}
	return &all[key%sets]
}

// slot returns the slot of key, evicting the most idle key if necessary.
func (s *set) slot(key uint64) *slot {
	idle := &s.slots[0]
	for i := range s.slots {
		if s.slots[i].key == key {
			return &s.slots[i]
		}
		if s.slots[i].due < idle.due {
			idle = &s.slots[i]
		}
	}
	*idle = slot{key: key}
	return idle
}

// Take counts a request. If ok is true, the request may proceed after wait. Otherwise wait exceeds the limit's maximum
// delay, the request must be rejected, and wait is the time until a retry can succeed.
func (c *Counter) Take(key uint64, l fleet.RateLimit, now time.Time) (wait time.Duration, ok bool) {
	s := c.set(key)
	s.mu.Lock()
	defer s.mu.Unlock()
	k, at := s.slot(key), now.UnixNano()
	k.requests++
	due := max(k.due, at)
	wait = max(0, time.Duration(due-at)-time.Duration(l.EffectiveBurst()-1)*l.Interval())
	if wait > l.Delay() {
		return wait, false
	}
	// Charge at most one period, so requests that other nodes rejected cannot lock out a key for longer.
	k.due = due + int64(float64(l.Interval())*float64(min(max(1, k.weight), float32(max(1, l.Requests)))))
	return wait, true
}

// minReportedRequests is the minimum number of requests for a key to be returned by Busiest.
const minReportedRequests = 3

// Busiest returns the keys with the most requests since the last call. It resets all request counts, and the weights of
// keys that are no longer busy.
func (c *Counter) Busiest() []fleet.RateCount {
	all := c.sets.Load()
	if all == nil {
		return nil
	}
	var list []fleet.RateCount
	for i := range all {
		s := &all[i]
		s.mu.Lock()
		for j := range s.slots {
			k := &s.slots[j]
			if k.requests >= minReportedRequests {
				list = append(list, fleet.RateCount{Key: k.key, Count: k.requests})
			} else {
				k.weight = 1
			}
			k.requests = 0
		}
		s.mu.Unlock()
	}
	slices.SortFunc(list, func(a, b fleet.RateCount) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Key, b.Key))
	})
	return list[:min(len(list), fleet.MaxRateCounts)]
}

// Weigh sets the weights of the keys in own, as returned by Busiest, from the counts of the other nodes. Each local
// request then counts in proportion to the fleet-wide total. If others is empty, the weights are reset to 1.
func (c *Counter) Weigh(own, others []fleet.RateCount) {
	remote := make(map[uint64]uint32, len(others))
	for _, o := range others {
		remote[o.Key] = o.Count
	}
	for _, o := range own {
		s := c.set(o.Key)
		s.mu.Lock()
		for i := range s.slots {
			if s.slots[i].key == o.Key {
				s.slots[i].weight = 1 + float32(remote[o.Key])/float32(max(1, o.Count))
			}
		}
		s.mu.Unlock()
	}
}
