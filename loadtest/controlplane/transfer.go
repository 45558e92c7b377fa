package controlplane

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// transferClients is the number of concurrent writers. transferSettle is the delay before and after each transfer.
const (
	transferClients = 8
	transferSettle  = 300 * time.Millisecond
)

// transfer measures the longest gap between acknowledged writes during a planned leadership transfer, while clients
// write through every member. No write may fail, and clients do not retry.
func (r *run) transfer(ctx context.Context, w *rawClient) error {
	rounds := bench.Pick(r.env, 30, 5, 1)
	r.env.Logf("planned transfers")
	if err := w.transferLeadership(ctx); err != nil {
		r.rep.Fail("planned transfer", "ms", "leadership transfer failed: "+err.Error())
		return nil //nolint:nilerr // recorded as a failed check
	}
	if err := w.cluster.WaitCaughtUp(ctx); err != nil {
		return err
	}
	acks := newAcks()
	run, stop := context.WithCancel(ctx)
	defer stop()
	var clients sync.WaitGroup
	for n := range transferClients {
		clients.Go(func() {
			for i := 0; run.Err() == nil; i++ {
				acks.add(w.write(ctx, n, i, w.cluster.All[n%len(w.cluster.All)]), time.Now())
			}
		})
	}
	var gaps bench.Samples
	var failed error
	for range rounds {
		pauseFor(run, transferSettle)
		start := time.Now()
		if failed = w.transferLeadership(run); failed != nil {
			break
		}
		pauseFor(run, transferSettle)
		gaps = append(gaps, acks.longestGap(start, time.Now()))
	}
	stop()
	clients.Wait()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if failed != nil {
		r.rep.Fail("planned transfer", "ms", failed.Error())
		return nil
	}
	gaps.Sorted()
	note := fmt.Sprintf(
		"longest gap between acknowledged writes around a transfer; %d transfers, %d clients writing through all members",
		rounds, transferClients)
	r.rep.Add("planned transfer median", bench.Millis(gaps.Quantile(0.5)), "ms", report.AtMost(50), note)
	r.rep.Add("planned transfer worst", bench.Millis(gaps.Max()), "ms", report.AtMost(250), note)
	note = fmt.Sprintf("of %d writes, without retries", len(acks.times)+acks.errors)
	if acks.first != nil {
		note += "; first error: " + acks.first.Error()
	}
	r.rep.Add("requests failed by a transfer", float64(acks.errors), "requests", report.AtMost(0), note)
	return nil
}

// transferLeadership requests a leadership transfer to any other member.
func (w *rawClient) transferLeadership(ctx context.Context) error {
	leader, err := w.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	return w.do(ctx, workers-1, leader, http.MethodPost, "/v1/cluster/transfer-leader", `{}`)
}

// acks records the times of acknowledged writes and counts failures.
type acks struct {
	mu     sync.Mutex
	times  []time.Time
	errors int
	first  error
}

func newAcks() *acks { return &acks{} }

func (a *acks) add(err error, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err == nil {
		a.times = append(a.times, now)
		return
	}
	a.errors++
	if a.first == nil {
		a.first = err
	}
}

// longestGap returns the longest gap between acknowledgments that overlaps the interval [from, to].
func (a *acks) longestGap(from, to time.Time) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	slices.SortFunc(a.times, time.Time.Compare)
	last, longest := from, time.Duration(0)
	for _, t := range a.times {
		if t.Before(from) {
			last = t
			continue
		}
		longest = max(longest, t.Sub(last))
		if last = t; t.After(to) {
			break
		}
	}
	if last.Before(to) {
		longest = max(longest, to.Sub(last))
	}
	return longest
}
