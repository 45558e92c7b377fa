package dns

import (
	"hash/maphash"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	// clientBuckets is the size of the client hash table. Colliding clients share a bucket, which bounds memory under
	// spoofing.
	clientBuckets = 1 << 14
	// slip makes every nth rate-limited query get a TC response instead of being dropped. A real client retries over
	// TCP, and a spoofed query gains no amplification.
	slip = 2
)

// verdict is the rate limiter's decision for a query.
type verdict int

const (
	pass verdict = iota
	truncate
	drop
)

// bucket is a token bucket with a burst of twice its rate.
type bucket struct {
	tokens float64
	last   time.Time
	denied uint64
}

func (b *bucket) take(now time.Time, rate float64) bool {
	if b.last.IsZero() {
		b.tokens, b.last = 2*rate, now
	}
	if d := now.Sub(b.last).Seconds(); d > 0 {
		b.tokens, b.last = min(2*rate, b.tokens+d*rate), now
	}
	if b.tokens < 1 {
		b.denied++
		return false
	}
	b.tokens--
	return true
}

// limiter limits the response rate per UDP client network, which mitigates reflection attacks. It also limits the total
// query rate.
type limiter struct {
	perClient, total float64
	exempt           []netip.Prefix
	seed             maphash.Seed

	mu      sync.Mutex
	all     bucket
	clients [clientBuckets]bucket
}

func newLimiter(perClient, total int, exempt []netip.Prefix) *limiter {
	return &limiter{perClient: float64(perClient), total: float64(total), exempt: exempt, seed: maphash.MakeSeed()}
}

// admit decides how to handle a query. TCP clients cannot spoof their address and only count toward the total. Queries
// over the client limit do not count toward the total, so one client cannot starve the others.
func (l *limiter) admit(client netip.Addr, udp bool, now time.Time) verdict {
	client = client.Unmap().WithZone("")
	for _, p := range l.exempt {
		if p.Contains(client) {
			return pass
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	v := pass
	if b := &l.clients[maphash.Comparable(l.seed, prefix(client))%clientBuckets]; udp && !b.take(now, l.perClient) {
		if v = truncate; b.denied%slip != 0 {
			return drop
		}
	}
	if v == pass && !l.all.take(now, l.total) {
		return drop
	}
	return v
}

// prefix returns the /24 or /56 network of a, which must be unmapped and have no zone.
func prefix(a netip.Addr) netip.Prefix {
	bits := 24
	if a.Is6() {
		bits = 56
	}
	p, _ := a.Prefix(bits) // only fails for the zero address, for which the zero prefix is a valid key
	return p
}

// boundedListener immediately closes connections over its limit. Each connection costs a goroutine, and resolvers
// retry.
type boundedListener struct {
	net.Listener
	slots chan struct{}
}

// Accept returns the next connection within the limit.
func (l *boundedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		select {
		case l.slots <- struct{}{}:
			return &boundedConn{Conn: c, release: sync.OnceFunc(func() { <-l.slots })}, nil
		default:
			_ = c.Close() // over the limit
		}
	}
}

// boundedConn releases its slot on Close.
type boundedConn struct {
	net.Conn
	release func()
}

// Close closes the connection.
func (c *boundedConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}
