package bench

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// Load is a closed-loop load: each worker has one operation in flight.
type Load struct {
	Workers int
	// Warm is the duration of the warm-up, and For the duration of the measurement.
	Warm, For time.Duration
	// Do performs the worker's i-th operation.
	Do func(ctx context.Context, worker, i int) error
}

// Outcome is the result of a load.
type Outcome struct {
	Count, Errors int
	Seconds       float64
	// Latencies are the sorted latencies of the successful operations.
	Latencies Samples
	// FirstError is the first error that was recorded.
	FirstError error
}

// Rate returns the successful operations per second.
func (o Outcome) Rate() float64 {
	if o.Seconds == 0 {
		return 0
	}
	return float64(o.Count) / o.Seconds
}

// Run runs the load until it finishes or ctx is done.
func (l Load) Run(ctx context.Context) (Outcome, error) {
	var (
		wg        sync.WaitGroup
		counting  atomic.Bool
		latencies = make([]Samples, l.Workers)
		errs      = make([]int, l.Workers)
		first     atomic.Pointer[error]
	)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	run, stop := context.WithCancel(ctx)
	defer stop()
	for w := range l.Workers {
		wg.Go(func() {
			for i := 0; run.Err() == nil; i++ {
				counts, start := counting.Load(), time.Now()
				err := l.Do(ctx, w, i)
				switch {
				case !counts || !counting.Load():
				case err != nil:
					errs[w]++
					first.CompareAndSwap(nil, &err)
				default:
					latencies[w] = append(latencies[w], time.Since(start))
				}
			}
		})
	}
	retry.Sleep(ctx, l.Warm)
	start := time.Now()
	counting.Store(true)
	retry.Sleep(ctx, l.For)
	counting.Store(false)
	out := Outcome{Seconds: time.Since(start).Seconds()}
	stop()
	wg.Wait()
	for w := range l.Workers {
		out.Latencies = append(out.Latencies, latencies[w]...)
		out.Errors += errs[w]
	}
	out.Count = len(out.Latencies)
	slices.Sort(out.Latencies)
	if e := first.Load(); e != nil {
		out.FirstError = *e
	}
	return out, context.Cause(ctx)
}

// Samples is a set of durations. Quantile and Max require it to be sorted.
type Samples []time.Duration

// Quantile returns the q-quantile by the nearest-rank method, or 0 if there are no samples.
func (s Samples) Quantile(q float64) time.Duration {
	if len(s) == 0 {
		return 0
	}
	i := int(math.Ceil(q*float64(len(s)))) - 1
	return s[min(max(i, 0), len(s)-1)]
}

// Max returns the largest sample.
func (s Samples) Max() time.Duration { return s.Quantile(1) }

// Sorted sorts in place and returns s.
func (s Samples) Sorted() Samples {
	slices.Sort(s)
	return s
}

// Millis converts a duration to milliseconds.
func Millis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
