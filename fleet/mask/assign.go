package mask

import (
	"regexp"
	"slices"
	"strings"
)

// assignments returns the spans of the values that are assigned to sensitive names in text. It needs no valid syntax,
// so it also works on fragments and on formats that have no parser.
func (m *Masker) assignments(text string) []span {
	var spans []span
	tagEnd := 0 // a tag in an attribute value is found when that value is searched
	for i := 0; i < len(text); i++ {
		value, found := m.assignmentAt(text, i)
		if i >= tagEnd {
			if t, ok := tagAt(text, i); ok {
				tagEnd = t.end
				value, found = m.sensitiveElement(text, t)
			}
		}
		if found && value.end > value.start {
			spans = append(spans, value)
			i = value.end - 1
		}
	}
	return spans
}

var (
	assignOperator = regexp.MustCompile(`^(?::=|=>|={1,3}|:|;s:\d+:)\s*`)
	authScheme     = regexp.MustCompile(`^(?i:bearer|basic|digest|negotiate|token) +`)
	// graphQLVariable matches a reference such as $p or [$p], after optional comments.
	graphQLVariable = regexp.MustCompile(`^(?:#.{0,80}\s+){0,4}\[?\s*\$\w+`)
	nextQueryField  = regexp.MustCompile(`(?:&|&amp;|\\u0026)[\w.%\[\]\-]{1,64}=|</[\w:.-]+>|[\r\n]`)
	nextProseField  = regexp.MustCompile(`</[\w:.-]+>|[\r\n]`)
)

// assignmentAt returns the value that is assigned to a sensitive name by an operator at text[i].
func (m *Masker) assignmentAt(text string, i int) (span, bool) {
	c := text[i]
	blank := c == ' ' || c == '\t'
	if c != '=' && c != ':' && c != ';' && !blank || c == ';' && !strings.HasPrefix(text[i:], ";s:") {
		return span{}, false
	}
	if blank && (i == 0 || !isAlnum(text[i-1])) {
		return span{}, false
	}
	at, quoted := nameBefore(text, i)
	name, before := text[at.start:at.end], text[:at.start]
	if blank { // "--password x", "password is x", and tab-separated values
		start := i + 1
		if strings.HasPrefix(text[i:], " is ") {
			start = i + len(" is ")
		} else if c == ' ' && !strings.HasPrefix(name, "--") {
			return span{}, false
		}
		if !m.sensitive(name) {
			return span{}, false
		}
		return span{start, valueEnd(text, start, nextProseField)}, true
	}
	if name == "" || !m.sensitive(decode(name)) && !isSensitivePhrase(before, name) ||
		c == ':' && isPrefixOrType(before, text[i:]) {
		return span{}, false
	}
	start := i + len(assignOperator.FindString(text[i:]))
	rest := text[start:]
	switch {
	case c == ':' && isGraphQLArgument(before) && graphQLVariable.MatchString(rest):
		return span{start, start + len(graphQLVariable.FindString(rest))}, true
	case c == ':' && quoted && jsonLiteral.MatchString(rest):
		return span{start, start + len(jsonLiteral.FindStringSubmatch(rest)[1])}, true
	case c == ':':
		return span{start, blockEnd(text, at.start, valueEnd(text, start, nextProseField))}, true
	}
	return span{start, valueEnd(text, start, nextQueryField)}, true
}

// isSensitivePhrase reports whether name and the word at the end of before form a sensitive name, as in "API key".
func isSensitivePhrase(before, name string) bool {
	if !strings.HasSuffix(before, " ") {
		return false
	}
	first := lastWord(before)
	joined := first + fold(name)
	return namePairs[joined] || slices.ContainsFunc(nameParts, func(part string) bool {
		return len(part) > len(first) && strings.HasPrefix(joined, part)
	})
}

var jsonLiteral = regexp.MustCompile(`^(\*|[\w.+\-]+)\s*[,}\]]`)

// nameBefore returns the name that ends before text[i], and whether it is quoted.
func nameBefore(text string, i int) (name span, quoted bool) {
	const maxGap, maxName = 32, 128
	end := i
	for end > max(0, i-maxGap) && strings.IndexByte(" \t\r\n\"'\\]", text[end-1]) >= 0 {
		end--
	}
	start := end
	for start > max(0, end-maxName) && (isAlnum(text[start-1]) || text[start-1] > '~' ||
		strings.IndexByte("_.-[]%", text[start-1]) >= 0) {
		start--
	}
	quoted = strings.ContainsAny(text[end:i], `"'`)
	return span{start, end}, quoted
}

// isPrefixOrType reports whether the colon between before and after is something other than an assignment. Such a colon
// ends a hostname, an XML namespace prefix, or the name in a GraphQL variable definition. The colon is after[0].
func isPrefixOrType(before, after string) bool {
	if strings.HasSuffix(before, "$") {
		return isGraphQLArgument(before)
	}
	return len(after) > 1 && isAlnum(after[1]) && (strings.HasSuffix(before, "://") || strings.HasSuffix(before, "<") ||
		strings.HasSuffix(before, "</"))
}

