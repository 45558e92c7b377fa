package idempotency_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/fsm/fsmtest"
	"github.com/edgefleet/edgefleet/controlplane/leader/idempotency"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// cluster applies proposals to a real state machine.
type cluster struct {
	raft *fsmtest.Log
	// fail, if set, is returned by every proposal.
	fail atomic.Pointer[error]
}

func (c *cluster) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	if err := c.fail.Load(); err != nil {
		return nil, *err
	}
	return c.raft.Propose(ctx, h, b)
}

func TestLoop_DeletesExpiredKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := state.New()
		tx := s.Write()
		const n = 5_000 // needs more than one batch
		for i := range uint64(n) {
			tx.PutIdempotency(fleet.IdempotencyRecord{
				Caller: "a", Key: fmt.Sprint(i), Expires: time.Now().Add(time.Hour), Index: i + 1, Seq: i + 1,
			})
		}
		tx.PutIdempotency(fleet.IdempotencyRecord{
			Caller: "b", Key: "later", Expires: time.Now().Add(2 * time.Hour), Index: n + 1, Seq: 1,
		})
		tx.SetIndex(n + 1)
		tx.Commit()
		c := &cluster{raft: fsmtest.NewLog(s)}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- (&idempotency.Loop{State: s, Proposer: c, Now: time.Now}).Run(ctx) }()
		remaining := func() int { return len(s.Read().ExpiredIdempotency(time.Now().Add(24*time.Hour), 2*n)) }
		time.Sleep(59 * time.Minute)
		synctest.Wait()
		if l := remaining(); l != n+1 {
			t.Errorf("got %d keys before expiry, want %d", l, n+1)
		}
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if l := remaining(); l != 1 {
			t.Errorf("got %d keys, want 1", l)
		}
		lost := errors.New("no quorum")
		c.fail.Store(&lost)
		time.Sleep(2 * time.Hour)
		if err := <-done; !errors.Is(err, lost) {
			t.Errorf("Run returned %v, want the proposal error", err)
		}
		cancel()
	})
}
