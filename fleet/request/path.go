package request

import (
	"slices"
	"strings"
)

// Location is a request's path as servers may interpret it (ADR 30).
type Location struct {
	// Forward is the path that an origin receives. Bytes that are not valid in a path are percent-encoded.
	Forward string
	// Readings are the decoded forms of Forward that servers act on, without duplicates. In order, they are the RFC
	// 3986 form, the form that a lenient server sees (see looseReading), and the lenient form with its dot segments
	// resolved.
	Readings []string
	// Ambiguous reports that the path contains a control character, an overlong UTF-8 sequence, or a dot segment that
	// only a lenient server sees. Blocking modes reject such a path.
	Ambiguous bool
	// Unresolved reports that the path contains a .. segment whose effect depends on the server, as in /a/..%2fb.
	// Readings may then miss the resource that the origin selects. It implies Ambiguous.
	Unresolved bool
}

// Locate interprets the path of a request target, without its query, after removing dot segments. Other targets, such
// as *, are left as they are.
func Locate(path string) Location {
	if isSimplePath(path) {
		return Location{Forward: path, Readings: []string{path}}
	}
	if !strings.HasPrefix(path, "/") {
		return Location{Forward: path, Readings: []string{unescape(path, false)}}
	}
	l := LocateLiteral(removeDots(path))
	l.Readings = slices.Compact(append(l.Readings, removeDots(l.Readings[len(l.Readings)-1])))
	l.Ambiguous = l.Ambiguous || strings.ContainsFunc(l.Readings[0], isControl)
	return l
}

// LocateLiteral is like Locate for a server that does not resolve dot segments. path must start with a slash. Plain dot
// segments and control characters other than NUL do not make the path ambiguous.
func LocateLiteral(path string) Location {
	l := Location{Forward: encodePath(path)}
	strict := unescape(l.Forward, false)
	loose := looseReading(strict)
	l.Readings = slices.Compact([]string{strict, loose})
	sent, seen := strings.Split(l.Forward, "/"), strings.Split(loose, "/")
	hiddenDot := count(seen, ".") != count(sent, ".")
	// Servers that resolve .. agree on the result only if it is written plainly and they agree on the other segments.
	if parents := count(seen, ".."); parents > 0 {
		l.Unresolved = hiddenDot || parents != count(sent, "..") || loose != strict || len(seen) != len(sent)
	}
	l.Ambiguous = l.Unresolved || hiddenDot || strings.Contains(strict, "\x00") || decodeOverlong(strict) != strict
	return l
}

func count(segments []string, segment string) (n int) {
	for _, s := range segments {
		if s == segment {
			n++
		}
	}
	return n
}

func isControl(r rune) bool { return r < ' ' || r == 0x7f }

// isSimplePath reports whether path has only one possible interpretation.
func isSimplePath(path string) bool {
	if path == "" || path[0] != '/' {
		return false
	}
	for i := range len(path) {
		c := path[i]
		if c == '/' && i+1 < len(path) && (path[i+1] == '/' || path[i+1] == '.') || c == '%' || c == ';' || !isPathByte(c) {
			return false
		}
	}
	return true
}

// isPathByte reports whether c may appear unescaped in a path (RFC 3986 section 3.3). Brackets are allowed because they
// are common in practice.
func isPathByte(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' ||
		strings.IndexByte("/-_.~!$&'()*+,;=:@[]", c) >= 0
}

const upperHex = "0123456789ABCDEF"

// encodePath percent-encodes the bytes that are invalid in a path, including a percent sign that starts no escape.
func encodePath(path string) string {
	var b strings.Builder
	for i := range len(path) {
		c := path[i]
		if isPathByte(c) || c == '%' && i+2 < len(path) && isHex(path[i+1]) && isHex(path[i+2]) {
			b.WriteByte(c)
			continue
		}
		b.WriteByte('%')
		b.WriteByte(upperHex[c>>4])
		b.WriteByte(upperHex[c&15])
	}
	return b.String()
}

// removeDots removes . and .. segments (RFC 3986 section 5.2.4), including their percent-encoded equivalents (section
// 6.2.2.2).
func removeDots(path string) string {
	segments := strings.Split(path[1:], "/")
	kept := make([]string, 0, len(segments))
	for i, s := range segments {
		last := i == len(segments)-1
		switch countDots(s) {
		case 0:
			kept = append(kept, s)
			continue
		case 2:
			kept = kept[:max(0, len(kept)-1)]
		}
		if last {
			kept = append(kept, "")
		}
	}
	return "/" + strings.Join(kept, "/")
}

// countDots returns 1 for the segment ".", 2 for ".." and 0 otherwise, after percent-decoding.
func countDots(segment string) int {
	if len(segment) > len("%2e%2e") || segment == "" || segment[0] != '.' && segment[0] != '%' {
		return 0
	}
	switch unescape(segment, false) {
	case ".":
		return 1
	case "..":
		return 2
	}
	return 0
}

// maxDecodeRounds limits the repeated decoding of a path. No known server decodes more often.
const maxDecodeRounds = 8

// lookalikes replaces the characters that some servers treat as a slash or a dot.
var lookalikes = strings.NewReplacer(`\`, "/", "\uff0f", "/", "\u2215", "/", "\u2044", "/", "\uff3c", "/", "\uff0e",
	".", "\u2024", ".")

// looseReading returns the most lenient interpretation of a decoded path. It decodes repeatedly, accepts overlong UTF-8
// and lookalike separators, drops control characters, ends a segment at a semicolon or NUL, and merges slashes. Dot
// segments are kept.
func looseReading(path string) string {
	for range maxDecodeRounds {
		plain := unescape(decodeOverlong(path), false)
		if plain == path {
			break
		}
		path = plain
	}
	var kept []string
	for segment := range strings.SplitSeq(lookalikes.Replace(path), "/") {
		if end := strings.IndexAny(segment, ";\x00"); end >= 0 {
			segment = segment[:end]
		}
		segment = strings.Join(strings.FieldsFunc(segment, isControl), "")
		if trimmed := strings.TrimRight(segment, " "); trimmed == "." || trimmed == ".." {
			segment = trimmed
		}
		kept = append(kept, segment)
	}
	last := kept[len(kept)-1]
	kept = slices.DeleteFunc(kept, func(s string) bool { return s == "" })
	reading := "/" + strings.Join(kept, "/")
	if last == "" && len(kept) > 0 {
		reading += "/"
	}
	return reading
}

// decodeOverlong decodes each ASCII character that is encoded in more bytes than UTF-8 allows. For example, a lenient
// decoder reads C0 AF as a slash.
func decodeOverlong(s string) string {
	out := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		c, rest := s[i], s[i:]
		for _, prefix := range [...]string{"\xc0", "\xc1", "\xe0\x80", "\xe0\x81", "\xf0\x80\x80", "\xf0\x80\x81"} {
			if n := len(prefix); c >= 0xc0 && len(rest) > n && rest[:n] == prefix && rest[n]&0xc0 == 0x80 {
				c = rest[n-1]&1<<6 | rest[n]&0x3f
				i += n
				break
			}
		}
		out = append(out, c)
	}
	return string(out)
}
