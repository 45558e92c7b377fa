package proxy

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"time"
)

// recorder is a ResponseWriter that records the status and sets a deadline for each write.
type recorder struct {
	http.ResponseWriter
	control  *http.ResponseController
	progress time.Duration
	sockets  *sockets
	// begin is called once, right before the final status is sent.
	begin func(status int)
	// status is the final status, or 0 until it is sent.
	status int
	// webSocket reports that the requested upgrade is WebSocket rather than another protocol.
	webSocket bool
}

// Unwrap is for http.ResponseController.
func (w *recorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// WriteHeader implements http.ResponseWriter.
func (w *recorder) WriteHeader(status int) {
	// Informational responses precede the final response. 101 is final.
	if status >= 200 || status == http.StatusSwitchingProtocols {
		w.recordStatus(status)
	}
	w.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (w *recorder) Write(b []byte) (int, error) {
	w.recordStatus(http.StatusOK)
	w.setDeadline()
	return w.ResponseWriter.Write(b)
}

// FlushError is for http.ResponseController. There is no deadline between flushes, because a stream may be idle.
func (w *recorder) FlushError() error {
	w.recordStatus(http.StatusOK)
	w.setDeadline()
	defer w.clearDeadline()
	return w.control.Flush()
}

// Hijack is for http.ResponseController; httputil.ReverseProxy calls it when an origin has accepted an upgrade.
func (w *recorder) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, rw, err := w.control.Hijack()
	if err != nil {
		return nil, nil, err
	}
	w.recordStatus(http.StatusSwitchingProtocols)
	// httputil reads from the connection only, so bytes that arrived together with the request would be lost.
	buffered := io.LimitReader(rw, int64(rw.Reader.Buffered()))
	return w.sockets.add(&socket{Conn: conn, reader: io.MultiReader(buffered, conn), progress: w.progress, webSocket: w.webSocket}), rw, nil
}

func (w *recorder) recordStatus(status int) {
	if w.status == 0 {
		w.status = status
		w.begin(status)
	}
}

// setDeadline and clearDeadline ignore errors. They fail only on a closed connection, where the write fails too.
func (w *recorder) setDeadline()   { _ = w.control.SetWriteDeadline(time.Now().Add(w.progress)) }
func (w *recorder) clearDeadline() { _ = w.control.SetWriteDeadline(time.Time{}) }
