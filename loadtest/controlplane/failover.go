package controlplane

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// ackTimeout limits the wait for the next acknowledged write.
const ackTimeout = 30 * time.Second

// retryDelay is a client's delay after a failed write.
const retryDelay = 2 * time.Millisecond

// failover repeatedly kills the leader with SIGKILL and measures the time until the next acknowledged write.
func (r *run) failover(ctx context.Context, w *rawClient) error {
	rounds := bench.Pick(r.env, 50, 4, 1)
	var durations bench.Samples
	for i := range rounds {
		leader, err := w.cluster.Leader(ctx)
		if err != nil {
			return err
		}
		d, err := r.killLeader(ctx, w, leader, i)
		if err != nil {
			return err
		}
		durations = append(durations, d)
		r.env.Logf("failover %d of %d: %.0f ms", i+1, rounds, bench.Millis(d))
		if err := leader.Start(ctx); err != nil {
			return err
		}
		if err := w.cluster.WaitCaughtUp(ctx); err != nil {
			return err
		}
	}
	durations.Sorted()
	note := fmt.Sprintf("from SIGKILL of the leader to the first acknowledged write through another member; %d kills", rounds)
	r.rep.Add("failover median", durations.Quantile(0.5).Seconds(), "s", report.AtMost(0.7), note)
	r.rep.Add("failover worst", durations.Max().Seconds(), "s", report.AtMost(1.2), note)
	return nil
}

// killLeader kills the leader and returns the time until a write is acknowledged. One client per remaining member
// retries a write until it succeeds. Retries are needed because a write fails if it was already forwarded to the dead
// leader. Other writes wait in the member until there is a new leader.
func (r *run) killLeader(ctx context.Context, w *rawClient, leader *localfleet.Member, round int) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, ackTimeout)
	defer cancel()
	others := w.cluster.Others(leader)
	if err := w.write(ctx, 0, round, others[0]); err != nil { // warm up the connection and verify that the cluster is healthy
		return 0, fmt.Errorf("write before the kill: %w", err)
	}
	start := time.Now()
	leader.Kill()
	acked := make(chan time.Duration, len(others))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for n, m := range others {
		wg.Go(func() {
			for i := round * 1000; ctx.Err() == nil; i++ {
				if w.write(ctx, n, i, m) == nil {
					acked <- time.Since(start)
					return
				}
				pauseFor(ctx, retryDelay)
			}
		})
	}
	select {
	case d := <-acked:
		return d, nil
	case <-ctx.Done():
		return 0, fmt.Errorf("no write was acknowledged within %s after killing %s", ackTimeout, leader.ID)
	}
}

func pauseFor(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}
