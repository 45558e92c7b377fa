package rules

import (
	"regexp"
	"regexp/syntax"
	"unicode"
	"unicode/utf8"
)

// runFilter is a prefilter for a regular expression. Every match is a run of at least minLength consecutive bytes from
// alphabet.
type runFilter struct {
	minLength int
	alphabet  [4]uint64
}

// newFinder returns a function that finds the first match of re. It applies a runFilter first, at about a tenth of the
// cost.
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
