// Package ratelimit counts requests by key within a fixed amount of memory.
//
// A Counter answers at once from its own memory: nobody is asked on the path of a request. Nodes come near to one count for
// the fleet by telling each other, every few seconds, how often their busiest keys were asked for: see Busiest and Weigh.
// Without answers each node goes by its own count.
package ratelimit

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Memory of a Counter: 262,144 keys in 6.5 MiB, taken when the first one comes.
const (
	sets = 1 << 15
	ways = 8
)

// Counter counts by keys. Of more keys than it has room for, it forgets those that are farthest from their limit. It is safe
// for concurrent use.
type Counter struct{ sets atomic.Pointer[[sets]set] }

type set struct {
	mu    sync.Mutex
	slots [ways]slot
}

// slot is one key: the generic cell rate algorithm (ITU-T I.371) needs one time for it.
type slot struct {
	key uint64
	// due is when the next request would come if they came at the limit, in Unix nanoseconds.
	due int64
	// asked counts requests since Busiest looked.
	asked uint32
	// weight is what one request here stands for in the whole fleet, if it is over 1.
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

// slot finds the key, or makes room for it.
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

// Take counts one request. It may go on after wait; if it would have to wait longer than the limit allows, it may not, and wait
// is when another try makes sense.
func (c *Counter) Take(key uint64, l fleet.RateLimit, now time.Time) (wait time.Duration, ok bool) {
	s := c.set(key)
	s.mu.Lock()
	defer s.mu.Unlock()
	k, at := s.slot(key), now.UnixNano()
	k.asked++
	due := max(k.due, at)
	wait = max(0, time.Duration(due-at)-time.Duration(l.EffectiveBurst()-1)*l.Interval())
	if wait > l.Delay() {
		return wait, false
	}
	// At most one period: what other nodes refused must not lock a key out for longer.
	k.due = due + int64(float64(l.Interval())*float64(min(max(1, k.weight), float32(max(1, l.Requests)))))
	return wait, true
}

// fewest requests make a key worth telling.
const fewest = 3

// Busiest returns the keys that were asked for most since the last call. What the others said of them is forgotten.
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
			if k.asked >= fewest {
				list = append(list, fleet.RateCount{Key: k.key, Count: k.asked})
			} else {
				k.weight = 1
			}
			k.asked = 0
		}
		s.mu.Unlock()
	}
	slices.SortFunc(list, func(a, b fleet.RateCount) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Key, b.Key))
	})
	return list[:min(len(list), fleet.MaxRateCounts)]
}

// Weigh takes what the other nodes said of the keys that Busiest returned: from now on, one request here stands for its share
// of all. Without an answer, own is enough: each counts for itself again.
func (c *Counter) Weigh(own, others []fleet.RateCount) {
	more := make(map[uint64]uint32, len(others))
	for _, o := range others {
		more[o.Key] = o.Count
	}
	for _, o := range own {
		s := c.set(o.Key)
		s.mu.Lock()
		for i := range s.slots {
			if s.slots[i].key == o.Key {
				s.slots[i].weight = 1 + float32(more[o.Key])/float32(max(1, o.Count))
			}
		}
		s.mu.Unlock()
	}
}
