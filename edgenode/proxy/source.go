package proxy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/ratelimit"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/mask"
	"github.com/edgefleet/edgefleet/fleet/request"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// clientOf is the client of a request that came from peer: peer itself, unless it is a proxy that the operator trusts. Then it is
// the last address of X-Forwarded-For that none of those proxies has; what stands before it is the client's own claim.
func (p *Proxy) clientOf(peer netip.AddrPort, h http.Header) netip.AddrPort {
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

func (x *exchange) input(source rules.Source, body []byte, truncated bool) waf.Input {
	return waf.Input{
		Tenant: x.host.Tenant, Host: x.name, Mode: x.host.Mode, Rules: x.host.Rules, RulesMissing: x.host.RulesMissing,
		FailPolicy: x.host.FailPolicy, Sensitivity: x.host.Sensitivity, Managed: x.snapshot.Managed, Source: source, ClientAddr: x.client, Now: x.start,
		Request: request.Parse(request.Input{
			Method: x.r.Method, Scheme: x.scheme, Proto: x.r.Proto, Host: string(x.name), URI: target(x.r),
			Header: x.r.Header, Body: body, Truncated: truncated, ClientIP: x.client.Addr(), Instance: x.host.Instance,
			PreservePath: x.host.Forwarding.PreservePath,
		}, request.Limits{}),
	}
}

// denied answers a client on the denylist, before its body is read; false: the mode lets it go on.
func (x *exchange) denied(ctx context.Context) bool {
	in := x.input(rules.SourceDeny, nil, false)
	d := x.proxy.options.Judge.Judge(ctx, in)
	if !d.Block {
		return false
	}
	in.Mode = d.Mode.Mode
	x.stopped(in, fleet.AttackBlockedSource, fleet.MatchedRule{ID: "denylist", Message: "the client is on the denylist", Severity: "notice"})
	if x.r.ContentLength != 0 { // the body is not read, so no mask knows which of its secrets are in the path too
		x.events[len(x.events)-1].Path = mask.Hidden
	}
	x.block(d, in)
	return true
}

// stopped counts and reports a request that a list or a rate limit stops. A flood of them becomes no flood of events: the sink
// keeps the first few that are alike, and counts the others.
func (x *exchange) stopped(in waf.Input, kind fleet.AttackType, rule fleet.MatchedRule) {
	x.proxy.metrics.stopped.Add(x.r.Context(), 1, byReason(string(kind)))
	x.events = append(x.events, waf.Stopped(in, kind, rule))
}

// paced counts the request by the tenant's rate limits. It may have to wait; false: it is answered.
func (x *exchange) paced(ctx context.Context, in waf.Input) bool {
	limits := in.Rules.Limits(in.Request, in.Now)
	if len(limits) == 0 {
		return true
	}
	in.Mode = in.Rules.Mode(in.Mode, "", in.Request, in.Now).Mode
	if !rules.Analyses(in.Mode, in.Source) {
		return true
	}
	var longest time.Duration
	slowest := limits[0]
	for _, l := range limits {
		wait, ok := x.proxy.limiter.take(x.snapshot.GroupKey, l, time.Now())
		if !ok {
			x.tooFast(in, l, wait)
			return false
		}
		if wait > longest {
			longest, slowest = wait, l
		}
	}
	if longest == 0 {
		return true
	}
	x.waited += longest
	if !x.proxy.limiter.wait(ctx, longest, x.proxy.limits.Concurrent/4) {
		if x.r.Context().Err() != nil {
			x.abandon()
		}
		x.tooFast(in, slowest, longest)
		return false
	}
	return true
}

func (x *exchange) tooFast(in waf.Input, l rules.Limit, wait time.Duration) {
	x.stopped(in, fleet.AttackRateLimit, fleet.MatchedRule{ID: string(l.Rule), Message: "requests come faster than the rule allows", Severity: "notice"})
	x.proxy.counters.of(x.host.Tenant).blocked.Add(1)
	seconds := strconv.Itoa(max(1, int(math.Ceil(wait.Seconds()))))
	writePage(x.w, x.r, cmp.Or(l.Status, http.StatusTooManyRequests), x.id, [2]string{"Retry-After", seconds})
}

// limiter counts by the tenants' rate limits.
type limiter struct {
	counter ratelimit.Counter
	// key names what is counted; see keyring.GroupKey.CountingKey.
	key atomic.Pointer[countingKey]
	// waiting counts the requests that wait for their turn.
	waiting atomic.Int64
}

type countingKey struct {
	of  keyring.GroupKey
	key [32]byte
}

func (l *limiter) take(g keyring.GroupKey, limit rules.Limit, now time.Time) (time.Duration, bool) {
	k := l.key.Load()
	if k == nil || k.of != g {
		k = &countingKey{of: g}
		if g.Epoch != 0 {
			k.key, _ = g.CountingKey() // without one, nodes do not know each other's counts
		}
		l.key.Store(k)
	}
	var buf [256]byte
	name := append(append(append(append(buf[:0], k.key[:]...), limit.Rule...), 0), limit.Key...)
	sum := sha256.Sum256(name)
	return l.counter.Take(binary.BigEndian.Uint64(sum[:]), limit.RateLimit, now)
}

// wait returns after d; false at the end of ctx, or if most requests wait already.
func (l *limiter) wait(ctx context.Context, d time.Duration, most int) bool {
	defer l.waiting.Add(-1)
	if l.waiting.Add(1) > int64(most) {
		return false
	}
	wait(ctx, d)
	return ctx.Err() == nil
}

// Busiest are the keys that rate limits counted most since the last call.
func (p *Proxy) Busiest() []fleet.Counted { return p.limiter.counter.Busiest() }

// Weigh takes what other nodes counted of the keys that Busiest returned.
func (p *Proxy) Weigh(own, others []fleet.Counted) { p.limiter.counter.Weigh(own, others) }
