package server

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

const (
	// headerForwarded marks a request forwarded by a follower. Such a request is never forwarded again.
	headerForwarded = "Edgefleet-Forwarded-By"
	// headerSource and headerIdentity carry the original caller's address and verified certificate identity. Like
	// headerForwarded, they are trusted only from members.
	headerSource   = "Edgefleet-Source"
	headerIdentity = "Edgefleet-Identity"
	// headerRequestID identifies a request in responses, logs and the audit log.
	headerRequestID = "X-Request-Id"
	// HeaderReason carries the reason for a change, for the audit log.
	HeaderReason = "Edgefleet-Reason"
	// headerIndex is a log index that a read response is guaranteed to reflect.
	headerIndex = "Edgefleet-Index"
	// headerIncarnation is the cluster incarnation that headerIndex belongs to. Indexes are not comparable across a
	// restore.
	headerIncarnation = "Edgefleet-Incarnation"
)

// ServeHTTP implements http.Handler. A panic in a handler fails only that request.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	started := s.o.Now()
	c := &Caller{RequestID: randomHex(requestIDLength / 2)}
	rec := &recorder{ResponseWriter: w}
	defer func() {
		v := recover()
		if v != nil {
			s.handlePanic(rec, r, c, v)
		}
		s.logRequest(r, c, rec.Status(), s.o.Now().Sub(started))
		if v != nil && rec.status != http.StatusInternalServerError {
			panic(http.ErrAbortHandler) // the response has started, so the client must see it aborted
		}
	}()
	ctx, span := s.startSpan(r, c)
	defer span.End()
	r = r.WithContext(ctx)
	h := rec.Header()
	h.Set(headerTrace, traceparent(ctx))
	h.Set(headerRequestID, c.RequestID)
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	if err := s.serve(rec, r, c); err != nil {
		h.Set(headerRequestID, c.RequestID) // may have been replaced by the forwarding member's ID
		if c.forwarded && errors.Is(err, fleet.ErrNotLeader) {
			h.Set(headerNotLeader, "true")
		}
		writeProblem(rec, problem(err, *c))
	}
}

// serve handles r. If it returns an error, ServeHTTP writes it as the response.
func (s *Server) serve(w http.ResponseWriter, r *http.Request, c *Caller) error {
	authErr := s.identify(c, r)
	if reason := r.Header.Get(HeaderReason); len(reason) > fleet.MaxCommentLength || !utf8.ValidString(reason) {
		return fleet.NewError(fleet.ErrTooLarge, "reason",
			"the reason has %d bytes; use at most %d bytes of valid UTF-8", len(reason), fleet.MaxCommentLength)
	}
	w.Header().Set(headerRequestID, c.RequestID)
	for _, name := range []string{headerForwarded, headerSource, headerIdentity} {
		r.Header.Del(name) // identify has consumed the trusted values
	}
	op, err := s.findOperation(w, r)
	if err != nil {
		return cmp.Or(authErr, err)
	}
	local := s.isLocal(op, r)
	if authErr != nil && (local || c.forwarded || !c.unknown) {
		return s.recordAuthFailure(c, authErr)
	}
	if op.Scope != Public && c.anonymous() {
		return s.Authorize(op, *c, "") // reject before reading the body
	}
	if r, err = op.normalizeQuery(r); err != nil {
		return err
	}
	release, err := s.limiters.Load().callers.acquire(c.limitKey(), op.LongRunning ||
		op.Watch != nil && r.URL.Query().Has("index"), s.o.Now())
	if err != nil {
		return err
	}
	defer release()
	if op.UploadLimit > 0 {
		r.Body = s.newUploadReader(w, r, op.UploadLimit)
	} else if err := s.readBody(w, r); err != nil {
		return err
	}
	if op.NodeLimited { // after the body is read, so that slow clients do not occupy slots
		release, err := s.limiters.Load().nodes.acquire(c.limitKey())
		if err != nil {
			s.metrics.nodesRejected.Add(r.Context(), 1)
			return err
		}
		defer release()
	}
	c.request = r
	trace.SpanFromContext(r.Context()).SetName(op.pattern())
	ctx, endSession := s.withSession(context.WithValue(r.Context(), callerKey{}, *c), r.Method, c)
	defer endSession()
	r, releaseBlocking, err := s.startBlocking(w, r.WithContext(ctx), op, c)
	if err != nil {
		return err
	}
	defer releaseBlocking()
	switch {
	case local:
		return s.serveRead(w, r, op, func() error { return s.prepareLocalRead(w, r) })
	case op.Routing == RouteLeaderFirst:
		return s.serveLeaderFirst(w, r, *c, op, authErr)
	}
	return s.serveOnLeader(w, r, c, op)
}

