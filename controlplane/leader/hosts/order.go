package hosts

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/hoststate"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/issuance"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// newOrder commits the key and CSR for the next certificate of h. The order is submitted to the CA later, possibly by
// another leader.
func (l *Loop) newOrder(ctx context.Context, h fleet.Host, cert *fleet.Certificate) error {
	generation := uint64(1)
	if cert != nil {
		generation = cert.Generation + 1
	}
	key, csr, spki, err := issuance.NewKeyAndCSR(h.Name)
	if err != nil {
		return err
	}
	encrypted, err := l.o.Sealer.Seal(key, keyring.CertKeyAAD(h.Tenant, h.Name, spki, generation))
	clear(key)
	if err != nil {
		return fmt.Errorf("encrypt key of %s: %w", h.Name, err)
	}
	id := make([]byte, 10)
	if _, err := rand.Read(id); err != nil {
		return fmt.Errorf("generate order ID: %w", err)
	}
	return l.propose(ctx, command.OrderPut{Put: command.Put{Create: true}, Order: fleet.OrderRecord{
		Order: fleet.Order{
			ID: fleet.OrderID(hex.EncodeToString(id)), Host: h.Name, Tenant: h.Tenant, Generation: generation,
			Challenge: h.Observed.Challenge, State: fleet.OrderQueued, NextAttempt: l.o.Now(),
		},
		Key: encrypted, CSR: csr, SPKI: spki,
	}})
}

// attemptOrder makes one attempt to obtain the certificate. It rechecks DNS first, because a failed validation counts
// against the CA's rate limits.
func (l *Loop) attemptOrder(
	ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr, o fleet.OrderRecord,
) result {
	if deferred := l.checkCAs(o, l.o.Now()); deferred != nil {
		return result{err: l.deferOrder(ctx, o, deferred)}
	}
	res := l.checkDNS(ctx, h, zone, edge)
	if res.err != nil || res.apply == nil {
		return res
	}
	observed := res.apply(h.Observed)
	if observed.Challenge == "" {
		ownership, now := observed.Ownership, l.o.Now()
		o.Problem, o.NextAttempt = hoststate.Problem(ownership.Reason, ownership.Message, ownership.Action),
			now.Add(l.s.Preflight(now.Sub(ownership.Since)))
		res.err = l.propose(ctx, command.OrderPut{Order: o})
		return res
	}
	rt, deferred := l.selectRoute(ctx, h, zone, edge, o, challengeTypes(observed.Challenge))
	if deferred != nil {
		res.err = l.deferOrder(ctx, o, deferred)
		return res
	}
	defer l.releaseRoute(rt)
	chain, err := l.issue(ctx, o, rt)
	if errors.Is(err, fleet.ErrTimeout) && rt.via != fleet.ChallengeDNS01 {
		// Too many nodes are late. Fall back to DNS-01, which needs no nodes, if the DCV record exists by now.
		recheck := l.checkDNS(ctx, h, zone, edge)
		if recheck.apply != nil && recheck.apply(h.Observed).Challenge == fleet.ChallengeDNS01 {
			if _, forbidden := l.selectChallenge(ctx, h, zone, edge, rt.ca,
				[]fleet.ChallengeType{fleet.ChallengeDNS01}); forbidden == nil {
				res, rt.via = recheck, fleet.ChallengeDNS01
				chain, err = l.issue(ctx, l.withProgress(o), rt)
			}
		}
	}
	res.err = l.finishAttempt(ctx, o, rt, chain, err)
	return res
}

// challengeTypes returns the challenge types to try, starting with best.
func challengeTypes(best fleet.ChallengeType) []fleet.ChallengeType {
	if best == fleet.ChallengeHTTP01 {
		return []fleet.ChallengeType{best, fleet.ChallengeTLSALPN01}
	}
	return []fleet.ChallengeType{best}
}

