package server

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// leaderFirstTimeout is how long a follower waits for the leader before it serves a RouteLeaderFirst request locally.
const leaderFirstTimeout = 3 * time.Second

// errLeaderFailed reports a 5xx response from the leader.
var errLeaderFailed = errors.New("the leader returned a server error")

// errLeaderMoved reports that the target member is no longer the leader and took no action.
var errLeaderMoved = errors.New("the member is not the leader")

// forward proxies r to the leader. If that fails, a RouteLeaderFirst request is served locally. The body must be
// buffered so that it can be replayed.
func (s *Server) forward(w http.ResponseWriter, r *http.Request, to fleet.MemberID, c Caller, op Operation) error {
	m, ok := s.view().Member(to)
	switch {
	case !ok && op.Routing == RouteLeaderFirst:
		s.mux.ServeHTTP(w, r)
		return nil
	case !ok:
		return NotLeader("the leader %s is not known to this member yet; try again", to)
	}
	out := r
	if op.Routing == RouteLeaderFirst {
		ctx, cancel := context.WithTimeout(r.Context(), leaderFirstTimeout)
		defer cancel()
		out = r.WithContext(ctx)
	}
	var proxyErr error
	transport, wait := s.o.Forward, blockingQueryFrom(r.Context())
	if wait != nil {
		transport = s.o.ForwardBlocking
	}
	proxy := &httputil.ReverseProxy{
		Transport: transport,
		ErrorLog:  slog.NewLogLogger(s.o.Telemetry.Logger.Handler(), slog.LevelDebug),
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL.Scheme, p.Out.URL.Host, p.Out.Host = "https", m.API, m.API
			p.Out.Header.Set(headerForwarded, string(s.o.Member))
			p.Out.Header.Set(headerSource, c.Source)
			p.Out.Header.Set(headerRequestID, c.RequestID)
			p.Out.Header.Set(headerTrace, traceparent(r.Context()))
			p.Out.Header.Set(headerIdentity, c.Identity())
			if wait != nil {
				p.Out.URL.RawQuery = wait.forwardQuery(p.Out.URL.Query())
			}
		},
		FlushInterval: -1,
		ModifyResponse: func(res *http.Response) error {
			if res.StatusCode == http.StatusUnauthorized {
				_ = s.recordAuthFailure(&c, nil) // only count the failure; the leader's response is returned
			}
			if op.Routing == RouteLeaderFirst && res.StatusCode >= http.StatusInternalServerError {
				return errLeaderFailed
			}
			if res.Header.Get(headerNotLeader) != "" {
				return errLeaderMoved
			}
			for _, h := range []string{headerRequestID, headerTrace, "Cache-Control", "X-Content-Type-Options"} {
				w.Header().Del(h) // the leader's response sets these
			}
			return nil
		},
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) { proxyErr = err },
	}
	proxy.ServeHTTP(w, out)
	if proxyErr == nil {
		return nil
	}
	level := slog.LevelWarn
	if errors.Is(proxyErr, errLeaderMoved) {
		level = slog.LevelDebug
	}
	s.o.Telemetry.Logger.Log(r.Context(), level, "failed to forward request to leader", "leader", to, "request_id",
		c.RequestID, "err", proxyErr)
	if op.Routing != RouteLeaderFirst {
		var dial *net.OpError
		if errors.Is(proxyErr, errLeaderMoved) || r.Method == http.MethodGet ||
			errors.As(proxyErr, &dial) && dial.Op == "dial" {
			return NotLeader("the leader %s cannot be reached or has stepped down; try again", to)
		}
		return outcomeUnknownError{
			fleet.NewError(fleet.ErrUnavailable, "",
				"the leader %s cannot be reached; the outcome of the request is unknown", to),
		}
	}
	body, err := r.GetBody()
	if err != nil {
		return err
	}
	r.Body = body
	s.mux.ServeHTTP(w, r)
	return nil
}

// outcomeUnknownError marks an error after which a mutation may have taken effect.
type outcomeUnknownError struct{ error }

func (e outcomeUnknownError) Unwrap() []error { return []error{e.error, fleet.ErrOutcomeUnknown} }

