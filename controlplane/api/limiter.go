package api

import (
	"net/netip"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// authLimiter counts authentication failures per address and per token in fixed windows. An address with too many
// failures is blocked. A token is never blocked, so that an attacker cannot lock out its owner. Only wrong secrets for
// it are rate-limited.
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
	// maxTokenFailures is the number of wrong secrets for a token per window after which they are rate-limited.
	maxTokenFailures = 100
)

// maxSources limits the addresses and tokens tracked per window. Further keys are not counted.
const maxSources = 100_000

func newAuthLimiter() *authLimiter {
	return &authLimiter{count: map[netip.Prefix]int{}, tokens: map[fleet.TokenID]int{}}
}

// sourcePrefix returns the prefix that counts as a single source: an IPv4 address or an IPv6 /64.
func sourcePrefix(source string) netip.Prefix {
	a, err := netip.ParseAddr(source)
	if err != nil {
		return netip.Prefix{}
	}
	bits := 64
	if a = a.Unmap().WithZone(""); a.Is4() {
		bits = 32
	}
	p, _ := a.Prefix(bits) // bits is valid for the address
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
