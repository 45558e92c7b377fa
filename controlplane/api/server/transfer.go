package server

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// uploadReader extends the server's deadlines on every read, so that only a stalled upload times out.
type uploadReader struct {
	io.ReadCloser
	rc      *http.ResponseController
	timeout time.Duration
}

// newUploadReader wraps r's body for a handler that streams it.
func (s *Server) newUploadReader(w http.ResponseWriter, r *http.Request, limit int64) io.ReadCloser {
	return &uploadReader{http.MaxBytesReader(w, r.Body, limit), http.NewResponseController(w), s.limiters.Load().bodyTimeout}
}

// Read implements io.Reader.
func (u *uploadReader) Read(p []byte) (int, error) {
	// Only test recorders lack deadline support.
	now := time.Now()
	_ = u.rc.SetReadDeadline(now.Add(u.timeout))
	_ = u.rc.SetWriteDeadline(now.Add(writeTimeout))
	n, err := u.ReadCloser.Read(p)
	if err != nil {
		_ = u.rc.SetReadDeadline(time.Time{})
	}
	return n, err
}

// downloadWriter extends the write deadline on every write. It fails once ctx is done, as on token revocation.
type downloadWriter struct {
	ctx context.Context //nolint:containedctx // scoped to a single request
	w   io.Writer
	rc  *http.ResponseController
}

// NewDownloadWriter returns a writer to w that times out only if the client stalls. It fails once ctx is done.
func NewDownloadWriter(ctx context.Context, w http.ResponseWriter) io.Writer {
	return downloadWriter{ctx, w, http.NewResponseController(w)}
}

// Write implements io.Writer.
func (d downloadWriter) Write(p []byte) (int, error) {
	if d.ctx.Err() != nil {
		return 0, context.Cause(d.ctx)
	}
	_ = d.rc.SetWriteDeadline(time.Now().Add(writeTimeout / 4))
	return d.w.Write(p)
}

// ContentDigest parses the SHA-256 value of a Content-Digest header (RFC 9530).
func ContentDigest(header string) ([]byte, error) {
	for part := range strings.SplitSeq(header, ",") {
		value, ok := strings.CutPrefix(strings.TrimSpace(part), "sha-256=:")
		if value, end := strings.CutSuffix(value, ":"); ok && end {
			if b, err := base64.StdEncoding.DecodeString(value); err == nil && len(b) == sha256.Size {
				return b, nil
			}
		}
	}
	return nil, fleet.Invalid("Content-Digest",
		"an upload requires the header 'Content-Digest: sha-256=:<base64>:' (RFC 9530)")
}
