package mask

import (
	"cmp"
	"html"
	"regexp"
	"slices"
	"strings"
)

// field is a value inside a text that has structure, such as a URL or an XML document in a parameter.
//
// Package request parses only well-formed content in expected places, because rules inspect every value that it finds.
// Masking has the opposite need: it must find the neighbors of a match in any text, even if that misreads some texts.
type field struct {
	name string
	// whole includes the name and delimiters. value is the part of it that holds data.
	whole, value span
	unescape     func(string) string
}

func (f field) decoded(text string) string { return f.unescape(text[f.value.start:f.value.end]) }

// splitFields returns the outermost non-empty fields of text, in order.
func splitFields(text string) []field {
	objects, lines := objectFields(text), lineFields(text)
	if len(objects) > 0 { // the members of an object look like lines
		lines = slices.DeleteFunc(lines, func(f field) bool { return f.value.start >= objects[0].whole.start })
	}
	all := slices.Concat(partFields(text), markupFields(text), objects, pairFields(text), lines)
	slices.SortStableFunc(all, func(a, b field) int { return cmp.Compare(a.whole.start, b.whole.start) })
	var fields []field
	end := 0
	for _, f := range all {
		if f.whole.start >= end && strings.TrimSpace(text[f.value.start:f.value.end]) != "" {
			fields, end = append(fields, f), f.whole.end
		}
	}
	return fields
}

// tag is an XML or HTML tag.
type tag struct {
	span
	name           string
	closing, empty bool
	// attributes are those with quoted values.
	attributes []field
}

func (t tag) localName() string { return t.name[strings.LastIndexByte(t.name, ':')+1:] }

// tagAt reads the tag that starts at text[start], if there is one. A tag with attributes does not have to be complete.
func tagAt(text string, start int) (tag, bool) {
	if text[start] != '<' {
		return tag{}, false
	}
	t := tag{closing: strings.HasPrefix(text[start:], "</")}
	i := start + 1
	if t.closing {
		i++
	}
	first := i
	for i < len(text) && (isAlnum(text[i]) || text[i] > '~' || strings.IndexByte("_:.-", text[i]) >= 0) {
		i++
	}
	if t.name = text[first:i]; t.name == "" || isDigit(t.name[0]) {
		return tag{}, false
	}
	for ; i < len(text) && text[i] != '<'; i++ {
		switch text[i] {
		case '>':
			t.span, t.empty = span{start, i + 1}, text[i-1] == '/'
			return t, true
		case '=':
			value := len(text) - len(strings.TrimLeft(text[i+1:], " \t\r\n"))
			if value == len(text) || text[value] != '"' && text[value] != '\'' {
				continue
			}
			name, _ := nameBefore(text, i)
			content, _, _ := strings.Cut(text[value+1:], text[value:value+1])
			i = value + 1 + len(content)
			whole := span{name.start, min(i+1, len(text))}
			t.attributes = append(t.attributes,
				field{text[name.start:name.end], whole, span{value + 1, i}, html.UnescapeString})
		}
	}
	t.span = span{start, min(i, len(text))}
	return t, len(t.attributes) > 0
}

const cdataStart, cdataStop = "<![CDATA[", "]]>"

func cdataEnd(text string, start int) int {
	if i := strings.Index(text[start:], cdataStop); i >= 0 {
		return start + i + len(cdataStop)
	}
	return len(text)
}

func unescapeXML(s string) string {
	if inner, ok := strings.CutPrefix(strings.TrimSpace(s), cdataStart); ok {
		return strings.TrimSuffix(inner, cdataStop)
	}
	return html.UnescapeString(s)
}

// markupFields returns the attribute values and the text between tags. Scripts, event handlers and src attributes are
// not fields: they are the attack that an analyst needs to see.
func markupFields(text string) []field {
	var (
		fields   []field
		previous tag
		tags     int
	)
	content := func(end int, next tag) {
		f := field{whole: span{previous.end, end}, value: span{previous.end, end}, unescape: unescapeXML}
		if !previous.closing && !previous.empty {
			if f.name = previous.localName(); strings.EqualFold(f.name, "script") {
				return
			}
			if len(previous.attributes) == 0 {
				f.whole.start = previous.start
			}
			if next.closing {
				f.whole.end = next.end
			}
		}
		fields = append(fields, f)
	}
	for i := 0; i < len(text); i++ {
		if strings.HasPrefix(text[i:], cdataStart) {
			i = cdataEnd(text, i) - 1
			continue
		}
		t, ok := tagAt(text, i)
		if !ok {
			continue
		}
		if tags++; tags > 1 {
			content(t.start, t)
		}
		for _, a := range t.attributes {
			if name := fold(a.name); name != "src" && !eventHandler.MatchString(name) {
				fields = append(fields, a)
			}
		}
		previous, i = t, t.end-1
	}
	if tags > 1 {
		content(len(text), tag{})
	}
	return fields
}

var eventHandler = regexp.MustCompile(
	`^on(?:error|load|click|focus|blur|toggle|mouse|key|pointer|animation|begin|start|change|input|submit)`)

