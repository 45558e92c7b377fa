package backup

import (
	"context"
	"io"
)

// Throttled returns throttled wrappers of r and w.
func Throttled(ctx context.Context, r io.Reader, w io.Writer) (io.Reader, io.Writer) {
	return &throttledReader{throttle{ctx: ctx}, r}, &throttledWriter{throttle{ctx: ctx}, w}
}