// headerNotLeader tells the forwarding member that this member is not the leader and took no action.
const headerNotLeader = "Edgefleet-Not-Leader"

// Backoff between attempts to reach the leader during a leadership change.
const (
	initialForwardBackoff = 2 * time.Millisecond
	maxForwardBackoff     = 25 * time.Millisecond
)

// serveOnLeader serves r locally if this member is the leader, and forwards it otherwise. It retries during a
// leadership change, which hides the change from the caller. Only reads and requests that were certainly not proposed
// are retried.
func (s *Server) serveOnLeader(w http.ResponseWriter, r *http.Request, c *Caller, op Operation) error {
	timeout := leaderWaitTimeout
	if q := blockingQueryFrom(r.Context()); q != nil {
		timeout += time.Until(q.until)
	}
	retryCtx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	backoff := retry.NewBackoff(initialForwardBackoff, maxForwardBackoff)
	for {
		err := s.tryLeader(w, r, c, op)
		if c.forwarded || !errors.Is(err, fleet.ErrNotLeader) {
			return err
		}
		if !backoff.Wait(retryCtx) {
			return err
		}
		if c.unknown { // reauthenticate, because this member may have become the leader
			fresh := Caller{RequestID: c.RequestID, traceID: c.traceID}
			_ = s.identify(&fresh, r) // tryLeader reports the error
			*c = fresh
		}
	}
}

// tryLeader makes one attempt to serve r on the leader. fleet.ErrNotLeader means that nothing was proposed and no
// response was written.
func (s *Server) tryLeader(w http.ResponseWriter, r *http.Request, c *Caller, op Operation) error {
	leader, self := s.Leader(r.Context(), !c.forwarded)
	r = r.WithContext(context.WithValue(r.Context(), callerKey{}, *c))
	if r.GetBody != nil {
		var err error
		if r.Body, err = r.GetBody(); err != nil {
			return err
		}
	}
	switch {
	case !self && leader != "" && !c.forwarded:
		return s.forward(w, r, leader, *c, op)
	case !self && c.forwarded:
		return NotLeader("member %s is not the leader", s.o.Member)
	case !self:
		return fleet.NewError(fleet.ErrUnavailable, "",
			"the control plane has no leader: read with ?consistency=stale, or retry later")
	case c.unknown:
		if err := s.verifyLeader(r.Context()); err != nil {
			return err // the next leader may know the caller
		}
		now := Caller{RequestID: c.RequestID}
		return s.recordAuthFailure(&now, cmp.Or(s.identify(&now, r), error(errCallerJustKnown)))
	case r.Method == http.MethodGet:
		return s.serveLinearizable(w, r, op)
	}
	if err := s.o.Consensus.WaitCaughtUp(r.Context()); err != nil {
		return asRetryable(err)
	}
	t := &attempt{ResponseWriter: w, header: w.Header().Clone()}
	ctx, err := s.withIdempotency(r.Context(), r, op, *c)
	if err != nil {
		return err
	}
	r = r.WithContext(context.WithValue(ctx, attemptKey{}, t))
	s.mux.ServeHTTP(t, r)
	if t.retry {
		return NotLeader("member %s is no longer the leader", s.o.Member)
	}
	t.commitHeader()
	return nil
}

// serveLinearizable serves a linearizable read on the leader.
func (s *Server) serveLinearizable(w http.ResponseWriter, r *http.Request, op Operation) error {
	if err := rejectMaxAge(r); err != nil {
		return err
	}
	return s.serveRead(w, r, op, func() error {
		index, err := s.o.Consensus.ReadIndex(r.Context())
		if err != nil {
			return asRetryable(err)
		}
		s.setIndexHeaders(w, index)
		return nil
	})
}

// verifyLeader returns nil if this member is the leader and has applied everything acknowledged before the call.
func (s *Server) verifyLeader(ctx context.Context) error {
	_, err := s.o.Consensus.ReadIndex(ctx)
	return asRetryable(err)
}

