package hosts

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

// CA is an ACME certificate authority. The first configured CA is used as long as it is available and CAA permits it.
type CA struct {
	// Directory is the URL of the ACME directory. It identifies the CA in the state.
	Directory string
	Issuer    Issuer
	// Identity returns the identity that CAA records must allow. If it is nil, CAA checking is left to the CA.
	Identity func(context.Context) (fleet.CAIdentity, error)
	Limits   Limits
}

const (
	// minCABackoff and maxCABackoff limit the time between probes of an unavailable CA. A probe is a single order.
	minCABackoff, maxCABackoff = 2 * time.Minute, 15 * time.Minute
	// probeWait is how long other orders wait for the outcome of a probe.
	probeWait = time.Minute
)

// deferral is the reason why an order cannot proceed yet, and the time to try again.
type deferral struct {
	reason, message, action string
	until                   time.Time
}

// Error implements error.
func (w *deferral) Error() string { return w.reason + ": " + w.message }

// route is the CA and challenge type chosen for an order.
type route struct {
	ca  *CA
	via fleet.ChallengeType
	// probe is set if the order tests whether an unavailable CA has recovered.
	probe bool
}

// findCA returns the CA with the given directory URL. It returns the first CA if the URL is empty or unknown, and nil
// if no CA is configured.
func (l *Loop) findCA(directory string) *CA {
	if len(l.o.CAs) == 0 {
		return nil
	}
	for i := range l.o.CAs {
		if l.o.CAs[i].Directory == directory {
			return &l.o.CAs[i]
		}
	}
	return &l.o.CAs[0]
}

// eligibleCAs returns the CAs that may serve o, in order of preference. A submitted order stays with its CA while that
// CA is available.
func (l *Loop) eligibleCAs(o fleet.OrderRecord) []*CA {
	if o.Submitted || o.URL != "" {
		if ca := l.findCA(o.CA); ca != nil && !l.o.State.Read().CA(ca.Directory).IsUnavailable() {
			return []*CA{ca}
		}
	}
	var out []*CA
	for i := range l.o.CAs {
		out = append(out, &l.o.CAs[i])
	}
	return out
}

