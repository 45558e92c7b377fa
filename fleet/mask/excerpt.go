package mask

import (
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// Limits of the excerpts of one event.
const (
	// MaxExcerpt is the maximum length of an excerpt in bytes.
	MaxExcerpt = 160
	// MaxExcerpts is the maximum number of excerpts.
	MaxExcerpts = 8

	// A value of at most shortValue bytes is shown whole. A longer value is cut to the match and its context.
	shortValue    = 96
	contextBefore = 24
	contextAfter  = 48
	// maxNesting limits the descent into fields of fields.
	maxNesting = 8
	// excerptBudget limits the bytes that are searched. A single value counts for at most a third of it.
	excerptBudget = 192 << 10
)

// Match describes the match of a rule.
type Match struct {
	// Values holds the value that matched, or all candidates if the engine cannot identify it. For a match in a name,
	// Value.Value is the name.
	Values []request.Value
	// Fragment is the matched text, if known. The rule may have transformed it, for example to lower case.
	Fragment string
	// Detect, if set, reports whether the rule matches a text. It replaces Fragment for rules that classify whole values.
	Detect func(string) bool
}

// Excerpts returns short, masked excerpts of the innermost values that matched, without duplicates. If a value matched
// but no part of it may be shown, the only excerpt is Hidden.
func (m *Masker) Excerpts(matches []Match) []string {
	var excerpts []string
	budget, hidden := excerptBudget, false
	for _, match := range matches {
		l := newLocator(match)
		for _, v := range match.Values {
			cost := min(len(v.Value), excerptBudget/3)
			if cost == 0 {
				continue
			}
			if hidden = true; cost > budget {
				continue
			}
			budget -= cost
			if len(match.Values) == 1 || l.matches(v.Value) {
				excerpts = addExcerpt(excerpts, m.excerpt(v, l))
			}
		}
	}
	// An excerpt in which every field is hidden is useful only if there are no other excerpts.
	if others := slices.DeleteFunc(slices.Clone(excerpts), isOutline); len(others) > 0 {
		return others
	}
	if len(excerpts) == 0 && hidden {
		return []string{Hidden}
	}
	return excerpts
}

// isOutline reports whether excerpt is an object or URL whose fields are all hidden.
func isOutline(excerpt string) bool {
	fields := splitFields(excerpt)
	return len(fields) > 0 && !strings.ContainsAny(excerpt, "<$") &&
		!slices.ContainsFunc(fields, func(f field) bool { return excerpt[f.value.start:f.value.end] != Hidden })
}

// addExcerpt appends s unless it is empty, hidden or contained in another excerpt. It removes the excerpts that s
// contains.
func addExcerpt(excerpts []string, s string) []string {
	if s == Hidden || s == "" || slices.ContainsFunc(excerpts, func(e string) bool { return strings.Contains(e, s) }) {
		return excerpts
	}
	excerpts = append(slices.DeleteFunc(excerpts, func(e string) bool { return strings.Contains(s, e) }), s)
	return excerpts[:min(len(excerpts), MaxExcerpts)]
}

func (m *Masker) excerpt(v request.Value, l locator) string {
	if m.hidesAll() {
		return Hidden
	}
	v = m.beforePercent(m.innermost(v, l))
	whole := isRoot(v.Point, "uri") || isRoot(v.Point, "path")
	if whole || isSegment(v.Point) {
		path := m.rawPath()
		if document := path[documentStart(path):]; document != "" && l.matches(document) && !m.hidesRoot("path") &&
			!m.hidesRoot("uri") {
			return m.excerptText(decode(replaceRanges(document, m.occurrences(document))), l, maxNesting)
		}
		if isRoot(v.Point, "path") || whole && l.matches(path) {
			return m.window(decode(m.Path(path)), l)
		}
	}
	if m.withholds(v.Point) {
		return Hidden
	}
	return m.excerptText(v.Value, l, maxNesting)
}

// beforePercent returns the value from which v was percent-decoded, if that value has fields. Otherwise, it returns v.
// After a whole URL or document is decoded, the delimiters inside its values look the same as those between them.
func (m *Masker) beforePercent(v request.Value) request.Value {
	if v.Point[len(v.Point)-1][0] != "percent" {
		return v
	}
	for _, outer := range m.request.All() {
		if len(outer.Point) < len(v.Point) && within(v.Point, outer.Point) &&
			!slices.ContainsFunc(v.Point[len(outer.Point):], func(e []string) bool { return e[0] != "percent" }) &&
			len(ownFields(outer.Value)) > 0 {
			return outer
		}
	}
	return v
}

// innermost descends from v to the deepest parsed value that matches and may be shown.
func (m *Masker) innermost(v request.Value, l locator) request.Value {
	parent := v.Point
	if isRoot(parent, "uri") {
		parent = fleet.Point{{"get"}}
	}
	const maxHidden = 32 // limits the calls of withholds
	hidden := 0
	for _, inner := range m.request.All() {
		if !within(inner.Point, parent) || len(inner.Point) == len(v.Point) && inner.Point[0][0] == v.Point[0][0] {
			continue
		}
		if inner.Point[len(inner.Point)-1][0] == "pollution" || !l.matches(inner.Value) {
			continue
		}
		if !m.withholds(inner.Point) {
			v, parent = inner, inner.Point
		} else if hidden++; hidden == maxHidden {
			break
		}
	}
	return v
}

// excerptText descends into the field of text that matches. If the match is not inside one field, it returns the
// syntax around the match, without the value of any field.
func (m *Masker) excerptText(text string, l locator, depth int) string {
	if depth == 0 || m.unsearchable(text) || strings.HasPrefix(text, gzipMagic) {
		return Hidden
	}
	if !l.matches(text) && syntaxWeight(text) == 0 {
		return Hidden // nothing indicates that this is the value that matched
	}
	text, _ = unwrap(text)
	text = replaceRanges(text, m.secretsIn(text))
	fields := splitFields(text)
	if len(fields) == 0 {
		return m.window(text, l)
	}
	for _, f := range fields {
		if value := f.decoded(text); l.matches(value) {
			return m.excerptText(value, l, depth-1)
		}
	}
	at, found := l.find(text)
	if !found {
		// A rule that classifies whole values may still match the syntax alone.
		text = withoutFields(text)
		if !l.matches(text) {
			return Hidden
		}
		return m.window(text, l)
	}
	bounds := span{0, len(text)}
	var values []span
	for _, f := range fields {
		switch {
		case f.whole.end <= at.start:
			bounds.start = f.whole.end
		case f.whole.start >= at.end:
			bounds.end = min(bounds.end, f.whole.start)
		default:
			values = append(values, span{f.value.start - bounds.start, f.value.end - bounds.start})
		}
	}
	return m.window(unlessConcealing(replaceRanges(text[bounds.start:bounds.end], values)), l)
}

func isRoot(p fleet.Point, name string) bool { return len(p) == 1 && len(p[0]) == 1 && p[0][0] == name }

// isSegment reports whether p is at or below a segment of the path.
func isSegment(p fleet.Point) bool {
	return p[0][0] == "action_name" || p[0][0] == "action_ext" || p[0][0] == "path" && len(p[0]) == 2
}

// isBody reports whether p is the whole request body, as sent or decompressed.
func isBody(p fleet.Point) bool {
	return p[0][0] == "post" && (len(p) == 1 || len(p) == 2 && len(p[1]) == 1)
}

// locator finds a Match in the texts that are derived from its value.
type locator struct {
	exact, loose string
	detect       func(string) bool
}

// minLoose is the minimum length of a fragment for a loose search. Shorter ones match by chance.
const minLoose = 3

func newLocator(match Match) locator {
	if match.Detect != nil {
		return locator{detect: match.Detect}
	}
	l := locator{exact: fold(match.Fragment)}
	if loose, _ := normalize(match.Fragment); len(loose) >= minLoose {
		l.loose = loose
	}
	return l
}

func (l locator) matches(text string) bool {
	test := l.detect
	if test == nil {
		test = func(s string) bool { _, found := l.find(s); return found }
	}
	if test(text) {
		return true
	}
	plain := unescape(text)
	return plain != text && test(plain)
}

// find returns the position of the fragment in text.
func (l locator) find(text string) (span, bool) {
	if i := strings.Index(fold(text), l.exact); i >= 0 && l.exact != "" {
		return span{i, i + len(l.exact)}, true
	}
	if l.loose == "" {
		return span{}, false
	}
	loose, offsets := normalize(text)
	i := strings.Index(loose, l.loose)
	if i < 0 {
		return span{}, false
	}
	return span{offsets[i], offsets[i+len(l.loose)-1] + 1}, true
}

// normalize applies common rule transformations: it decodes percent-encoding, folds case, and removes whitespace and
// shell quoting. offsets holds the index in s of each byte of the result.
func normalize(s string) (normal string, offsets []int) {
	out, offsets := make([]byte, 0, len(s)), make([]int, 0, len(s))
	for i := 0; i < len(s); i++ {
		c, start := s[i], i
		if c == '%' && i+2 < len(s) && isHex(s[i+1:i+3]) {
			c = decode(s[i : i+3])[0]
			i += 2
		}
		if c <= ' ' || strings.IndexByte(`+\"'^,;`, c) >= 0 {
			continue
		}
		if isUpper(c) {
			c += 'a' - 'A'
		}
		out, offsets = append(out, c), append(offsets, start)
	}
	return string(out), offsets
}

// window masks text and cuts it to the match and its context. A truncated secret would not be recognized, so window
// masks a wide margin around the match before the final cut.
func (m *Masker) window(text string, l locator) string {
	const margin = 2 << 10
	if len(text) > 2*margin {
		at := l.position(text)
		text = text[max(0, at.start-margin):min(len(text), at.end+margin)]
	}
	if text = m.String(text); len(text) > shortValue {
		at := l.position(text)
		start := max(0, at.start-contextBefore)
		text = text[start:min(len(text), at.end+contextAfter, start+MaxExcerpt)]
	}
	return strings.ToValidUTF8(text, "")
}

// position returns the position of the match in text. It estimates the position if the match is unknown or too long.
func (l locator) position(text string) span {
	at, found := l.find(text)
	if !found {
		return densest(text)
	}
	if at.end-at.start <= MaxExcerpt {
		return at
	}
	dense := densest(text[at.start:at.end])
	return span{at.start + dense.start, at.start + dense.end}
}

// isSyntax reports whether c is common in attacks and rare in prose.
func isSyntax(c byte) bool { return strings.IndexByte("<>()[]{}'\"`;|&$=\\/%#@-\x00\r", c) >= 0 }

func syntaxWeight(text string) int {
	n := 0
	for i := range len(text) {
		if isSyntax(text[i]) {
			n++
		}
	}
	return n
}

// densest estimates the position of an attack as the earliest part of text with the most syntax characters.
func densest(text string) span {
	const width = 64
	var (
		best     span
		maxCount int
		current  []int
	)
	for i := range len(text) {
		if !isSyntax(text[i]) {
			continue
		}
		for current = append(current, i); i-current[0] >= width; {
			current = current[1:]
		}
		if len(current) > maxCount {
			best, maxCount = span{current[0], i + 1}, len(current)
		}
	}
	return best
}
