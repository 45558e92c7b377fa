package proxy

import (
	"context"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"
	"time"
)

// responseTimeoutError is returned when an origin sends nothing for the response timeout after it received a request.
type responseTimeoutError struct{}

func (responseTimeoutError) Error() string { return "timeout awaiting response headers" }
func (responseTimeoutError) Timeout() bool { return true }

// attempt sends r once. It limits the wait for a connection where the host limits connections, and the wait for the
// response. Each informational response restarts that wait.
//
// A gRPC server may send its headers with its first message, at any time. A gRPC call therefore has a response timeout
// only if the host sets one.
func (p *pool) attempt(t *http.Transport, r *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(r.Context()) // ends with the request, because the response body is read under it
	w := &watchdog{cancel: cancel}
	if p.host.Forwarding.MaxConnections > 0 {
		w.arm(p.connectTimeout, errBusy)
	}
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { w.arm(0, nil) }}
	if p.host.Forwarding.ResponseSeconds > 0 || !isGRPC(r) {
		trace.WroteRequest = func(httptrace.WroteRequestInfo) { w.arm(p.responseTimeout, responseTimeoutError{}) }
		trace.Got1xxResponse = func(int, textproto.MIMEHeader) error {
			w.extend(p.responseTimeout)
			return nil
		}
	}
	res, err := t.RoundTrip(r.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if expired := w.stop(); expired != nil {
		if err == nil {
			_ = res.Body.Close()
		}
		return nil, expired
	}
	if err == nil && res.StatusCode != http.StatusSwitchingProtocols && r.Body != nil {
		res.Body = cancelOnClose{res.Body, cancel}
	}
	return res, err
}

// cancelOnClose ends the request when its response is closed. Otherwise the HTTP/2 transport waits in Close until the
// request body ends, and the client of a stream that the origin has ended never receives the trailers.
type cancelOnClose struct {
	io.ReadCloser
	cancel context.CancelCauseFunc
}

// Close implements io.Closer.
func (b cancelOnClose) Close() error {
	b.cancel(nil)
	return b.ReadCloser.Close()
}

// watchdog cancels an attempt when its current phase takes too long.
type watchdog struct {
	cancel context.CancelCauseFunc

	mu    sync.Mutex
	timer *time.Timer
	// cause is the error of the current phase, and nil if the phase has no limit.
	cause    error
	deadline time.Time
	expired  error
	stopped  bool
}

// arm starts a phase that fails with cause after d.
func (w *watchdog) arm(d time.Duration, cause error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cause = cause
	w.restart(d)
}

// extend restarts the current phase, if it has a limit.
func (w *watchdog) extend(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.restart(d)
}

func (w *watchdog) restart(d time.Duration) {
	if w.stopped || w.cause == nil {
		return
	}
	w.deadline = time.Now().Add(d)
	if w.timer == nil {
		w.timer = time.AfterFunc(d, w.fire)
	} else {
		w.timer.Reset(d)
	}
}

func (w *watchdog) fire() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.stopped && w.cause != nil && !time.Now().Before(w.deadline) {
		w.expired, w.stopped = w.cause, true
		w.cancel(w.cause)
	}
}

// stop ends the watch. It returns the cause if the watchdog has canceled the attempt.
func (w *watchdog) stop() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	if w.timer != nil {
		w.timer.Stop()
	}
	return w.expired
}
