package rules

import (
	"regexp/syntax"
	"strings"
	"unicode/utf8"
)

// maxNeedles limits the literals that prefilter one expression.
const maxNeedles = 16

// needles returns lower-case literals, at least one of which occurs in every match of re after ASCII case folding.
// Searching for them is hundreds of times cheaper than running re. It returns nil if there are none.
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

// longestPiece returns the longest part of a literal that occurs verbatim in every match. With case folding, k and s
// also match non-ASCII letters (the Kelvin sign and the long s). The replacement character matches invalid UTF-8.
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
