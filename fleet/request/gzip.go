package request

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"strings"
)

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
