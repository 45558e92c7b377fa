package iplist

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
	"sort"
)

// ranges maps IPv4 addresses to values. A lookup reads one index entry and a few adjacent spans, which causes fewer
// cache misses than a trie.
type ranges struct {
	// all holds contiguous spans in order. Value 0 means no entry.
	all []span
	// index holds the first span for each value of the upper address bits.
	index []uint32
	shift int
}

type span struct{ start, value uint32 }

// setFrom assigns value to all addresses from start until the next span. Calls must be in ascending order.
func (r *ranges) setFrom(start, value uint32) {
	switch n := len(r.all); {
	case n > 0 && r.all[n-1].start == start:
		r.all[n-1].value = value
	case n > 0 && r.all[n-1].value != value, n == 0 && value != 0:
		r.all = append(r.all, span{start, value})
	}
}

// buildIndex builds the index with about ten spans per entry.
func (r *ranges) buildIndex() {
	width := bits.Len(uint(len(r.all) >> 4))
	r.shift = 32 - width
	r.index = make([]uint32, 1<<width+1)
	for i, next := 0, 0; i < len(r.index); i++ {
		for next < len(r.all) && int(r.all[next].start>>r.shift) < i {
			next++
		}
		r.index[i] = uint32(next)
	}
}

func (r *ranges) find(a netip.Addr) uint32 {
	b := a.As4()
	n := binary.BigEndian.Uint32(b[:])
	first, end := r.index[n>>r.shift], r.index[n>>r.shift+1]
	i := int(first) + sort.Search(int(end-first), func(i int) bool { return r.all[int(first)+i].start > n })
	if i == 0 {
		return 0
	}
	return r.all[i-1].value
}

// nextAddr returns the first IPv4 address after p, or false if p includes the last address.
func nextAddr(p netip.Prefix) (uint32, bool) {
	b := p.Addr().As4()
	next := uint64(binary.BigEndian.Uint32(b[:])) + 1<<(32-p.Bits())
	return uint32(next), next < 1<<32
}