// checkCA returns a deferral if o cannot be sent to ca now. If unavailable is true, the order may fall back to another
// CA.
func (l *Loop) checkCA(ca *CA, o fleet.OrderRecord, now time.Time) (w *deferral, unavailable bool) {
	a := l.o.State.Read().CA(ca.Directory)
	name := fleet.CAName(ca.Directory)
	switch {
	case now.Before(a.RateLimitedUntil):
		return &deferral{
			reason: fleet.ReasonCARateLimited, message: fmt.Sprintf("%s is rate limiting requests until %s: %s", name,
				formatTime(a.RateLimitedUntil), a.Problem), until: a.RateLimitedUntil,
		}, false
	case a.IsUnavailable() && (now.Before(a.RetryAfter) || l.isProbing(ca)):
		until := now.Add(l.s.scaled(probeWait))
		if now.Before(a.RetryAfter) {
			until = a.RetryAfter
		}
		// Spread the retries over one backoff period.
		until = until.Add(rand.N(max(a.Backoff, time.Second)))
		return &deferral{
			reason:  fleet.ReasonCAUnavailable,
			message: fmt.Sprintf("%s has been unavailable since %s: %s", name, formatTime(a.Since), a.Problem), until: until,
		}, true
	case o.URL == "":
		return l.checkBudget(ca, o, now), false
	}
	return nil, false
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// earliest returns the deferral that ends first. Either may be nil.
func earliest(a, b *deferral) *deferral {
	if a == nil || b != nil && b.until.Before(a.until) {
		return b
	}
	return a
}

// checkCAs returns nil if any eligible CA can accept o now, and the shortest deferral otherwise.
func (l *Loop) checkCAs(o fleet.OrderRecord, now time.Time) *deferral {
	if len(l.o.CAs) == 0 {
		return &deferral{
			reason: fleet.ReasonCAUnavailable, message: "no certificate authority is configured",
			action: "set acme.directory on every member, or upload a certificate: fleetctl cert upload " +
				string(o.Host), until: now.Add(l.s.scaled(maxCABackoff)),
		}
	}
	var first *deferral
	for _, ca := range l.eligibleCAs(o) {
		w, _ := l.checkCA(ca, o, now)
		if w == nil {
			return nil
		}
		first = earliest(first, w)
	}
	return first
}

// selectRoute chooses the first CA that passes the preflight checks and is available, and a challenge type for it. The
// caller must release the route with releaseRoute.
func (l *Loop) selectRoute(
	ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr, o fleet.OrderRecord,
	vias []fleet.ChallengeType,
) (route, *deferral) {
	var deferred, forbidden *deferral
	for _, ca := range l.eligibleCAs(o) {
		via, w := l.selectChallenge(ctx, h, zone, edge, ca, vias)
		if w != nil && w.reason != fleet.ReasonCAAForbidden {
			w.until = l.o.Now().Add(l.s.Preflight(l.o.Now().Sub(o.CreatedAt)))
			return route{}, w
		}
		if w != nil {
			w.until = l.o.Now().Add(l.s.Preflight(l.o.Now().Sub(o.CreatedAt)))
			forbidden = earliest(forbidden, w)
			continue
		}
		w, unavailable := l.checkCA(ca, o, l.o.Now())
		if w == nil {
			ok, probe := l.acquireCA(ca)
			if ok {
				return route{ca, via, probe}, nil
			}
			if w, unavailable = l.checkCA(ca, o, l.o.Now()); w == nil { // the probe has just finished
				w = &deferral{
					reason: fleet.ReasonCAUnavailable, message: "the certificate authority was unavailable",
					until: l.o.Now().Add(l.s.outageDelay(1)),
				}
			}
		}
		if deferred = earliest(deferred, w); !unavailable {
			break
		}
	}
	if deferred != nil {
		return route{}, deferred
	}
	return route{}, forbidden
}

// selectChallenge returns the first challenge type in vias that passes preflight for ca. If none does, it returns the
// first failure as a deferral without a time.
func (l *Loop) selectChallenge(
	ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr, ca *CA, vias []fleet.ChallengeType,
) (fleet.ChallengeType, *deferral) {
	var first *deferral
	for _, via := range vias {
		v := l.preflight(ctx, h, zone, edge, via, ca)
		if v.OK {
			return via, nil
		}
		if first == nil {
			first = &deferral{reason: v.Reason, message: v.Message, action: v.Action}
		}
		if v.Reason != fleet.ReasonHTTPUnreachable && v.Reason != fleet.ReasonCAAForbidden {
			break // other failures affect every challenge type
		}
	}
	return "", first
}

// isProbing reports whether an order is currently probing ca.
func (l *Loop) isProbing(ca *CA) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.probes[ca.Directory]
}

// acquireCA reports whether another order may be sent to ca. An unavailable CA admits only one order at a time, as a
// probe.
func (l *Loop) acquireCA(ca *CA) (ok, probe bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.o.State.Read().CA(ca.Directory).IsUnavailable() {
		return true, false
	}
	if l.probes[ca.Directory] {
		return false, false
	}
	l.probes[ca.Directory] = true
	return true, true
}

// releaseRoute releases the probe slot that acquireCA may have taken.
func (l *Loop) releaseRoute(rt route) {
	if !rt.probe {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.probes, rt.ca.Directory)
}

