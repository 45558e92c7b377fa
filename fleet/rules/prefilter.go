package rules

import (
	"bytes"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"github.com/edgefleet/edgefleet/fleet/request"
)

// maxNeedles limits the literals that prefilter one expression.
const maxNeedles = 16

// needles returns lower-case literals, at least one of which occurs in every match of re after ASCII case folding.
// Searching for them is hundreds of times cheaper than running re. It returns nil if re has no such literals.
func needles(re *syntax.Regexp) [][]byte {
	var out [][]byte
	for _, n := range requiredLiterals(re) {
		out = append(out, []byte(n))
	}
	return out
}

func requiredLiterals(re *syntax.Regexp) []string {
	switch re.Op { //nolint:exhaustive // other operators require no literal
	case syntax.OpLiteral:
		if l := longestPiece(string(re.Rune), re.Flags&syntax.FoldCase != 0); l != "" {
			return []string{l}
		}
	case syntax.OpCapture, syntax.OpPlus:
		return requiredLiterals(re.Sub[0])
	case syntax.OpRepeat:
		if re.Min > 0 {
			return requiredLiterals(re.Sub[0])
		}
	case syntax.OpConcat:
		var best []string
		for _, sub := range re.Sub {
			if r := requiredLiterals(sub); shortest(r) > shortest(best) {
				best = r
			}
		}
		return best
	case syntax.OpAlternate:
		var all []string
		for _, sub := range re.Sub {
			r := requiredLiterals(sub)
			if len(r) == 0 || len(all)+len(r) > maxNeedles {
				return nil
			}
			all = append(all, r...)
		}
		return all
	}
	return nil
}

// longestPiece returns, in lower case, the longest part of a literal that a byte search can find in every match. It
// splits the literal at the replacement character, which also matches invalid UTF-8. With case folding, it also splits
// at non-ASCII letters, and at k and s, which match the Kelvin sign and the long s.
func longestPiece(literal string, fold bool) string {
	best := ""
	for piece := range strings.FieldsFuncSeq(literal, func(r rune) bool {
		return r == utf8.RuneError || fold && (r >= utf8.RuneSelf || strings.ContainsRune("kKsS", r))
	}) {
		if len(piece) > len(best) {
			best = piece
		}
	}
	return string(appendLower(nil, best))
}

// shortest returns the length of the shortest string in list, or 0 if list is empty.
func shortest(list []string) int {
	n := 0
	for i, s := range list {
		if i == 0 || len(s) < n {
			n = len(s)
		}
	}
	return n
}

// minMatchLength returns a lower bound on the length of a match of re in bytes.
func minMatchLength(re *syntax.Regexp) int {
	const ceiling = 1 << 20
	n := 0
	switch re.Op { //nolint:exhaustive // other operators can match the empty string
	case syntax.OpLiteral:
		return len(re.Rune) // a rune has at least one byte
	case syntax.OpCharClass, syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return 1
	case syntax.OpCapture, syntax.OpPlus:
		return minMatchLength(re.Sub[0])
	case syntax.OpRepeat:
		return min(minMatchLength(re.Sub[0])*re.Min, ceiling)
	case syntax.OpConcat:
		for _, sub := range re.Sub {
			n = min(n+minMatchLength(sub), ceiling)
		}
	case syntax.OpAlternate:
		n = ceiling
		for _, sub := range re.Sub {
			n = min(n, minMatchLength(sub))
		}
	}
	return n
}

// appendLower appends s with its ASCII letters in lower case.
func appendLower(b []byte, s string) []byte {
	for i := range len(s) {
		c := s[i]
		if c >= 'A' && c <= 'Z' {
			c += 'a' - 'A'
		}
		b = append(b, c)
	}
	return b
}

// runFilter is a prefilter for a regular expression. Every match is a run of at least minLength consecutive bytes from
// alphabet.
type runFilter struct {
	minLength int
	alphabet  [4]uint64
}

// newFinder returns a function that finds the first match of re. The function first applies a runFilter, which costs
// about a tenth as much as running re.
func newFinder(re *regexp.Regexp, parsed *syntax.Regexp) func(string) []int {
	r := runFilter{minLength: minMatchLength(parsed)}
	r.addRegexp(parsed)
	return func(s string) []int {
		if !r.matches(s) {
			return nil
		}
		return re.FindStringIndex(s)
	}
}

// matches reports whether s contains a sufficiently long run.
func (r *runFilter) matches(s string) bool {
	n := 0
	for i := 0; i < len(s) && n < r.minLength; i++ {
		n++
		if c := s[i]; r.alphabet[c>>6]&(1<<(c&63)) == 0 {
			n = 0
		}
	}
	return n >= r.minLength
}

// addRegexp adds the bytes that can occur in a match of re.
func (r *runFilter) addRegexp(re *syntax.Regexp) {
	switch re.Op { //nolint:exhaustive // other operators add only the bytes of their subexpressions
	case syntax.OpLiteral:
		for _, c := range re.Rune {
			r.addRange(c, c)
			if re.Flags&syntax.FoldCase == 0 {
				continue
			}
			for f := unicode.SimpleFold(c); f != c; f = unicode.SimpleFold(f) {
				r.addRange(f, f)
			}
		}
	case syntax.OpCharClass:
		for i := 0; i+1 < len(re.Rune); i += 2 {
			r.addRange(re.Rune[i], re.Rune[i+1])
		}
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		r.addRange(0, unicode.MaxRune)
	}
	for _, sub := range re.Sub {
		r.addRegexp(sub)
	}
}

// addRange adds the bytes of the runes from first to last. Any non-ASCII rune adds all non-ASCII bytes, because invalid
// UTF-8 can match too.
func (r *runFilter) addRange(first, last rune) {
	for c := first; c <= last && c < utf8.RuneSelf; c++ {
		r.alphabet[c>>6] |= 1 << (c & 63)
	}
	if last >= utf8.RuneSelf {
		r.alphabet[2], r.alphabet[3] = ^uint64(0), ^uint64(0)
	}
}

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
	return len(needles) == 0 ||
		slices.ContainsFunc(needles, func(n []byte) bool { return bytes.Contains(h.text[start:h.ends[i]], n) })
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
