package request

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"
)

// minBase64 is the minimum length for automatic base64 detection. Shorter values are usually words.
const minBase64 = 8

// isBase64 reports whether the value uses only the base64 alphabet and its prefix decodes to text or gzip. parseBase64
// checks the rest.
func isBase64(n *node) bool {
	if n.isWhole() || n.Point[0][0] == "path" || endsWith(n, "pollution") {
		return false
	}
	s := base64Text(n)
	if len(s) < minBase64 || len(s)%4 == 1 {
		return false
	}
	var first [6]byte
	for i := range len(s) {
		if base64Digit(s[i]) < 0 {
			return false
		}
	}
	start := decode64(first[:0], s[:minBase64])
	return isPrintablePrefix(start) || string(start[:len(gzipMagic)]) == gzipMagic
}

// parseBase64 adds the decoded value of n if it is text or gzip, or if a rule requests it.
func parseBase64(b *builder, n node) error {
	s := base64Text(&n)
	if len(s)%4 == 1 || len(s) == 0 {
		return errFormatMismatch
	}
	for i := range len(s) {
		if base64Digit(s[i]) < 0 {
			return errFormatMismatch
		}
	}
	plain := string(decode64(make([]byte, 0, len(s)*3/4+3), s))
	if !b.wants(&n, formatBase64) && !isPrintable(plain) && !strings.HasPrefix(plain, gzipMagic) {
		return errFormatMismatch
	}
	if !b.add(n.child(plain, plain, "base64")) {
		return errStop
	}
	return nil
}

// base64Text returns the value of n without padding, line breaks and a Basic scheme. It restores plus signs that were
// decoded to spaces.
func base64Text(n *node) string {
	s := n.Value.Value
	if n.Point[0][0] == "header" {
		if scheme, rest, ok := strings.Cut(s, " "); ok && strings.EqualFold(scheme, "basic") {
			s = rest
		}
	}
	if strings.IndexByte(s, ' ') >= 0 && strings.IndexByte(n.Raw, '+') >= 0 {
		s = strings.ReplaceAll(s, " ", "+")
	}
	s = strings.TrimRight(strings.Trim(s, " \t\r\n"), "=")
	if strings.IndexByte(s, '\n') >= 0 {
		s = strings.NewReplacer("\r", "", "\n", "").Replace(s)
	}
	return s
}

// base64Digit returns the value of a digit in either alphabet (RFC 4648 sections 4 and 5), or -1.
func base64Digit(c byte) int {
	switch {
	case c >= 'A' && c <= 'Z':
		return int(c - 'A')
	case c >= 'a' && c <= 'z':
		return int(c-'a') + 26
	case c >= '0' && c <= '9':
		return int(c-'0') + 52
	case c == '+' || c == '-':
		return 62
	case c == '/' || c == '_':
		return 63
	}
	return -1
}

// decode64 appends the decoding of s to out. The alphabets may be mixed.
func decode64(out []byte, s string) []byte {
	bits, n := 0, 0
	for i := range len(s) {
		bits, n = bits<<6|base64Digit(s[i])&63, n+6
		if n >= 8 {
			n -= 8
			out = append(out, byte(bits>>n))
			bits &= 1<<n - 1
		}
	}
	return out
}

// isPrintablePrefix reports whether b can be the start of a text: it has no control characters and no bytes that are
// invalid in UTF-8.
func isPrintablePrefix(b []byte) bool {
	for _, c := range b {
		if c < ' ' && c != '\t' && c != '\r' && c != '\n' || c == 0x7f || c == 0xc0 || c == 0xc1 || c > 0xf4 {
			return false
		}
	}
	return len(b) > 0 && (b[0] < 0x80 || b[0] > 0xc1)
}

func isPrintable(s string) bool {
	for _, r := range s {
		if r < ' ' && r != '\t' && r != '\r' && r != '\n' || r == 0x7f || r == utf8.RuneError {
			return false
		}
	}
	return s != ""
}