// objectStart matches the start of a JSON, JavaScript, Python or GraphQL object, a member of a cut-off
// object, or the start of an array of strings.
var objectStart = regexp.MustCompile(
	`[{(]\s*(?:"[^"]{0,128}"|'[^']{0,128}'|\w{1,64})\s*(?::|=>)\s*["'\d\[{*$tfn-]|"[\w\-]{1,64}"\s*:\s*["\d\[{]|^\s*\[[\s\[\d,]*["']`)

// objectFields returns the strings and numbers from the first object to the end of text.
func objectFields(text string) []field {
	if !strings.ContainsAny(text, `"'`) {
		return nil
	}
	at := objectStart.FindStringIndex(text)
	if at == nil {
		return nil
	}
	var fields []field
	name, key := "", -1
	for i := at[0]; i < len(text); i++ {
		var value span
		end := i
		switch c := text[i]; {
		case c == '"' || c == '\'':
			end = quoteEnd(text, i)
			if value = (span{i + 1, end}); end > i+1 && text[end-1] == c {
				value.end--
			}
		case isAlnum(c) || c == '*':
			for end < len(text) && (isAlnum(text[end]) || strings.IndexByte("_.-*", text[end]) >= 0) {
				end++
			}
			value = span{i, end}
		default:
			continue
		}
		if rest := strings.TrimLeft(text[end:], " \t\r\n"); strings.HasPrefix(rest, ":") || strings.HasPrefix(rest, "=>") {
			name, key = text[value.start:value.end], i
		} else if value.start > i || key >= 0 || isDigit(text[i]) || followsQuote(text, i) {
			if key < 0 {
				key = i
			}
			fields = append(fields, field{name, span{key, end}, value, unescapeJSON})
			name, key = "", -1
		}
		i = end - 1
	}
	return fields
}

// followsQuote reports whether text[i] directly follows a quote. If the quotes are unbalanced, a word in that position
// is part of a value.
func followsQuote(text string, i int) bool { return i > 0 && (text[i-1] == '"' || text[i-1] == '\'') }

const pairName = `([A-Za-z_$%][\w.$%\[\]\-]{0,127})=`

var (
	pairStart = regexp.MustCompile(`(?:^|[?&#;,|\n] ?)` + pairName)
	// In a text that starts with a pair, such as a log line, spaces separate pairs too.
	firstPair      = regexp.MustCompile(`^` + pairName)
	spacePairStart = regexp.MustCompile(`(?:^|[?&#;,|\s])` + pairName)
	// leadingToken matches a word that is followed by a character that would end a URL in running text.
	leadingToken = regexp.MustCompile(`^[\w.~%+/=\-]{6,}([\s"'<>)])`)
)

// pairFields returns the values of name=value pairs, as in queries, cookies and connection strings. A value extends to
// the next pair. In a query, only an ampersand or a number sign starts the next pair.
func pairFields(text string) []field {
	if !strings.Contains(text, "=") {
		return nil
	}
	starts := pairStart
	if firstPair.MatchString(text) && !strings.Contains(text, "&") {
		starts = spacePairStart
	}
	var fields []field
	inQuery := false
	for _, at := range starts.FindAllStringSubmatchIndex(text, -1) {
		separator := text[at[0]]
		if inQuery && separator != '&' && separator != '#' || strings.HasPrefix(text[at[1]:], "=") {
			continue // two equals signs are base64 padding or a comparison
		}
		if n := len(fields); n > 0 {
			fields[n-1].whole.end, fields[n-1].value.end = at[0], at[0]
		}
		inQuery = separator == '?' || separator == '&' || separator == '#'
		fields = append(fields, field{
			decode(text[at[2]:at[3]]), span{at[0], len(text)}, span{at[1], len(text)}, unescapePair,
		})
	}
	if len(fields) > 0 && text[fields[0].whole.start] == '&' {
		if i := strings.IndexByte(text[:fields[0].whole.start], '?'); i >= 0 { // the query starts with a bare value
			end := fields[0].whole.start
			fields = slices.Insert(fields, 0, field{"?", span{i, end}, span{i + 1, end}, unescapePair})
		}
	}
	return splitQueryValues(text, fields)
}

// querySeparator matches an ampersand or number sign. If its group matches, the text is a character reference or the
// shell operator && and not a separator.
var querySeparator = regexp.MustCompile(`(&#?\w{1,8};|&&)|[&#]`)

// splitQueryValues splits the fields of a query at the separators that pairFields missed because no ordinary name
// follows them.
func splitQueryValues(text string, fields []field) []field {
	var out []field
	for _, f := range fields {
		if start := f.value.start; strings.IndexByte("?&", text[f.whole.start]) >= 0 {
			for _, at := range querySeparator.FindAllStringSubmatchIndex(text[start:f.value.end], -1) {
				if cut := start + at[0]; at[2] < 0 {
					out = append(out, field{f.name, span{f.whole.start, cut}, span{f.value.start, cut}, unescapePair})
					f.name, f.whole.start, f.value.start = "?", cut, cut+1
				}
			}
		}
		out = append(out, f)
	}
	return out
}

