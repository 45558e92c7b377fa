package api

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
func (a *API) withSession(ctx context.Context, method string, c *caller) (inner context.Context, remove func()) {
	if c.token.ID == "" || method != http.MethodGet {
		return ctx, func() {}
	}
	return a.sessions.add(ctx, c.token.ID)
}

func (a *API) sweepSessions() {
	a.sessions.sweep(func(id fleet.TokenID) bool {
		_, ok := a.activeToken(id)
		return ok
	})
}

// revocationCause replaces err if the request was canceled because its token became inactive.
func revocationCause(ctx context.Context, err error) error {
	if ctx.Err() != nil && errors.Is(context.Cause(ctx), fleet.ErrUnauthenticated) {
		return context.Cause(ctx)
	}
	return err
}

const (
	// sweepInterval is how often sessions are checked for expired tokens.
	sweepInterval = 5 * time.Second
	// usageFlushInterval is how often token usage is persisted.
	usageFlushInterval = time.Minute
)

// Run cancels the sessions of inactive tokens and persists token usage until ctx is done.
func (a *API) Run(ctx context.Context) error {
	sweepTick, flushTick := time.NewTicker(sweepInterval), time.NewTicker(usageFlushInterval)
	defer sweepTick.Stop()
	defer flushTick.Stop()
	changed := make(chan struct{}, 1)
	stop := a.watchAccess(ctx, changed)
	defer stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
			a.sweepSessions()
		case <-sweepTick.C:
			a.sweepSessions()
		case <-flushTick.C:
			if err := a.FlushTokenUsage(ctx); err != nil {
				a.o.Telemetry.Logger.DebugContext(ctx, "failed to persist token usage", "err", err)
			}
		}
	}
}

// watchAccess signals changed whenever tokens or users change. stop waits for the watcher to exit.
func (a *API) watchAccess(ctx context.Context, changed chan<- struct{}) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			ws := a.o.State.Watch(state.Tokens, state.Users)
			select {
			case changed <- struct{}{}:
			default: // a signal is already pending
			}
			_ = ws.WatchCtx(ctx) // the loop checks ctx
		}
	}()
	return func() {
		cancel()
		<-done
	}
}