// serveLeaderFirst forwards r to the leader if possible and otherwise serves it locally.
func (s *Server) serveLeaderFirst(w http.ResponseWriter, r *http.Request, c Caller, op Operation, authErr error) error {
	leader, self := s.o.Consensus.Leader()
	switch {
	case !self && leader != "" && !c.forwarded:
		return s.forward(w, r, leader, c, op)
	case authErr != nil:
		return s.recordAuthFailure(&c, authErr)
	}
	s.mux.ServeHTTP(w, r)
	return nil
}

// leaderWaitTimeout is how long a request waits for a leader. It is longer than an election, so that clients do not see
// elections as errors.
const leaderWaitTimeout = 3 * time.Second

// Leader returns the leader's ID and whether it is this member. If wait is set, it waits for an election to finish.
func (s *Server) Leader(ctx context.Context, wait bool) (fleet.MemberID, bool) {
	id, self := s.o.Consensus.Leader()
	if !wait || id != "" {
		return id, self
	}
	ctx, cancel := context.WithTimeout(ctx, leaderWaitTimeout)
	defer cancel()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for id == "" {
		select {
		case <-ctx.Done():
			return "", false
		case <-tick.C:
			id, self = s.o.Consensus.Leader()
		}
	}
	return id, self
}

// findOperation returns the operation for r. It never redirects, because the client would resend its token.
func (s *Server) findOperation(w http.ResponseWriter, r *http.Request) (Operation, error) {
	h, pattern := s.mux.Handler(r)
	if op, ok := s.ops[pattern]; ok && path.Clean(r.URL.EscapedPath()) == r.URL.EscapedPath() {
		return op, nil
	}
	probe := &probe{header: http.Header{}}
	h.ServeHTTP(probe, r)
	if probe.status != http.StatusMethodNotAllowed {
		return Operation{}, fleet.NewError(fleet.ErrNotFound, "path",
			"no such path %.200q: /v1/openapi.json describes this API", r.URL.Path)
	}
	allow := probe.header.Get("Allow")
	w.Header().Set("Allow", allow)
	return Operation{}, newProblem(http.StatusMethodNotAllowed, kindOf(http.StatusMethodNotAllowed), "method",
		fmt.Sprintf("method %.20q is not allowed for this path: use %s", r.Method, allow))
}

// probe captures the mux's response to an unrouted request.
type probe struct {
	header http.Header
	status int
}

func (p *probe) Header() http.Header         { return p.header }
func (p *probe) Write(b []byte) (int, error) { return len(b), nil }
func (p *probe) WriteHeader(status int)      { p.status = status }

// isLocal reports whether this member serves r from its own state.
func (s *Server) isLocal(op Operation, r *http.Request) bool {
	return op.Routing == RouteLocal || op.Method == http.MethodGet && r.URL.Query().Get("consistency") == "stale"
}

// readBody buffers the request body, enforcing the size and time limits.
func (s *Server) readBody(w http.ResponseWriter, r *http.Request) error {
	if r.Body == nil || r.Body == http.NoBody {
		return nil
	}
	// Only test recorders lack deadline support.
	rc := http.NewResponseController(w)
	_ = rc.SetReadDeadline(time.Now().Add(s.limiters.Load().bodyTimeout))
	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	_ = rc.SetReadDeadline(time.Time{})
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		return fleet.NewError(fleet.ErrTooLarge, "body", "the body exceeds %d bytes", maxBody)
	case errors.Is(err, os.ErrDeadlineExceeded):
		w.Header().Set("Connection", "close")
		return newProblem(http.StatusRequestTimeout, kindOf(http.StatusRequestTimeout), "body",
			fmt.Sprintf("the body did not arrive within %s", s.limiters.Load().bodyTimeout))
	case err != nil:
		return newProblem(http.StatusBadRequest, kindOf(http.StatusBadRequest), "body", "the body is truncated")
	}
	r.ContentLength, r.TransferEncoding = int64(len(b)), nil
	r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(b)), nil }
	r.Body, err = r.GetBody()
	return err
}

func (s *Server) handlePanic(w *recorder, r *http.Request, c *Caller, v any) {
	if err, ok := v.(error); ok && errors.Is(err, http.ErrAbortHandler) {
		return
	}
	s.o.Telemetry.Logger.ErrorContext(r.Context(), "request panicked", "request_id", c.RequestID, "method", r.Method,
		"path", r.URL.Path,
		"panic", fmt.Sprint(v), "stack", string(debug.Stack()))
	if w.status == 0 {
		writeProblem(w, problem(fmt.Errorf("panic: %v", v), *c))
	}
}