// confirmRejection verifies leadership before a mutation is rejected based on local state. A deposed leader may have
// stale state, so the request is then retried on the new leader.
func (s *Server) confirmRejection(ctx context.Context, err error) error {
	t, ok := ctx.Value(attemptKey{}).(*attempt)
	if !ok || t.proposed || t.started || errors.Is(err, fleet.ErrNotLeader) {
		return err
	}
	return cmp.Or(s.verifyLeader(ctx), err)
}

// asRetryable marks ErrUnavailable from a step without side effects as safe to retry on the leader.
func asRetryable(err error) error {
	if errors.Is(err, fleet.ErrUnavailable) {
		return notLeaderError{err}
	}
	return err
}

// NotLeader returns an error after which the request can safely be retried on the leader.
func NotLeader(format string, args ...any) error {
	return notLeaderError{fleet.NewError(fleet.ErrUnavailable, "", format, args...)}
}

// notLeaderError adds fleet.ErrNotLeader to an error.
type notLeaderError struct{ error }

func (e notLeaderError) Unwrap() []error { return []error{e.error, fleet.ErrNotLeader} }

// attempt is the ResponseWriter for a mutation that may have to be retried on another member. It discards the response
// if the handler lost leadership before proposing.
type attempt struct {
	http.ResponseWriter
	header  http.Header
	started bool
	// proposed reports that the Raft log may contain the request's command. retry reports that nothing was proposed and
	// that the request must be retried on the new leader.
	proposed, retry bool
}

// errCallerJustKnown reports that the caller's credentials reached this member only after it tried to authenticate the
// request.
var errCallerJustKnown = fleet.NewError(fleet.ErrUnavailable, "",
	"this member has only just received the caller's credentials; try again")

type attemptKey struct{}

// Header implements http.ResponseWriter.
func (t *attempt) Header() http.Header { return t.header }

// WriteHeader implements http.ResponseWriter.
func (t *attempt) WriteHeader(status int) {
	if t.retry {
		return
	}
	t.commitHeader()
	t.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (t *attempt) Write(b []byte) (int, error) {
	if t.retry {
		return len(b), nil
	}
	t.commitHeader()
	return t.ResponseWriter.Write(b)
}

// Unwrap lets http.ResponseController set deadlines.
func (t *attempt) Unwrap() http.ResponseWriter { return t.ResponseWriter }

func (t *attempt) commitHeader() {
	if !t.started {
		t.started = true
		h := t.ResponseWriter.Header()
		clear(h)
		maps.Copy(h, t.header)
	}
}

// markFailed records a handler error and reports whether the request will be retried.
func (t *attempt) markFailed(err error) bool {
	t.retry = !t.proposed && !t.started && errors.Is(err, fleet.ErrNotLeader)
	return t.retry
}

// retryOnLeader records err and reports whether the request will be retried on another member.
func retryOnLeader(ctx context.Context, err error) bool {
	t, ok := ctx.Value(attemptKey{}).(*attempt)
	return ok && t.markFailed(err)
}

// trackedConsensus records proposals in the request's attempt. It also rejects a proposal if the caller's token became
// inactive after authentication, because a client can delay its request by sending the body slowly.
type trackedConsensus struct {
	Consensus
	checkToken func(ctx context.Context) error
}

// markProposed records that the log may have changed, unless err is fleet.ErrNotLeader.
func markProposed(ctx context.Context, err error) {
	if t, ok := ctx.Value(attemptKey{}).(*attempt); ok && !errors.Is(err, fleet.ErrNotLeader) {
		t.proposed = true
	}
}

// Propose implements Consensus.
func (w trackedConsensus) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	if err := w.checkToken(ctx); err != nil {
		return nil, err
	}
	obj, err := w.Consensus.Propose(ctx, h, b)
	markProposed(ctx, err)
	return obj, err
}

// Admit implements Consensus.
func (w trackedConsensus) Admit(ctx context.Context, id fleet.MemberID, addr string, known func() error) error {
	err := w.Consensus.Admit(ctx, id, addr, known)
	markProposed(ctx, err)
	return err
}

// Remove implements Consensus.
func (w trackedConsensus) Remove(ctx context.Context, id fleet.MemberID, retire func() error) error {
	err := w.Consensus.Remove(ctx, id, retire)
	markProposed(ctx, err)
	return err
}
