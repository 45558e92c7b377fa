// Package retry provides the delays of retry and polling loops: exponential backoff, jitter, and a sleep that a context
// interrupts. The loops stay with the callers, which differ in the errors that they retry and in what else wakes them.
//
// A [Backoff] keeps its state in memory. A delay that must survive a restart or a leader change is computed from a
// stored attempt count instead.
package retry

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/cenkalti/backoff/v5"
)

// Sleep waits for d. It returns false if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}

// Jitter returns a uniformly random duration between low*d and high*d, so that processes that failed together do not
// retry together.
func Jitter(d time.Duration, low, high float64) time.Duration {
	return time.Duration(float64(d) * (low + rand.Float64()*(high-low)))
}

// Backoff is a sequence of delays that double up to a limit. It is not safe for concurrent use.
type Backoff struct {
	delays backoff.ExponentialBackOff
}

// NewBackoff returns a Backoff whose first delay is initial.
func NewBackoff(initial, limit time.Duration) *Backoff {
	return &Backoff{backoff.ExponentialBackOff{InitialInterval: initial, MaxInterval: limit, Multiplier: 2}}
}

// Next returns the next delay, without jitter.
func (b *Backoff) Next() time.Duration { return b.delays.NextBackOff() }

// Wait sleeps for the next delay. It returns false if ctx is done first.
func (b *Backoff) Wait(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Reset restarts the sequence at the initial delay.
func (b *Backoff) Reset() { b.delays.Reset() }