// isJWT reports whether the value has three base64url parts and the first is a JSON object (RFC 7519). An
// authentication scheme may precede it.
func isJWT(n *node) bool {
	if n.isWhole() || n.Point[0][0] == "path" || endsWith(n, "pollution") {
		return false
	}
	header, _, _, ok := cutJWT(n.Value.Value)
	if !ok || !strings.HasPrefix(header, "eyJ") {
		return false
	}
	for i := range len(header) {
		if base64Digit(header[i]) < 0 {
			return false
		}
	}
	return true
}

// cutJWT splits a token of three parts.
func cutJWT(s string) (header, payload, signature string, ok bool) {
	if strings.Count(s, ".") != 2 {
		return "", "", "", false
	}
	if _, token, found := strings.Cut(strings.TrimSpace(s), " "); found {
		s = token
	}
	header, rest, _ := strings.Cut(strings.TrimSpace(s), ".")
	payload, signature, _ = strings.Cut(rest, ".")
	return header, payload, signature, header != "" && payload != ""
}

func parseJWT(b *builder, n node) error {
	header, payload, signature, ok := cutJWT(n.Value.Value)
	if !ok {
		return errFormatMismatch
	}
	if _, err := base64.RawURLEncoding.DecodeString(header); err != nil && !b.wants(&n, formatJWT) {
		return errFormatMismatch
	}
	for _, part := range []struct{ name, text string }{
		{"jwt_header", header}, {"jwt_payload", payload}, {"jwt_signature", signature},
	} {
		if part.text != "" && !b.add(n.child(part.text, part.text, "jwt", part.name)) {
			return errStop
		}
	}
	return nil
}

// errFormatMismatch means that a value only resembled a format. It is not a Problem, because the format was not
// declared.
var errFormatMismatch = errors.New("format mismatch")

// Decompressed data is limited to inflateFloor plus inflateRatio times the compressed size. Text compresses about 100:1
// at best, so a higher ratio indicates a decompression bomb.
const (
	inflateRatio = 100
	inflateFloor = 64 << 10
)

// gzipMagic starts every gzip member that uses deflate, the only defined method (RFC 1952).
const gzipMagic = "\x1f\x8b\x08"

// isGzip reports whether n is a body with gzip Content-Encoding, or a value that starts with gzipMagic.
func isGzip(n *node) bool {
	if n.media.isBody && n.media.gzip {
		return true
	}
	return strings.HasPrefix(n.Value.Value, gzipMagic) && (n.media.isBody || !n.isWhole())
}

// parseGzip adds the decompressed content of n, up to the limits. A decompressed body is parsed according to its
// Content-Type.
func parseGzip(b *builder, n node) error {
	s := n.Value.Value
	limit := min(b.inflateBudget, inflateFloor+inflateRatio*len(s))
	plain, err := inflate(s, limit)
	b.inflateBudget -= len(plain)
	c := n.child("", "", "gzip")
	c.Raw, c.Value.Value = string(plain), string(plain)
	if n.media.isBody {
		c.media = n.media
		c.media.gzip = false
		if n.media.gzip { // rules need not name the body's Content-Encoding
			c.plain = n.plain
		}
	}
	if errors.Is(err, errInflateLimit) {
		b.addProblem(n.Point, ReasonDecompressedTooLong)
		c.media.truncated = true
		err = nil
	}
	if err != nil {
		c.media.truncated = true
	}
	if len(plain) > 0 && !b.add(c) {
		return errStop
	}
	return err
}

var errInflateLimit = errors.New("decompressed size exceeds the limit")

// inflate decompresses up to limit bytes of s. On error it also returns the bytes decompressed so far.
func inflate(s string, limit int) ([]byte, error) {
	z, err := gzip.NewReader(strings.NewReader(s))
	if err != nil {
		return nil, fmt.Errorf("not gzip: %w", err)
	}
	var out bytes.Buffer
	n, err := io.Copy(&out, io.LimitReader(z, int64(limit)+1))
	if n > int64(limit) {
		out.Truncate(limit)
		return out.Bytes(), errInflateLimit
	}
	if err != nil {
		return out.Bytes(), fmt.Errorf("corrupt gzip: %w", err)
	}
	return out.Bytes(), nil
}