// finishAttempt stores the outcome of an attempt.
func (l *Loop) finishAttempt(ctx context.Context, o fleet.OrderRecord, rt route, chain []byte, err error) error {
	var deferred *deferral
	if errors.As(err, &deferred) {
		return l.deferOrder(ctx, o, deferred)
	}
	if ctx.Err() == nil {
		if err := l.updateCAState(ctx, rt.ca, o, err); err != nil {
			return err
		}
	}
	o.Challenge = rt.via
	if err == nil {
		err = l.commitCertificate(ctx, o, rt.ca, chain)
	}
	if err != nil {
		return l.recordFailure(ctx, o, rt.ca, err)
	}
	return nil
}

// issue obtains the certificate for an order from the CA and withdraws leftover challenges.
func (l *Loop) issue(ctx context.Context, o fleet.OrderRecord, rt route) (chain []byte, err error) {
	err = catchPanic(func() (err error) {
		chain, err = rt.ca.Issuer.Issue(ctx, l.buildRequest(o, rt))
		return err
	})
	if withdrawErr := l.o.Challenges.withdraw(ctx, o.Host); err == nil {
		err = withdrawErr
	}
	return chain, err
}

// withProgress returns o with the progress that has been stored since o was read.
func (l *Loop) withProgress(o fleet.OrderRecord) fleet.OrderRecord {
	if stored, ok := l.o.State.Read().Order(o.ID); ok {
		o.Submitted, o.URL, o.CA = stored.Submitted, stored.URL, stored.CA
	}
	return o
}

// buildRequest returns the request that starts or resumes o at the chosen CA. An order that is pending at another CA is
// abandoned.
func (l *Loop) buildRequest(o fleet.OrderRecord, rt route) issuance.Request {
	r := issuance.Request{
		Host: o.Host, Tenant: o.Tenant, CSR: o.CSR, ChallengeTypes: []fleet.ChallengeType{rt.via}, URL: o.URL,
		Submitted: o.Submitted,
		Save:      l.saveFunc(rt.ca, o),
	}
	if l.findCA(o.CA) != rt.ca {
		r.URL, r.Submitted = "", false
	}
	if c, ok := l.o.State.Read().Certificate(o.Host); ok && c.Source != fleet.SourceUploaded && l.findCA(c.CA) == rt.ca {
		r.Replaces = c.Chain
	}
	return r
}

// commitCertificate atomically stores the certificate and deletes the order.
func (l *Loop) commitCertificate(ctx context.Context, o fleet.OrderRecord, ca *CA, chain []byte) error {
	leaf, err := issuance.Describe(chain)
	if err != nil {
		return err
	}
	if before, ok := l.o.State.Read().Certificate(o.Host); ok {
		if err := issuance.CheckReplacement([]byte(before.Chain), chain, l.o.Roots, l.o.Now()); err != nil {
			return err
		}
	}
	c := fleet.CertificateRecord{Key: o.Key, Certificate: fleet.Certificate{
		Host: o.Host, Tenant: o.Tenant, Generation: o.Generation, Chain: string(chain), SPKI: leaf.SPKI,
		Serial: leaf.Serial, Issuer: leaf.Issuer, NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter, CA: ca.Directory,
	}}
	// A rejected commit counts as a failed attempt. Without the backoff, the order would be due again immediately.
	if _, err := l.o.Proposer.Propose(ctx, leader.Header(loopName, l.o.Now()),
		command.CertificateCommit{Order: o.ID, Certificate: c}); err != nil {
		return fmt.Errorf("commit certificate: %w", err)
	}
	l.planRenewal(ctx, c.Certificate)
	l.o.Telemetry.Logger.InfoContext(ctx, "certificate issued", "host", string(o.Host), "tenant", string(o.Tenant),
		"generation", o.Generation, "challenge", string(o.Challenge), "not_after", leaf.NotAfter)
	return nil
}

