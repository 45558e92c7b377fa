// Package mask decides which parts of a request may leave a node. It never changes the request itself.
//
// A [Set] holds the default pack and a tenant's rules of kind sensitive_data. [Set.Apply] returns a [Masker] for one
// request. Two independent mechanisms protect the request:
//
//   - Minimization. [Masker.Excerpts] returns a short excerpt of the innermost value that matched a rule. It omits the
//     other fields of the URL, document or body that contains the value, whatever their names.
//   - Masking. A value is sensitive because of its name, its shape, its position in a path, or a tenant's rule. It is
//     replaced by [Hidden] at its own point and wherever else it occurs, in any nesting of percent, HTML, JSON, base64
//     and gzip encoding.
//
// The package fails closed. Content that was not parsed is hidden entirely. A nil Set stands for masks that could not be
// loaded, and hides everything.
//
// A value shorter than four bytes is hidden only where it is a whole value or path segment, because it would match
// everywhere by chance. See docs/masking.md for the rules from a user's point of view.
package mask

import "strings"

// Hidden replaces a masked value or substring.
const Hidden = "*"

// Set is the default pack plus a tenant's rules. It is immutable and safe for concurrent use. A nil Set masks everything.
type Set struct{ rules []rule }

// Default returns a Set with only the default pack.
func Default() *Set { return &Set{} }

// fold lower-cases ASCII only, so that the result has the length of s.
func fold(s string) string {
	if !strings.ContainsFunc(s, func(r rune) bool { return r >= 'A' && r <= 'Z' }) {
		return s
	}
	b := []byte(s)
	for i, c := range b {
		if isUpper(c) {
			b[i] = c + 'a' - 'A'
		}
	}
	return string(b)
}
