package api

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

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
		err := fleet.NewError(fleet.ErrUnavailable, "", "this member is serving %d node requests (limit %d, or %d per caller): try another member, or retry later", c.open, c.max, max(1, c.max/nodeShareDivisor))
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