var multipartPart = regexp.MustCompile(`(?s)form-data; *name="([^"\n]{0,128})".*?\n\r?\n(.*?)(?:\r?\n--|$)`)

// partFields returns the content of the parts of a multipart form.
func partFields(text string) []field {
	if !strings.Contains(text, "form-data;") {
		return nil
	}
	var fields []field
	for _, at := range multipartPart.FindAllStringSubmatchIndex(text, -1) {
		fields = append(fields, field{text[at[2]:at[3]], span{at[0], at[5]}, span{at[4], at[5]}, strings.TrimSpace})
	}
	return fields
}

// unescapePair decodes the value of a pair and hides a leading token. In "see /cb?code=abcdef and ...", the real value
// ends at the space, but the field extends further. A match in the rest of the field must not reveal abcdef.
func unescapePair(s string) string {
	return decode(plusToSpace(leadingToken.ReplaceAllString(s, Hidden+"$1")))
}

var lineStart = regexp.MustCompile(`(?m)(?:^\{?|[;,])[ \t]*(?:- )?([A-Za-z_][\w.\-]{0,63})(?::[ \t+]*| += +)`)

// lineFields returns the values of "name: value" and "name = value" lines, as in YAML, headers and INI files.
// One such line is just text.
func lineFields(text string) []field {
	if strings.Count(text, ":")+strings.Count(text, " =") < 2 {
		return nil
	}
	starts := slices.DeleteFunc(lineStart.FindAllStringSubmatchIndex(text, -1), func(at []int) bool {
		return strings.HasPrefix(text[at[1]:], "//")
	})
	if len(starts) < 2 {
		return nil
	}
	var fields []field
	for i, at := range starts {
		end := len(text)
		if i+1 < len(starts) {
			end = starts[i+1][0]
		}
		value := strings.TrimRight(text[at[1]:end], "\r\n")
		fields = append(fields, field{
			text[at[2]:at[3]], span{at[0], end}, span{at[1], at[1] + len(value)}, strings.TrimSpace,
		})
	}
	return fields
}

var encodedSyntax = regexp.MustCompile(`(?i)%(?:25)*(?:0a|2[02]|3[cdf]|7b|2f%(?:25)*2f)`)

// isEncoded reports whether text is percent-encoded as a whole, rather than value by value. Some encoders leave equals
// signs and colons unchanged, so such a text can appear to have fields.
func isEncoded(text string) bool {
	if !strings.Contains(text, "%") || strings.ContainsAny(text, " \t\r\n\"<") {
		return false
	}
	head, _, _ := strings.Cut(text, "=")
	return !strings.Contains(head, "?") && encodedSyntax.MatchString(head)
}

// decodeWhole decodes a text for which isEncoded is true. A plus sign is a space unless the encoder writes spaces as
// %20.
func decodeWhole(text string) string {
	if !strings.Contains(text, "%20") {
		text = plusToSpace(text)
	}
	return decode(text)
}

// ownFields returns the fields of text. It returns nil if text is percent-encoded as a whole, because its field
// boundaries are accurate only after decoding.
func ownFields(text string) []field {
	if isEncoded(text) {
		return nil
	}
	return splitFields(text)
}

// unwrap removes the escaping that conceals the fields of text, and returns the result with its fields. If it finds no
// fields, it removes only percent-encoding that applies to the whole text.
func unwrap(text string) (string, []field) {
	for i := 0; i < decodeRounds && isEncoded(text); i++ {
		text = decodeWhole(text)
	}
	plain := text
	for range decodeRounds {
		if fields := splitFields(plain); len(fields) > 0 {
			return plain, fields
		}
		// Percent-decoding can reveal a document, whose own escapes must then stay intact.
		next := decode(plain)
		if next == plain {
			next = unescape(plain)
		}
		if next == plain {
			break
		}
		plain = next
	}
	return text, nil
}

func hasFields(text string) bool {
	_, fields := unwrap(text)
	return len(fields) > 0
}

func fieldValues(fields []field) []span {
	spans := make([]span, len(fields))
	for i, f := range fields {
		spans[i] = f.value
	}
	return spans
}

// withoutFields hides the value of every field of text. It hides all of text if escaping conceals more fields.
func withoutFields(text string) string {
	return unlessConcealing(replaceRanges(text, fieldValues(splitFields(text))))
}

// unlessConcealing checks a text whose visible fields are already hidden. It returns Hidden if unescaping the text
// reveals a field with data, and text otherwise.
func unlessConcealing(text string) string {
	plain := text
	for range decodeRounds {
		next := unescape(plain)
		if next == plain {
			break
		}
		plain = next
		if slices.ContainsFunc(splitFields(plain), func(f field) bool { return hasAlnum(plain[f.value.start:f.value.end]) }) {
			return Hidden
		}
	}
	return text
}
