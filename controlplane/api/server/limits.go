package server

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/edgefleet/edgefleet/fleet"
)

// Limits limits the requests to a member. A caller is a token, a node or an anonymous address. Zero means unlimited,
// unless a field has a default.
type Limits struct {
	// Rate is the sustained number of requests per second, and Burst the token bucket size.
	Rate, Burst int
	// Concurrency is the maximum number of in-flight requests per caller. Streams and blocking queries have separate
	// limits.
	Concurrency int
	// Nodes is the maximum number of in-flight enrollments, renewals, polls and blob downloads across all nodes.
	Nodes int
	// Blocking and BlockingPerCaller limit the concurrent blocking queries. They default to 2048 and 128.
	Blocking, BlockingPerCaller int
	// BodyTimeout limits the time to receive a request body. It defaults to 10 seconds.
	BodyTimeout time.Duration
}

// limiters enforces a set of Limits.
type limiters struct {
	callers     *callerLimiter
	nodes       *nodeLimiter
	blocking    *blockingLimiter
	bodyTimeout time.Duration
}

// SetLimits replaces the limits. Earlier requests do not count toward the new limits.
func (s *Server) SetLimits(l Limits) {
	s.limiters.Store(&limiters{
		callers:     newCallerLimiter(l),
		nodes:       newNodeLimiter(l.Nodes),
		blocking:    newBlockingLimiter(cmp.Or(l.Blocking, maxBlocking), cmp.Or(l.BlockingPerCaller, maxBlockingPerCaller)),
		bodyTimeout: cmp.Or(l.BodyTimeout, bodyTimeout),
	})
}

// InFlight returns the number of requests that count toward Limits.Nodes and Limits.Blocking.
func (s *Server) InFlight() (nodes, blocking int) {
	l := s.limiters.Load()
	l.nodes.mu.Lock()
	defer l.nodes.mu.Unlock()
	l.blocking.mu.Lock()
	defer l.blocking.mu.Unlock()
	return l.nodes.open, l.blocking.total
}

// maxCallers limits the individually tracked callers. Further callers share a bucket.
const maxCallers = 100_000

// overflowKey is the bucket shared by callers beyond maxCallers.
const overflowKey = ""

// callerLimiter enforces the rate and concurrency limits of each caller.
type callerLimiter struct {
	limits Limits

	mu      sync.Mutex
	buckets map[string]*callerBucket
	swept   time.Time
}

type callerBucket struct {
	rate *rate.Limiter
	open int
}

func newCallerLimiter(l Limits) *callerLimiter {
	return &callerLimiter{limits: l, buckets: map[string]*callerBucket{}}
}

// limitKey returns the caller's rate limit key. It is empty for members, which are exempt, and for forwarded requests,
// which were already counted.
func (c Caller) limitKey() string {
	switch {
	case c.forwarded, c.Member != "":
		return ""
	case c.Token.ID != "":
		return "token/" + string(c.Token.ID)
	case c.Node != "":
		return "node/" + string(c.Node)
	}
	p := sourcePrefix(c.Source)
	if p == (netip.Prefix{}) {
		return "address/unknown"
	}
	return "address/" + p.String()
}

