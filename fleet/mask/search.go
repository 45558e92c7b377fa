package mask

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"html"
	"io"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// decodeRounds limits the nesting depth of encodings, and maxForms the decodings of one text per round.
	decodeRounds = 5
	maxForms     = 24
	// maxInflated limits the decompressed size of a gzip stream. minRun is the minimum length of a base64 run that is
	// decoded; it encodes four bytes.
	maxInflated = 256 << 10
	minRun      = 6
	// minReadable is the minimum length of printable text in binary data. Shorter runs occur by chance.
	minReadable = 8
)

// leaks reports whether out contains a secret after any sequence of up to decodeRounds decodings. A text with too many
// possible decodings counts as a leak.
func (m *Masker) leaks(out string) bool {
	if m.contains(out) {
		return true
	}
	forms, seen := []string{out}, map[string]bool{out: true}
	for range decodeRounds {
		var next []string
		for _, form := range forms {
			plain, leaked := m.decodings(form)
			if leaked {
				return true
			}
			for _, p := range plain {
				if seen[p] {
					continue
				}
				seen[p] = true
				if m.revealsSecret(p) {
					return true
				}
				next = append(next, p)
			}
		}
		if len(next) > maxForms {
			return true
		}
		forms = next
	}
	return false
}

// decodings returns the single-step decodings of form. leaked reports that a binary decoding contains a secret.
func (m *Masker) decodings(form string) (plain []string, leaked bool) {
	for _, step := range []func(string) string{decode, unescapeJSON, html.UnescapeString, plusToSpace} {
		if p := step(form); p != form {
			plain = append(plain, p)
		}
	}
	if i := strings.Index(form, gzipMagic); i >= 0 {
		plain = append(plain, inflate(form[i:]))
	}
	for _, run := range base64Runs(form) {
		// Try every alignment, because adjacent text may have become part of the run.
		for offset := range min(4, len(run)) {
			p := decodeBase64(run[offset:])
			if m.contains(p) || m.containsEscaped(p) {
				return nil, true
			}
			if i := strings.Index(p, gzipMagic); i >= 0 {
				plain = append(plain, inflate(p[i:]))
			}
			plain = append(plain, printableRuns(p, minReadable+len(run)/256)...)
		}
	}
	return plain, false
}

// containsEscaped reports whether s, which may be binary, contains a secret after repeatedly removing all escapes.
func (m *Masker) containsEscaped(s string) bool {
	for range decodeRounds {
		if !strings.ContainsAny(s, `%\&`) {
			return false
		}
		plain := html.UnescapeString(unescapeJSON(decode(s)))
		if plain == s {
			return false
		}
		if s = plain; m.contains(s) {
			return true
		}
	}
	return false
}

// revealsSecret reports whether text, a decoding of masked text, contains anything that String would mask.
func (m *Masker) revealsSecret(text string) bool {
	if m.contains(text) || len(m.patternMatches(text)) > 0 || len(findShapes(valueShapes, text)) > 0 {
		return true
	}
	return slices.ContainsFunc(m.credentials(text), func(s span) bool {
		value := strings.TrimLeft(text[s.start:s.end], `\"'`)
		return hasAlnum(value) && !strings.HasPrefix(value, Hidden)
	})
}

func (m *Masker) contains(s string) bool {
	s = fold(s)
	return slices.ContainsFunc(m.secrets, func(secret string) bool { return strings.Contains(s, secret) })
}

const gzipMagic = "\x1f\x8b\x08"

// inflate returns a prefix of the decompressed content of s.
func inflate(s string) string {
	z, err := gzip.NewReader(strings.NewReader(s))
	if err != nil {
		return ""
	}
	var out bytes.Buffer
	_, _ = io.Copy(&out, io.LimitReader(z, maxInflated)) // keeps the data before an error
	return out.String()
}

// base64Runs returns the substrings of s that may be base64 in either alphabet. Line breaks are ignored.
func base64Runs(s string) []string {
	if strings.ContainsAny(s, "\r\n") {
		s = strings.NewReplacer("\r", "", "\n", "").Replace(s)
	}
	var found []string
	start := 0
	for i := 0; i <= len(s); i++ {
		if i < len(s) && isBase64Byte(s[i]) {
			continue
		}
		if i-start >= minRun {
			found = append(found, s[start:i])
		}
		start = i + 1
	}
	return found
}

func isBase64Byte(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '+' || c == '/' ||
		c == '-' || c == '_'
}

var urlAlphabet = strings.NewReplacer("-", "+", "_", "/")

func decodeBase64(s string) string {
	if len(s)%4 == 1 {
		s = s[:len(s)-1]
	}
	plain, err := base64.RawStdEncoding.DecodeString(urlAlphabet.Replace(s))
	if err != nil {
		return ""
	}
	return string(plain)
}