// updateCAState updates the stored state of ca from the outcome of an attempt, if it has changed.
func (l *Loop) updateCAState(ctx context.Context, ca *CA, o fleet.OrderRecord, err error) error {
	var p *issuance.Problem
	if err != nil && !errors.As(err, &p) {
		return nil // a local error does not reflect on the CA
	}
	// Serialize concurrent outcomes, so that each builds on the state stored by the last.
	l.caMu.Lock()
	defer l.caMu.Unlock()
	a, now := l.o.State.Read().CA(ca.Directory), l.o.Now()
	switch {
	case p != nil && p.Reason() == fleet.ReasonCARateLimited:
		until := now.Add(p.RetryAfter)
		if p.RetryAfter <= 0 || isDomainLimit(o.Host, p) || !until.After(a.RateLimitedUntil) {
			return nil
		}
		// also clears any outage, because the CA responded
		a = fleet.CAState{Directory: a.Directory, RateLimitedUntil: until, Problem: truncateProblem(p)}
	case p != nil && p.Reason() == fleet.ReasonCAUnavailable:
		if a.IsUnavailable() && now.Before(a.RetryAfter) {
			return nil // already backing off
		}
		l.recordCAFailure(&a, p, now)
	case a.Failures == 0:
		return nil
	default:
		a = fleet.CAState{Directory: a.Directory, RateLimitedUntil: a.RateLimitedUntil}
		l.o.Telemetry.Logger.InfoContext(ctx, "certificate authority recovered", "ca", ca.Directory)
	}
	if a.IsUnavailable() {
		l.o.Telemetry.Logger.WarnContext(ctx, "certificate authority unavailable", "ca", ca.Directory, "since", a.Since,
			"backoff_until", a.RetryAfter, "err", err)
	}
	if _, err := l.o.Proposer.Propose(ctx, leader.Header(loopName, now), command.CAObserve{CA: a}); err != nil {
		return fmt.Errorf("store state of CA %s: %w", ca.Directory, err)
	}
	return nil
}

// recordCAFailure counts a failed request. From the third consecutive failure on, it applies exponential backoff with
// jitter.
func (l *Loop) recordCAFailure(a *fleet.CAState, p *issuance.Problem, now time.Time) {
	if a.Failures == 0 {
		a.Since = now
	}
	a.Failures, a.Problem = min(a.Failures+1, fleet.CAFailureThreshold), truncateProblem(p)
	if !a.IsUnavailable() {
		return
	}
	a.Backoff = min(max(2*a.Backoff, l.s.scaled(minCABackoff)), l.s.scaled(maxCABackoff))
	a.RetryAfter = now.Add(a.Backoff/2 + rand.N(a.Backoff/2+1))
	if p.RetryAfter > 0 {
		a.RetryAfter = now.Add(p.RetryAfter)
	}
}

// isDomainLimit reports whether a rate limit applies only to the registered domain of h, rather than to the account.
func isDomainLimit(h fleet.HostName, p *issuance.Problem) bool {
	return strings.Contains(p.Detail, hostname.Registered(h))
}

func truncateProblem(p *issuance.Problem) string { return leader.Truncate(p.Error(), 300) }

// deferOrder stores the reason for deferring an order and the time of its next attempt.
func (l *Loop) deferOrder(ctx context.Context, o fleet.OrderRecord, w *deferral) error {
	if ctx.Err() != nil {
		return nil
	}
	o = l.withProgress(o)
	o.Problem, o.NextAttempt = hoststate.Problem(w.reason, w.message, w.action), w.until
	return l.propose(ctx, command.OrderPut{Order: o})
}

// Limits are the rate limits of a CA. Zero means unlimited.
type Limits struct {
	// Orders limits the orders of the account per three hours.
	Orders int
	// Failures limits the failed validations per name and hour.
	Failures int
	// Certificates limits the certificates per registered domain and week. Renewals are exempt.
	Certificates int
}

// Reserved returns the part of an order limit that is reserved for renewals, which take priority over new hosts.
func Reserved(orders int) int { return orders / 10 }