// acquire admits a request, or fails if a limit is reached. Call release when the request ends. Long-running requests
// do not count toward the concurrency limit.
func (l *callerLimiter) acquire(key string, long bool, now time.Time) (release func(), err error) {
	if key == "" {
		return func() {}, nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.bucket(key, now)
	if l.limits.Concurrency > 0 && !long && c.open >= l.limits.Concurrency {
		err := fleet.NewError(fleet.ErrRateLimited, "",
			"this caller has reached its limit of %d concurrent requests on this member: send fewer at a time, or "+
				"raise api_concurrency", c.open)
		return nil, retryError{err, time.Second}
	}
	if l.limits.Rate > 0 {
		r := c.rate.ReserveN(now, 1)
		if wait := r.DelayFrom(now); !r.OK() || wait > 0 {
			r.CancelAt(now)
			err := fleet.NewError(fleet.ErrRateLimited, "",
				"this caller exceeds %d requests per second on this member: slow down, or raise api_rate and api_burst",
				l.limits.Rate)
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

// nodeShareDivisor limits a single caller to one eighth of the node slots.
const nodeShareDivisor = 8

// A rejected node is told to retry after one to five seconds. The jitter spreads out the retries.
const nodeRetryAfter, nodeRetryJitter = time.Second, 4 * time.Second

// nodeLimiter limits the concurrent requests of all nodes, so that a thundering herd after an outage leaves capacity
// for operators and customers. A rejected node tries another member or retries later.
type nodeLimiter struct {
	max int // 0 means unlimited

	mu        sync.Mutex
	open      int
	perCaller map[string]int
}

func newNodeLimiter(limit int) *nodeLimiter {
	return &nodeLimiter{max: limit, perCaller: map[string]int{}}
}

// acquire takes a slot. A forwarded request has an empty key and counts only toward the total.
func (c *nodeLimiter) acquire(key string) (release func(), err error) {
	if c.max <= 0 {
		return func() {}, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open >= c.max || key != "" && c.perCaller[key] >= max(1, c.max/nodeShareDivisor) {
		err := fleet.NewError(fleet.ErrUnavailable, "",
			"this member is serving %d node requests (limit %d, or %d per caller): try another member, or retry later",
			c.open, c.max, max(1, c.max/nodeShareDivisor))
		return nil, retryError{err, nodeRetryAfter + rand.N(nodeRetryJitter)}
	}
	c.open++
	c.perCaller[key]++
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.open--
		if c.perCaller[key]--; c.perCaller[key] == 0 {
			delete(c.perCaller, key)
		}
	}, nil
}

// authLimiter counts authentication failures per address and per token in fixed windows. An address with too many
// failures is blocked. A token is never blocked, so that an attacker cannot lock out its owner: only attempts with a
// wrong secret get a rate limit error.
type authLimiter struct {
	mu     sync.Mutex
	start  time.Time
	count  map[netip.Prefix]int
	tokens map[fleet.TokenID]int
}

const (
	// maxSourceFailures is the number of failures per window after which an address is blocked.
	maxSourceFailures = 20
	authWindow        = time.Minute
	// maxTokenFailures is the number of wrong secrets per token and window after which further wrong secrets get a rate
	// limit error.
	maxTokenFailures = 100
)

// maxSources limits the addresses and tokens tracked per window. Further keys are not counted.
const maxSources = 100_000

func newAuthLimiter() *authLimiter {
	return &authLimiter{count: map[netip.Prefix]int{}, tokens: map[fleet.TokenID]int{}}
}

// sourcePrefix returns the prefix that counts as a single source: an IPv4 address or an IPv6 /64.
func sourcePrefix(source string) netip.Prefix {
	addr, err := netip.ParseAddr(source)
	if err != nil {
		return netip.Prefix{}
	}
	bits := 64
	if addr = addr.Unmap().WithZone(""); addr.Is4() {
		bits = 32
	}
	p, _ := addr.Prefix(bits) // bits is valid for the address
	return p
}

// check rejects a source with too many failures.
func (l *authLimiter) check(source string, now time.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.advanceWindow(now)
	if l.count[sourcePrefix(source)] < maxSourceFailures {
		return nil
	}
	err := fleet.NewError(fleet.ErrRateLimited, "token", "too many failed authentications from this address: wait a minute")
	return retryError{err, l.start.Add(authWindow).Sub(now)}
}

func (l *authLimiter) advanceWindow(now time.Time) {
	if now.Sub(l.start) > authWindow {
		l.start = now
		clear(l.count)
		clear(l.tokens)
	}
}

// recordFailure counts a failure for source and, if given, token. It returns an error if the token is over its limit.
func (l *authLimiter) recordFailure(source string, token fleet.TokenID, now time.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.advanceWindow(now)
	increment(l.count, sourcePrefix(source))
	if token == "" {
		return nil
	}
	increment(l.tokens, token)
	if l.tokens[token] <= maxTokenFailures {
		return nil
	}
	err := fleet.NewError(fleet.ErrRateLimited, "token", "too many failed authentications with this token: wait a minute")
	return retryError{err, l.start.Add(authWindow).Sub(now)}
}

func increment[K comparable](m map[K]int, k K) {
	if len(m) < maxSources || m[k] > 0 {
		m[k]++
	}
}
