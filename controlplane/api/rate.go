package api

import (
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/edgefleet/edgefleet/fleet"
)

// CallerLimits limits the requests of a caller to a member. A caller is a token, a node or an anonymous address. Zero
// means unlimited.
type CallerLimits struct {
	// Rate is the sustained number of requests per second, and Burst the token bucket size.
	Rate, Burst int
	// Concurrency is the maximum number of in-flight requests per caller. Streams and blocking queries have separate
	// limits.
	Concurrency int
	// Nodes is the maximum number of in-flight enrollments, renewals, polls and blob downloads across all nodes.
	Nodes int
}

// maxCallers limits the individually tracked callers. Further callers share a bucket.
const maxCallers = 100_000

// overflowKey is the bucket shared by callers beyond maxCallers.
const overflowKey = ""

// callerLimiter enforces the rate and concurrency limits of each caller.
type callerLimiter struct {
	limits CallerLimits

	mu      sync.Mutex
	buckets map[string]*callerBucket
	swept   time.Time
}

type callerBucket struct {
	rate *rate.Limiter
	open int
}

func newCallerLimiter(l CallerLimits) *callerLimiter {
	return &callerLimiter{limits: l, buckets: map[string]*callerBucket{}}
}

// limitKey returns the caller's rate limit key. It is empty for members, which are exempt, and for forwarded requests,
// which were already counted.
func (c caller) limitKey() string {
	switch {
	case c.forwarded, c.member != "":
		return ""
	case c.token.ID != "":
		return "token/" + string(c.token.ID)
	case c.node != "":
		return "node/" + string(c.node)
	}
	p := sourcePrefix(c.source)
	if p == (netip.Prefix{}) {
		return "address/unknown"
	}
	return "address/" + p.String()
}

// acquire admits a request. The caller must call release when it ends. Long-running requests do not count toward the
// concurrency limit.
func (l *callerLimiter) acquire(key string, long bool, now time.Time) (release func(), err error) {
	if key == "" {
		return func() {}, nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.bucket(key, now)
	if l.limits.Concurrency > 0 && !long && c.open >= l.limits.Concurrency {
		err := fleet.NewError(fleet.ErrRateLimited, "", "this caller has reached its limit of %d concurrent requests on this member: send fewer at a time, or raise api_concurrency", c.open)
		return nil, retryError{err, time.Second}
	}
	if l.limits.Rate > 0 {
		r := c.rate.ReserveN(now, 1)
		if wait := r.DelayFrom(now); !r.OK() || wait > 0 {
			r.CancelAt(now)
			err := fleet.NewError(fleet.ErrRateLimited, "", "this caller exceeds %d requests per second on this member: slow down, or raise api_rate and api_burst", l.limits.Rate)
			return nil, retryError{err, wait}
		}
	}
	if long {
		return func() {}, nil
	}
	c.open++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		c.open--
	}, nil
}

// bucket returns the bucket for key, creating it if needed.
func (l *callerLimiter) bucket(key string, now time.Time) *callerBucket {
	if c, ok := l.buckets[key]; ok {
		return c
	}
	if len(l.buckets) >= maxCallers && now.Sub(l.swept) > time.Second {
		l.swept = now
		for k, c := range l.buckets {
			if c.open == 0 && c.rate.TokensAt(now) >= float64(l.limits.Burst) {
				delete(l.buckets, k)
			}
		}
	}
	if len(l.buckets) >= maxCallers {
		key = overflowKey
		if c, ok := l.buckets[key]; ok {
			return c
		}
	}
	c := &callerBucket{rate: rate.NewLimiter(rate.Limit(l.limits.Rate), max(1, l.limits.Burst))}
	l.buckets[key] = c
	return c
}
