package proxy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/ratelimit"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// clientAddr returns the client address of a request from peer. If peer is a trusted proxy, the client is the last
// X-Forwarded-For entry that is not a trusted proxy. Earlier entries are controlled by the client and ignored.
func (p *Proxy) clientAddr(peer netip.AddrPort, h http.Header) netip.AddrPort {
	client := netip.AddrPortFrom(peer.Addr().Unmap(), peer.Port())
	if len(p.options.TrustedProxies) == 0 {
		return client
	}
	hops := strings.Split(strings.Join(h["X-Forwarded-For"], ","), ",")
	for _, hop := range slices.Backward(hops) {
		if !slices.ContainsFunc(p.options.TrustedProxies, func(t netip.Prefix) bool { return t.Contains(client.Addr()) }) {
			break
		}
		a, err := netip.ParseAddr(strings.TrimSpace(hop))
		if err != nil {
			break
		}
		client = netip.AddrPortFrom(a.Unmap().WithZone(""), 0)
	}
	return client
}

// rejectDenylisted reports and rejects a request from a denylisted client without reading its body.
func (x *exchange) rejectDenylisted() error {
	in := x.input(x.head())
	x.reportDenied(in, fleet.AttackBlockedSource,
		fleet.MatchedRule{ID: "denylist", Message: "the client is on the denylist", Severity: "notice"})
	return x.blockRejection(waf.Decision{Block: true, Reason: rules.BlockedSource}, in)
}

// reportDenied counts and reports a request that an IP list or a rate limit stops. The sink samples floods of such
// events.
func (x *exchange) reportDenied(in waf.Input, kind fleet.AttackType, rule fleet.MatchedRule) {
	x.proxy.metrics.denied.Add(x.r.Context(), 1, byReason(string(kind)))
	in.Mode = x.mode
	ev := waf.DeniedEvent(in, kind, rule)
	if x.r.ContentLength != 0 && len(in.Request.Input().Body) == 0 {
		ev.Path = mask.Hidden // the body was not read, so secrets from it cannot be masked in the path
	}
	x.record(ev)
}

// rateKey identifies one counter of a rate limit.
type rateKey struct {
	rule fleet.RuleID
	key  string
}

// rateDelay is how long a request must wait to stay within a rate limit.
type rateDelay struct {
	wait    time.Duration
	limit   rules.Limit
	request *request.Request
}

// rateLimit applies the rate limits whose keys are in the request line and headers.
func (x *exchange) rateLimit(ctx context.Context, head *request.Request) error {
	delay, err := x.takeRate(head)
	if err != nil {
		return err
	}
	return x.waitForRate(ctx, delay)
}

// takeRate counts r under each key that the exchange was not yet counted under. Calls must not be concurrent.
func (x *exchange) takeRate(r *request.Request) (rateDelay, error) {
	var delay rateDelay
	for _, l := range x.host.Rules.Limits(r, x.start) {
		key := rateKey{l.Rule, l.Key}
		if _, counted := x.rateKeys[key]; counted {
			continue
		}
		if x.rateKeys == nil {
			x.rateKeys = map[rateKey]struct{}{}
		}
		if len(x.rateKeys) < maxSeen {
			x.rateKeys[key] = struct{}{}
		}
		wait, ok := x.proxy.limiter.take(x.snapshot.GroupKey, l, time.Now())
		if !ok {
			return rateDelay{}, x.rejectRateLimited(rateDelay{wait, l, r})
		}
		if wait > delay.wait {
			delay = rateDelay{wait, l, r}
		}
	}
	return delay, nil
}

// waitForRate delays the request, or rejects it if too many requests are already delayed.
func (x *exchange) waitForRate(ctx context.Context, delay rateDelay) error {
	if delay.wait == 0 {
		return nil
	}
	x.addWait(delay.wait, true)
	if x.proxy.limiter.wait(ctx, delay.wait, x.proxy.limits.Concurrent/4) {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return x.rejectRateLimited(delay)
}

func (x *exchange) rejectRateLimited(delay rateDelay) *rejection {
	rule := fleet.MatchedRule{ID: string(delay.limit.Rule), Message: "the request rate exceeds the limit", Severity: "notice"}
	x.reportDenied(x.input(x.withSmallBody(delay.request)), fleet.AttackRateLimit, rule)
	x.proxy.counters.forTenant(x.host.Tenant).blocked.Add(1)
	return &rejection{
		status:     cmp.Or(delay.limit.Status, http.StatusTooManyRequests),
		retryAfter: max(1, int(math.Ceil(delay.wait.Seconds()))),
	}
}

// withSmallBody returns r with the request body added, if the body is small and still unread. The event can then show
// the masked path; see reportDenied.
func (x *exchange) withSmallBody(r *request.Request) *request.Request {
	if x.body == nil || x.body.started.Load() || x.r.ContentLength < 0 || x.r.ContentLength > minBuffer ||
		expectsContinue(x.r) {
		return r
	}
	in := r.Input()
	var err error
	if in.Body, err = io.ReadAll(x.body); err != nil {
		return r
	}
	return request.Parse(in, request.Limits{Inflated: minBuffer}) // cheap enough to need no slot
}

// limiter enforces the tenants' rate limits.
type limiter struct {
	counter ratelimit.Counter
	// key is hashed into each counter ID; see keyring.GroupKey.CountingKey.
	key atomic.Pointer[countingKey]
	// waiting counts the delayed requests.
	waiting atomic.Int64
}

type countingKey struct {
	group keyring.GroupKey
	key   [32]byte
}

func (l *limiter) take(g keyring.GroupKey, limit rules.Limit, now time.Time) (time.Duration, bool) {
	k := l.key.Load()
	if k == nil || k.group != g {
		k = &countingKey{group: g}
		if g.Epoch != 0 {
			k.key, _ = g.CountingKey() // without a group key, counts are not shared between nodes
		}
		l.key.Store(k)
	}
	var buf [256]byte
	name := append(append(append(append(buf[:0], k.key[:]...), limit.Rule...), 0), limit.Key...)
	sum := sha256.Sum256(name)
	return l.counter.Take(binary.BigEndian.Uint64(sum[:]), limit.RateLimit, now)
}

// wait sleeps for d. It returns false if ctx ends or maxWaiting requests are already delayed.
func (l *limiter) wait(ctx context.Context, d time.Duration, maxWaiting int) bool {
	defer l.waiting.Add(-1)
	if l.waiting.Add(1) > int64(maxWaiting) {
		return false
	}
	retry.Sleep(ctx, d)
	return ctx.Err() == nil
}

// Busiest returns the rate limit keys with the highest counts since the last call.
func (p *Proxy) Busiest() []fleet.RateCount { return p.limiter.counter.Busiest() }

// MergeRateCounts applies the counts of other nodes for the keys that Busiest returned.
func (p *Proxy) MergeRateCounts(own, others []fleet.RateCount) { p.limiter.counter.Weigh(own, others) }