// printableRuns returns the printable texts in s that may be decoded further: all of s, or runs of at least minLength
// bytes.
func printableRuns(s string, minLength int) []string {
	var found []string
	start := 0
	for i, r := range s + "\x00" {
		if (r >= ' ' || r == '\t' || r == '\r' || r == '\n') && r != utf8.RuneError {
			continue
		}
		if part := s[start:min(i, len(s))]; len(part) >= minLength || len(part) == len(s) && len(s) >= minSecret {
			found = append(found, part)
		}
		start = i + utf8.RuneLen(r)
		if r == utf8.RuneError {
			start = i + 1
		}
	}
	return found
}

// span is the half-open range [start, end) of a text.
type span struct{ start, end int }

// occurrences returns where secrets occur in v, in any of their encodings.
func (m *Masker) occurrences(v string) []span {
	folded := fold(v)
	var found []span
	for _, variant := range m.variants {
		for from := 0; ; {
			i := strings.Index(folded[from:], variant)
			if i < 0 {
				break
			}
			found = append(found, span{from + i, from + i + len(variant)})
			from += i + 1
		}
	}
	return found
}

// replaceRanges replaces each group of overlapping or adjacent spans with one Hidden.
func replaceRanges(v string, spans []span) string {
	if len(spans) == 0 {
		return v
	}
	slices.SortFunc(spans, func(a, b span) int { return cmp.Or(a.start-b.start, a.end-b.end) })
	var b strings.Builder
	pos := 0
	for i := 0; i < len(spans); {
		start, end := spans[i].start, spans[i].end
		for i++; i < len(spans) && spans[i].start <= end; i++ {
			end = max(end, spans[i].end)
		}
		b.WriteString(v[pos:start] + Hidden)
		pos = end
	}
	return b.String() + v[pos:]
}

// encodings returns the common encodings of s. The results are compared ignoring case, but s must have its original
// case for base64.
func encodings(s string) []string {
	out := []string{
		s, url.QueryEscape(s), url.PathEscape(s), strings.ReplaceAll(url.QueryEscape(s), "+", "%20"), html.EscapeString(s),
	}
	for _, escapeHTML := range []bool{true, false} {
		var b strings.Builder
		enc := json.NewEncoder(&b)
		enc.SetEscapeHTML(escapeHTML)
		if err := enc.Encode(s); err == nil {
			quoted := strings.TrimSpace(b.String())
			out = append(out, quoted[1:len(quoted)-1])
		}
	}
	out = append(out, strings.ReplaceAll(s, "/", `\/`))
	return append(out, base64Cores(s)...)
}

// base64Cores returns the base64 characters that depend only on s when s is part of a longer text, for each of the
// three alignments.
func base64Cores(s string) []string {
	var out []string
	for offset := range 3 {
		first := (8*offset + 5) / 6       // the first character that begins at or after the first bit of s
		last := 8 * (offset + len(s)) / 6 // the end of the last character that ends at or before its last bit
		padded := strings.Repeat("\x00", offset) + s
		for _, e := range []*base64.Encoding{base64.RawStdEncoding, base64.RawURLEncoding} {
			out = append(out, e.EncodeToString([]byte(padded))[first:last])
		}
	}
	return out
}

// unescape removes one level of percent, HTML and JSON escaping.
func unescape(s string) string { return unescapeJSON(html.UnescapeString(decode(s))) }

func plusToSpace(s string) string { return strings.ReplaceAll(s, "+", " ") }

var percentByte = regexp.MustCompile(`%(?:u[0-9A-Fa-f]{4}|[0-9A-Fa-f]{2})`)

// decode removes percent-encoding, including the IIS form %u0041. It leaves invalid escapes unchanged.
func decode(s string) string {
	if !strings.Contains(s, "%") {
		return s
	}
	return percentByte.ReplaceAllStringFunc(s, func(e string) string {
		n, err := strconv.ParseUint(strings.TrimPrefix(e[1:], "u"), 16, 16)
		switch {
		case err != nil:
			return e
		case e[1] == 'u':
			return string(rune(n))
		}
		return string([]byte{byte(n)})
	})
}

// jsonEscape matches JSON and JavaScript escapes.
var jsonEscape = regexp.MustCompile(`(?:\\u[0-9A-Fa-f]{4})+|\\["\\/bfnrt]|\\x[0-9A-Fa-f]{2}|\\u\{[0-9A-Fa-f]{1,6}\}`)

func unescapeJSON(s string) string {
	if !strings.Contains(s, `\`) {
		return s
	}
	return jsonEscape.ReplaceAllStringFunc(s, func(e string) string {
		if strings.HasPrefix(e, `\x`) || strings.HasPrefix(e, `\u{`) {
			n, err := strconv.ParseUint(strings.Trim(e[2:], "{}"), 16, 32)
			if err != nil || n > unicode.MaxRune {
				return e
			}
			return string(rune(n))
		}
		var plain string
		if err := json.Unmarshal([]byte(`"`+e+`"`), &plain); err != nil {
			return e
		}
		return plain
	})
}
