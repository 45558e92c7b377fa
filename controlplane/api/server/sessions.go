package server

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// errTokenRevoked cancels an in-flight request whose token expired or was revoked.
var errTokenRevoked = fleet.NewError(fleet.ErrUnauthenticated, "token", "the API token has expired or was revoked")

// sessions tracks in-flight reads. Streams and blocking queries can last hours and must end with their token.
type sessions struct {
	mu   sync.Mutex
	last uint64
	open map[uint64]session
}

type session struct {
	token  fleet.TokenID
	cancel context.CancelCauseFunc
}

func newSessions() *sessions { return &sessions{open: map[uint64]session{}} }

// add returns a context that is canceled when the token becomes inactive. The caller must call remove.
func (s *sessions) add(ctx context.Context, token fleet.TokenID) (inner context.Context, remove func()) {
	inner, cancel := context.WithCancelCause(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.last++
	id := s.last
	s.open[id] = session{token, cancel}
	return inner, func() {
		s.mu.Lock()
		delete(s.open, id)
		s.mu.Unlock()
		cancel(nil)
	}
}

// sweep cancels the sessions of inactive tokens.
func (s *sessions) sweep(isActive func(fleet.TokenID) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	known := map[fleet.TokenID]bool{}
	for _, o := range s.open {
		ok, seen := known[o.token]
		if !seen {
			ok = isActive(o.token)
			known[o.token] = ok
		}
		if !ok {
			o.cancel(errTokenRevoked)
		}
	}
}

// withSession ties a read to its token. Mutations recheck the token when they are applied.
func (s *Server) withSession(ctx context.Context, method string, c *Caller) (inner context.Context, remove func()) {
	if c.Token.ID == "" || method != http.MethodGet {
		return ctx, func() {}
	}
	return s.sessions.add(ctx, c.Token.ID)
}

// SweepSessions cancels the in-flight reads of tokens that have expired or been revoked.
func (s *Server) SweepSessions() {
	s.sessions.sweep(func(id fleet.TokenID) bool {
		_, ok := s.ActiveToken(id)
		return ok
	})
}

// revocationCause returns the authentication error that canceled ctx, if there is one, and err otherwise.
func revocationCause(ctx context.Context, err error) error {
	if ctx.Err() != nil && errors.Is(context.Cause(ctx), fleet.ErrUnauthenticated) {
		return context.Cause(ctx)
	}
	return err
}

// sweepInterval is how often sessions are checked for expired tokens.
const sweepInterval = 5 * time.Second

// WatchSessions cancels the sessions of inactive tokens until ctx is done.
func (s *Server) WatchSessions(ctx context.Context) {
	for ctx.Err() == nil {
		ws := s.o.State.Watch(state.Tokens, state.Users) // before the sweep, so that no change is missed
		s.SweepSessions()
		wait, cancel := context.WithTimeout(ctx, sweepInterval)
		_ = ws.WatchCtx(wait) // a timeout starts the next sweep
		cancel()
	}
}
