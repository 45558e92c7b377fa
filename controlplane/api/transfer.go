package api

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"os"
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
func (a *API) newUploadReader(w http.ResponseWriter, r *http.Request, limit int64) io.ReadCloser {
	return &uploadReader{http.MaxBytesReader(w, r.Body, limit), http.NewResponseController(w), a.bodyTimeout}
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

// Write implements io.Writer.
func (d downloadWriter) Write(p []byte) (int, error) {
	if d.ctx.Err() != nil {
		return 0, context.Cause(d.ctx)
	}
	_ = d.rc.SetWriteDeadline(time.Now().Add(writeTimeout / 4))
	return d.w.Write(p)
}

// contentDigest parses the SHA-256 value of a Content-Digest header (RFC 9530).
func contentDigest(header string) ([]byte, error) {
	for part := range strings.SplitSeq(header, ",") {
		value, ok := strings.CutPrefix(strings.TrimSpace(part), "sha-256=:")
		if value, end := strings.CutSuffix(value, ":"); ok && end {
			if b, err := base64.StdEncoding.DecodeString(value); err == nil && len(b) == sha256.Size {
				return b, nil
			}
		}
	}
	return nil, fleet.Invalid("Content-Digest", "an upload requires the header 'Content-Digest: sha-256=:<base64>:' (RFC 9530)")
}

// spool writes body to a temporary file and verifies its digest. The caller must remove the file.
func (a *API) spool(body io.Reader, want []byte) (f *os.File, err error) {
	if f, err = os.CreateTemp(a.o.Scratch, "upload-*"); err != nil {
		return nil, fleet.NewError(fleet.ErrUnavailable, "", "this member cannot store the upload: %v", err)
	}
	sum := sha256.New()
	_, err = io.Copy(io.MultiWriter(f, sum), body)
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		err = fleet.NewError(fleet.ErrTooLarge, "body", "the upload exceeds %d bytes", tooLarge.Limit)
	case err != nil:
		err = fleet.NewError(fleet.ErrUnavailable, "body", "the upload was interrupted and nothing was changed (%v)", err)
	case subtle.ConstantTimeCompare(sum.Sum(nil), want) != 1:
		err = fleet.Invalid("body", "the upload does not match its Content-Digest header and nothing was changed: send it again")
	}
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		removeTemp(f)
		return nil, err
	}
	return f, nil
}

func removeTemp(f *os.File) {
	_ = f.Close()
	_ = os.Remove(f.Name()) // best effort in a temporary directory
}
