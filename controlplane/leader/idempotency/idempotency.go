// Package idempotency implements the leader loop that deletes expired idempotency keys.
//
// Without quorum, expired keys stay in the state, but the state machine no longer honors them.
package idempotency

import (
	"context"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
)

// The loop runs once per interval and deletes up to batchSize keys per command.
const (
	interval  = time.Minute
	batchSize = 4096
)

// Loop deletes expired idempotency keys.
type Loop struct {
	State    *state.Store
	Proposer leader.Proposer
	Now      func() time.Time
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		if err := l.deleteExpired(ctx); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (l *Loop) deleteExpired(ctx context.Context) error {
	for ctx.Err() == nil {
		now := l.Now()
		if len(l.State.Read().ExpiredIdempotency(now, 1)) == 0 {
			return nil
		}
		if _, err := l.Proposer.Propose(ctx, leader.Header("idempotency", now),
			command.IdempotencyKeysExpire{Before: now, Limit: batchSize}); err != nil {
			return fmt.Errorf("delete expired idempotency keys: %w", err)
		}
	}
	return nil
}