// checkBudget returns a deferral if creating o at ca would exceed a rate limit.
func (l *Loop) checkBudget(ca *CA, o fleet.OrderRecord, now time.Time) *deferral {
	v, limits := l.o.State.Read(), ca.Limits
	renewal := o.Generation > 1
	name := fleet.CAName(ca.Directory)
	if limit := limits.Orders; limit > 0 {
		if !renewal {
			limit -= Reserved(limit)
		}
		if n, availableAt := v.CA(ca.Directory).RecentOrders(now, limit); n >= limit {
			return rateLimited(availableAt,
				"the limit of %d orders per 3 hours at %s is reached (%d are reserved for renewals)", limits.Orders,
				name, Reserved(limits.Orders))
		}
	}
	if failed := o.RecentFailures(now); limits.Failures > 0 && len(failed) >= limits.Failures {
		return rateLimited(failed[len(failed)-limits.Failures].Add(fleet.FailureWindow),
			"%d validations of %s failed within an hour, the limit at %s", len(failed), o.Host, name)
	}
	if limits.Certificates > 0 && !renewal {
		domain := hostname.Registered(o.Host)
		if n, availableAt := CountIssued(v, ca.Directory, domain, now, limits.Certificates); n >= limits.Certificates {
			return rateLimited(availableAt, "%s has reached its weekly limit of %d certificates for %s", name, n, domain)
		}
	}
	return nil
}

func rateLimited(until time.Time, format string, args ...any) *deferral {
	return &deferral{reason: fleet.ReasonCARateLimited, message: fmt.Sprintf(format, args...), until: until}
}

// CountedUntil returns when c stops counting against its domain's limit at the given CA, or the zero time if it does
// not count. The window starts when the host's first certificate was stored. Renewals do not extend it.
func CountedUntil(c fleet.Certificate, directory string, now time.Time) time.Time {
	if at := c.CreatedAt.Add(fleet.CertificateWindow); c.CA == directory && now.Before(at) {
		return at
	}
	return time.Time{}
}

// CountIssued counts the certificates that a CA issued for a registered domain in the last week, excluding renewals. If
// the count has reached limit, it also returns when the oldest certificate leaves the window.
func CountIssued(v *state.View, directory, domain string, now time.Time, limit int) (n int, availableAt time.Time) {
	count := func(h fleet.HostName) {
		c, ok := v.Certificate(h)
		at := CountedUntil(c.Certificate, directory, now)
		if !ok || at.IsZero() {
			return
		}
		n++
		if availableAt.IsZero() || at.Before(availableAt) {
			availableAt = at
		}
	}
	count(fleet.HostName(domain))
	for h := range v.HostsBelow(fleet.HostName(domain)) {
		count(h.Name)
	}
	if n < limit {
		availableAt = time.Time{}
	}
	return n, availableAt
}

// saveFunc returns the Save callback of an issuance request. For a new order, it checks the budget and counts the order
// atomically.
func (l *Loop) saveFunc(ca *CA, o fleet.OrderRecord) func(context.Context, bool, string) error {
	return func(ctx context.Context, submitted bool, url string) error {
		if url == "" {
			l.caMu.Lock()
			defer l.caMu.Unlock()
			if w := l.checkBudget(ca, o, l.o.Now()); w != nil {
				return w
			}
		}
		progress := command.OrderProgress{ID: o.ID, Submitted: submitted, URL: url, CA: ca.Directory}
		if _, err := l.o.Proposer.Propose(ctx, leader.Header(loopName, l.o.Now()), progress); err != nil {
			return fmt.Errorf("commit order progress: %w", err)
		}
		return nil
	}
}

// preflight checks for problems that would fail validation, because the CA counts failed validations against its rate
// limits. If the CA's identity cannot be fetched, the checks run without it, so that the order can proceed and report
// the CA's error.
func (l *Loop) preflight(
	ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr, via fleet.ChallengeType, ca *CA,
) fleet.DNSVerdict {
	var identity fleet.CAIdentity
	if ca.Identity != nil {
		var err error
		if identity, err = ca.Identity(ctx); err != nil {
			l.o.Telemetry.Logger.DebugContext(ctx, "failed to get CAA identity of certificate authority", "host",
				string(h.Name), "err", err)
		}
	}
	v := fleet.DNSVerdict{}
	err := catchPanic(func() (err error) {
		v, err = l.o.Resolver.Preflight(ctx, h, zone, edge, via, identity)
		return err
	})
	if err != nil {
		return fleet.DNSVerdict{Reason: fleet.ReasonDNSServfail, Message: err.Error()}
	}
	return v
}