// logRequest records the metrics and log entry for a request. It logs neither the query nor any header.
func (s *Server) logRequest(r *http.Request, c *Caller, status int, d time.Duration) {
	s.metrics.observe(r.Context(), r.Method, status, d, r.URL.Query().Has("index"))
	s.o.Telemetry.Logger.DebugContext(r.Context(), "request", "request_id", c.RequestID, "method", r.Method,
		"path", r.URL.Path,
		"status", status, "duration", d, "source", c.Source, "actor", c.Name())
}

// recorder records the response status, which is 0 until the header is written.
type recorder struct {
	http.ResponseWriter
	status int
}

// Status returns the status sent to the client.
func (r *recorder) Status() int {
	if r.status == 0 {
		return http.StatusOK
	}
	return r.status
}

func (r *recorder) WriteHeader(status int) {
	if r.status == 0 && status >= 200 {
		r.status = status
	}
	r.ResponseWriter.WriteHeader(status)
}

func (r *recorder) Write(b []byte) (int, error) {
	if r.status == 0 {
		r.status = http.StatusOK
	}
	return r.ResponseWriter.Write(b)
}

// Unwrap lets http.ResponseController flush.
func (r *recorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }

// headerTrace is the W3C Trace Context header of requests and responses.
const headerTrace = "Traceparent"

// startSpan starts the request's span, continuing the caller's trace if present, and stores the trace ID in c.
func (s *Server) startSpan(r *http.Request, c *Caller) (context.Context, trace.Span) {
	ctx := propagation.TraceContext{}.Extract(r.Context(), propagation.HeaderCarrier(r.Header))
	ctx, span := s.o.Telemetry.Tracer.Start(ctx, r.Method, trace.WithSpanKind(trace.SpanKindServer))
	if id := span.SpanContext().TraceID(); id.IsValid() {
		c.traceID = id.String()
	}
	return ctx, span
}

// traceparent returns the Traceparent value for the span in ctx.
func traceparent(ctx context.Context) string {
	h := http.Header{}
	propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(h))
	return h.Get(headerTrace)
}

type metrics struct {
	requests      metric.Int64Counter
	nodesRejected metric.Int64Counter
	seconds       metric.Float64Histogram
}

func newMetrics(t *observability.Telemetry) metrics {
	return metrics{
		requests:      t.Counter("edgefleet_api_requests_total"),
		nodesRejected: t.Counter("edgefleet_api_node_requests_rejected_total"),
		seconds:       t.Histogram("edgefleet_api_request_seconds"),
	}
}

func (m metrics) observe(ctx context.Context, method string, status int, d time.Duration, blocking bool) {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete:
	default:
		method = "other" // bound the label's cardinality
	}
	m.requests.Add(ctx, 1,
		metric.WithAttributes(attribute.String("method", method), attribute.String("status", strconv.Itoa(status))))
	if blocking {
		return // the caller chooses the duration of a blocking query
	}
	m.seconds.Record(ctx, d.Seconds(), metric.WithAttributes(attribute.String("method", method)))
}

// maxDepth limits the nesting of a request body. Valid requests have fewer than 8 levels.
const maxDepth = 32

// unmarshal is json.Unmarshal but rejects duplicate keys. Decoders disagree on which duplicate wins, so the validated
// value could differ from the value used. Like encoding/json, it compares keys case-insensitively.
func unmarshal(b []byte, v any) error {
	if _, first := v.(*any); first { // huma decodes each body twice: into any for validation, then into its type
		if err := checkDuplicateKeys(b); err != nil {
			return err
		}
	}
	return json.Unmarshal(b, v)
}

// checkDuplicateKeys rejects duplicate keys and excessive nesting. It leaves other errors to json.Unmarshal.
func checkDuplicateKeys(b []byte) error {
	type level struct {
		names map[string]bool // nil in an array
		key   bool            // the next token is a key
	}
	var open []level
	dec := json.NewDecoder(bytes.NewReader(b))
	for {
		tok, err := dec.Token()
		if err != nil {
			return nil //nolint:nilerr // EOF, or a syntax error that json.Unmarshal reports
		}
		top := len(open) - 1
		if name, ok := tok.(string); ok && top >= 0 && open[top].key {
			fold := strings.ToLower(name)
			if open[top].names[fold] {
				return fmt.Errorf("duplicate key %.64q in a JSON object", name)
			}
			open[top].names[fold], open[top].key = true, false
			continue
		}
		if top >= 0 && open[top].names != nil {
			open[top].key = true // a key follows this value
		}
		switch tok {
		case json.Delim('{'):
			open = append(open, level{names: map[string]bool{}, key: true})
		case json.Delim('['):
			open = append(open, level{})
		case json.Delim('}'), json.Delim(']'):
			open = open[:top]
		}
		if len(open) > maxDepth {
			return fmt.Errorf("the body is nested deeper than %d levels", maxDepth)
		}
	}
}
