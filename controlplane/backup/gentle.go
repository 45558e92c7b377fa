package backup

import (
	"context"
	"io"

	"github.com/edgefleet/edgefleet/controlplane/pacing"
)

// throttle pauses between the reads or writes of a background backup so that requests take priority. It fails once ctx
// is done.
type throttle struct {
	ctx   context.Context //nolint:containedctx // io.Reader and io.Writer take no context
	pacer pacing.Pacer
}

func (t *throttle) pause() error {
	t.pacer.Pause(t.ctx.Done())
	return t.ctx.Err()
}

// throttledWriter pauses before each write to w.
type throttledWriter struct {
	throttle
	w io.Writer
}

// Write implements io.Writer.
func (t *throttledWriter) Write(p []byte) (int, error) {
	if err := t.pause(); err != nil {
		return 0, err
	}
	return t.w.Write(p)
}

// throttledReader pauses before each read from r.
type throttledReader struct {
	throttle
	r io.Reader
}

// Read implements io.Reader.
func (t *throttledReader) Read(p []byte) (int, error) {
	if err := t.pause(); err != nil {
		return 0, err
	}
	return t.r.Read(p)
}
