package api

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// leaderFirstTimeout is how long a follower waits for the leader before it serves a poll locally.
const leaderFirstTimeout = 3 * time.Second

// errLeaderFailed reports a 5xx response from the leader.
var errLeaderFailed = errors.New("the leader returned a server error")

// errLeaderMoved reports that the target member is no longer the leader and took no action.
var errLeaderMoved = errors.New("the member is not the leader")

// forward proxies r to the leader. The body must be buffered so that it can be replayed.
func (a *API) forward(w http.ResponseWriter, r *http.Request, to fleet.MemberID, c caller, op operation) error {
	m, ok := a.view().Member(to)
	switch {
	case !ok && op.routing == routeLeaderFirst:
		a.mux.ServeHTTP(w, r)
		return nil
	case !ok:
		return notLeader("the leader %s is not known to this member yet; try again", to)
	}
	out := r
	if op.routing == routeLeaderFirst {
		ctx, cancel := context.WithTimeout(r.Context(), leaderFirstTimeout)
		defer cancel()
		out = r.WithContext(ctx)
	}
	var proxyErr error
	transport, wait := a.o.Forward, blockingQueryFrom(r.Context())
	if wait != nil {
		transport = a.o.ForwardBlocking
	}
	proxy := &httputil.ReverseProxy{
		Transport: transport,
		ErrorLog:  slog.NewLogLogger(a.o.Telemetry.Logger.Handler(), slog.LevelDebug),
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL.Scheme, p.Out.URL.Host, p.Out.Host = "https", m.API, m.API
			p.Out.Header.Set(headerForwarded, string(a.o.Member))
			p.Out.Header.Set(headerSource, c.source)
			p.Out.Header.Set(headerRequestID, c.requestID)
			p.Out.Header.Set(headerTrace, traceparent(r.Context()))
			p.Out.Header.Set(headerIdentity, c.identity())
			if wait != nil {
				p.Out.URL.RawQuery = wait.forwardQuery(p.Out.URL.Query())
			}
		},
		FlushInterval: -1,
		ModifyResponse: func(res *http.Response) error {
			if res.StatusCode == http.StatusUnauthorized {
				_ = a.recordAuthFailure(&c, nil) // only count the failure; the leader's response is returned
			}
			if op.routing == routeLeaderFirst && res.StatusCode >= http.StatusInternalServerError {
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
	a.o.Telemetry.Logger.Log(r.Context(), level, "failed to forward request to leader", "leader", to, "request_id", c.requestID, "err", proxyErr)
	if op.routing != routeLeaderFirst {
		var dial *net.OpError
		if errors.Is(proxyErr, errLeaderMoved) || r.Method == http.MethodGet || errors.As(proxyErr, &dial) && dial.Op == "dial" {
			return notLeader("the leader %s cannot be reached or has stepped down; try again", to)
		}
		return outcomeUnknownError{fleet.NewError(fleet.ErrUnavailable, "", "the leader %s cannot be reached; the outcome of the request is unknown", to)}
	}
	body, err := r.GetBody()
	if err != nil {
		return err
	}
	r.Body = body
	a.mux.ServeHTTP(w, r)
	return nil
}

// outcomeUnknownError marks an error after which a mutation may have taken effect.
type outcomeUnknownError struct{ error }

func (e outcomeUnknownError) Unwrap() []error { return []error{e.error, fleet.ErrOutcomeUnknown} }