// recordFailure stores the error of a failed attempt and schedules the next attempt.
func (l *Loop) recordFailure(ctx context.Context, o fleet.OrderRecord, ca *CA, err error) error {
	if ctx.Err() != nil || errors.Is(err, fleet.ErrUnavailable) {
		return err // leadership was lost, and the next leader retries
	}
	o = l.withProgress(o)
	var p *issuance.Problem
	if errors.As(err, &p) && p.OrderEnded {
		o.Submitted, o.URL = false, ""
	}
	o.Attempts++
	reason, delay := l.classifyFailure(o.Attempts, err)
	now := l.o.Now()
	o.Problem, o.NextAttempt = hoststate.Problem(reason, problemText(err), ""), now.Add(delay)
	switch reason {
	case fleet.ReasonCARejected, fleet.ReasonCARejectedName, fleet.ReasonCAAForbidden:
		o.FailedValidations = append(o.RecentFailures(now), now)
		o.FailedValidations = o.FailedValidations[max(0, len(o.FailedValidations)-fleet.MaxOrderFailures):]
	case fleet.ReasonCAUnavailable:
		if deferred := l.checkCAs(o, now); deferred != nil {
			o.NextAttempt = deferred.until // wait for the CA's backoff
		} else if l.o.State.Read().CA(ca.Directory).IsUnavailable() {
			// A fallback CA is available. Retry before this CA's backoff ends, or the order would return to it.
			o.NextAttempt = now.Add(l.s.fallbackDelay())
		}
	}
	l.o.Telemetry.Logger.WarnContext(ctx, "certificate order failed", "host", string(o.Host), "tenant", string(o.Tenant),
		"ca", ca.Directory, "reason", reason, "attempts", o.Attempts, "next_attempt", o.NextAttempt, "err", err)
	return l.propose(ctx, command.OrderPut{Order: o})
}

// classifyFailure returns the reason code of err and the delay after the nth failed attempt.
func (l *Loop) classifyFailure(n int, err error) (reason string, wait time.Duration) {
	var p *issuance.Problem
	switch {
	case errors.As(err, &p):
		reason, wait = p.Reason(), l.s.retryDelay(n)
		if reason == fleet.ReasonCAUnavailable {
			wait = l.s.outageDelay(n)
		}
		if p.RetryAfter > 0 {
			wait = p.RetryAfter // no jitter, because the CA counts early requests
		}
		return reason, wait
	case errors.Is(err, fleet.ErrTimeout):
		return fleet.ReasonDeployPartial, l.s.outageDelay(n)
	}
	return fleet.ReasonCAUnavailable, l.s.outageDelay(n)
}

// problemText returns the message for users. For a CA error, it omits the wrapping context.
func problemText(err error) string {
	var p *issuance.Problem
	if errors.As(err, &p) {
		return p.Error()
	}
	return err.Error()
}

// checkDNS checks the DNS records of h.
func (l *Loop) checkDNS(ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr) result {
	var f fleet.DNSFinding
	err := catchPanic(func() (err error) {
		f, err = l.o.Resolver.CheckHost(ctx, h, zone, edge)
		return err
	})
	if ctx.Err() != nil {
		return result{}
	}
	if err != nil {
		v := fleet.DNSVerdict{Reason: fleet.ReasonDNSServfail, Message: err.Error()}
		f = fleet.DNSFinding{Certificate: v, Traffic: v}
	}
	now := l.o.Now()
	f = hoststate.AdjustForUpstreamCDN(h.Spec, f)
	return result{
		apply: func(o fleet.HostObserved) fleet.HostObserved { return hoststate.ApplyDNSCheck(o, f, now, l.s.Schedule) },
	}
}

// verify checks the deployed certificate with TLS handshakes.
func (l *Loop) verify(ctx context.Context, c fleet.Certificate, edges []netip.Addr) result {
	err := catchPanic(func() error { return l.o.Handshake(ctx, c.Host, c.SPKI, edges) })
	if ctx.Err() != nil {
		return result{}
	}
	now := l.o.Now()
	return result{apply: func(o fleet.HostObserved) fleet.HostObserved {
		return hoststate.ApplyHandshake(o, c.Generation, err, now, l.s.Schedule)
	}}
}

// catchPanic converts a panic into an error, so that one host cannot stop the loop.
func catchPanic(work func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("internal error: %v", p)
		}
	}()
	return work()
}
