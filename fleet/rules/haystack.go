package rules

import (
	"bytes"
	"slices"
	"sync"

	"github.com/edgefleet/edgefleet/fleet/request"
)

// haystack holds the values that rules without a point inspect, and a lower-case copy for literal prefiltering. It is
// filled on first use.
type haystack struct {
	req    *request.Request
	filled bool
	values []request.Value
	// text holds the lower-case values, each followed by a zero byte. ends holds their end offsets.
	text []byte
	ends []int
}

var haystacks = sync.Pool{New: func() any { return new(haystack) }}

func newHaystack(r *request.Request) *haystack {
	h := haystacks.Get().(*haystack)
	h.req = r
	return h
}

func (h *haystack) fill() {
	if h.filled {
		return
	}
	h.filled = true
	for _, v := range h.req.All() {
		if isInspectedByDefault(v.Point) {
			h.values = append(h.values, v)
			h.text = appendLower(h.text, v.Value)
			h.ends = append(h.ends, len(h.text))
			h.text = append(h.text, 0)
		}
	}
}

// has reports whether any value contains one of needles. It returns true if needles is empty.
func (h *haystack) has(needles [][]byte) bool {
	h.fill()
	return len(needles) == 0 || slices.ContainsFunc(needles, func(n []byte) bool { return bytes.Contains(h.text, n) })
}

// valueHas is like has for the value with index i.
func (h *haystack) valueHas(i int, needles [][]byte) bool {
	start := 0
	if i > 0 {
		start = h.ends[i-1] + 1
	}
	return len(needles) == 0 || slices.ContainsFunc(needles, func(n []byte) bool { return bytes.Contains(h.text[start:h.ends[i]], n) })
}

// maxPooled is the maximum capacity of a pooled buffer.
const maxPooled = 1 << 20

// free clears the buffers and returns them to the pool.
func (h *haystack) free() {
	clear(h.text)
	clear(h.values)
	*h = haystack{values: h.values[:0], text: h.text[:0], ends: h.ends[:0]}
	if cap(h.text) <= maxPooled {
		haystacks.Put(h)
	}
}