// isGraphQLArgument reports whether before ends inside parentheses.
func isGraphQLArgument(before string) bool {
	const lookBack = 1 << 10
	before = before[max(0, len(before)-lookBack):]
	return strings.LastIndexByte(before, '(') > strings.LastIndexByte(before, ')')
}

// valueEnd returns the end of the value that starts at text[start]. An unquoted value can contain spaces, so it
// extends to the next match of terminator.
func valueEnd(text string, start int, terminator *regexp.Regexp) int {
	i := start + len(authScheme.FindString(text[start:]))
	switch {
	case i == len(text):
		return i
	case text[i] == '"' || text[i] == '\'':
		i = quoteEnd(text, i)
	case text[i] == '\\' && strings.HasPrefix(strings.TrimLeft(text[i:], `\`), `"`):
		i = escapedQuoteEnd(text, i)
	case text[i] == '{' || text[i] == '[':
		i = bracketEnd(text, i)
	default:
		return until(text, i, terminator)
	}
	if i < len(text) && strings.IndexByte(" \t\r\n,;&)]}/>", text[i]) < 0 { // the delimiter was part of the value
		return until(text, i, terminator)
	}
	return i
}

func until(text string, i int, terminator *regexp.Regexp) int {
	if at := terminator.FindStringIndex(text[i:]); at != nil {
		return i + at[0]
	}
	return len(text)
}

// quoteEnd returns the index after the string that opens at text[start], or len(text) if the string is unterminated.
func quoteEnd(text string, start int) int {
	for i := start + 1; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++
		case text[start]:
			return i + 1
		}
	}
	return len(text)
}

// escapedQuoteEnd is quoteEnd for a string inside a JSON string, whose quotes are escaped.
func escapedQuoteEnd(text string, start int) int {
	quote := text[start : start+strings.IndexByte(text[start:], '"')+1]
	for i := start + len(quote); i < len(text); i++ {
		if text[i-1] != '\\' && strings.HasPrefix(text[i:], quote) {
			return i + len(quote)
		}
	}
	return len(text)
}

// bracketEnd returns the index after the object or array that opens at text[start].
func bracketEnd(text string, start int) int {
	depth := 0
	for i := start; i < len(text); i++ {
		switch text[i] {
		case '"', '\'':
			i = quoteEnd(text, i) - 1
		case '{', '[':
			depth++
		case '}', ']':
			if depth--; depth == 0 {
				return i + 1
			}
		}
	}
	return len(text)
}

// blockEnd returns the end of a YAML value, including the following lines that are indented more than its key. key is
// the index of the key, and end is the end of the value's first line.
func blockEnd(text string, key, end int) int {
	if !strings.HasPrefix(text[end:], "\n") && !strings.HasPrefix(text[end:], "\r\n") {
		return end
	}
	indent := func(line string) int { return len(line) - len(strings.TrimLeft(line, " \t")) }
	depth := indent(text[strings.LastIndexByte(text[:key], '\n')+1:])
	next := end
	for line := range strings.Lines(text[end:]) {
		if strings.TrimSpace(line) != "" {
			if indent(line) <= depth {
				break
			}
			end = next + len(strings.TrimRight(line, "\r\n"))
		}
		next += len(line)
	}
	return end
}

// sensitiveElement returns the attributes and content of the XML element that t opens, if its name is sensitive or an
// attribute gives it a sensitive name. An element that is never closed extends to the end of text.
func (m *Masker) sensitiveElement(text string, t tag) (span, bool) {
	start, sensitive := t.end, m.sensitive(t.localName())
	for _, a := range t.attributes {
		if m.isSensitiveLabel(entry{a.name, text[a.value.start:a.value.end]}) {
			sensitive = true
		} else {
			start = min(start, a.whole.start)
		}
	}
	if !sensitive || t.closing {
		return span{}, false
	}
	if t.empty {
		return span{start, t.end - len("/>")}, true
	}
	return span{start, elementEnd(text, t)}, true
}

// elementEnd returns the index of the end tag that matches open.
func elementEnd(text string, open tag) int {
	depth := 1
	for i := open.end; i < len(text); i++ {
		if strings.HasPrefix(text[i:], cdataStart) {
			i = cdataEnd(text, i) - 1
			continue
		}
		t, ok := tagAt(text, i)
		switch {
		case !ok:
			continue
		case t.name != open.name || t.empty:
		case !t.closing:
			depth++
		case depth == 1:
			return i
		default:
			depth--
		}
		i = t.end - 1
	}
	return len(text)
}

// sensitiveFields returns the spans of the field values in text that are sensitive. Either the field has a sensitive
// name, or another field labels it with such a name (see labeled).
func (m *Masker) sensitiveFields(text string, fields []field) []span {
	entries := make([]entry, len(fields))
	var spans []span
	for i, f := range fields {
		entries[i] = entry{unescape(f.name), f.decoded(text)}
		if m.sensitive(entries[i].name) && !strings.HasPrefix(entries[i].value, "$") &&
			!strings.HasSuffix(text[:f.whole.start], "$") {
			spans = append(spans, f.value)
		}
	}
	for _, i := range m.labeled(entries) {
		spans = append(spans, fields[i].value)
	}
	return spans
}
