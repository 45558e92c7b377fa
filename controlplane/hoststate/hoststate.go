// Package hoststate implements the lifecycle state machine of a protected host. [Transitions] lists the allowed phase
// changes, [Schedule] sets the DNS check intervals, and [Messages] documents the reason codes. [Decide] computes a
// host's observed state and next actions.
//
// The package is pure: it has no clock, I/O or storage. The leader's host loop gathers the [Facts], executes the [Plan]
// and commits the result. If DNS, the CA or the nodes are unavailable, Decide keeps the working configuration and waits
// with a reason.
package hoststate

import (
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Facts is the input to Decide for one host.
type Facts struct {
	Host fleet.Host
	// Order is the current order and Cert is the current certificate. Either may be nil.
	Order *fleet.Order
	Cert  *fleet.Certificate
	// Attempting reports that an attempt of the order is in progress. Challenged reports that its challenge response is
	// published.
	Attempting, Challenged bool
	// Rekey reports that the certificate needs a new private key regardless of its expiry.
	Rekey bool
	// Edges is the certificate's deployment progress, or nil if it is not needed.
	Edges *Deployment
	Now   time.Time
}

// Plan lists the actions that are due for a host.
type Plan struct {
	// DNS checks the records, Order creates an order, Issue attempts it, and Handshake verifies the certificate on the
	// nodes.
	DNS, Order, Issue, Handshake bool
	// Wake is when the next action is due, or zero if none is scheduled.
	Wake time.Time
}

// isDue reports whether when is at or before now. If not, it sets Wake to when, unless Wake is already earlier.
func (p *Plan) isDue(when, now time.Time) (due bool) {
	if !when.After(now) {
		return true
	}
	if p.Wake.IsZero() || when.Before(p.Wake) {
		p.Wake = when
	}
	return false
}

// Decide returns a host's new observed state and the actions that are due, including the first certificate order and
// each renewal. The results of DNS checks and handshakes must already be applied with ApplyDNSCheck and ApplyHandshake.
func Decide(f Facts, s Schedule) (fleet.HostObserved, Plan) {
	o := f.Host.Observed
	var p Plan
	p.DNS = p.isDue(o.Routing.NextCheck, f.Now)
	if !usesACME(f) && o.Ownership.State == fleet.ConditionFalse {
		o.Ownership.State = fleet.ConditionWaiting // the missing record is needed only for orders
	}
	if to := targetPhase(f, o, s); !usesACME(f) && isUnmanagedTransition(o.Phase, to) {
		o.Phase = to
	} else {
		o.Phase = nextPhase(o.Phase, to)
	}
	detached := o.Phase == fleet.PhaseDetached
	p.scheduleExpiryNotice(f)
	renew := usesACME(f) && f.Cert != nil && f.Order == nil && (f.Rekey || p.isDue(f.Cert.RenewAt(), f.Now))
	p.Order = usesACME(f) && f.Order == nil && o.Challenge != "" && (f.Cert == nil || renew) && !detached
	p.Issue = usesACME(f) && f.Order != nil && p.isDue(f.Order.NextAttempt, f.Now) && !detached
	verified := f.Cert != nil && o.VerifiedGeneration == f.Cert.Generation
	switch {
	case f.Cert == nil && (!isPlainHTTP(f) || ServesPlainHTTP(o) || !IsOwnershipProven(o)) || verified:
	case !f.Edges.Complete():
		// Node reports wake the loop. Also poll, because this member may derive the bundle only after its manifest is
		// committed.
		p.isDue(f.Now.Add(s.scaled(handshakeRetryInterval)), f.Now)
	case f.Cert == nil:
	default:
		// A failed handshake waits for its retry time. A new certificate is verified immediately.
		p.Handshake = !isHandshakeFailure(o.Certificate) || p.isDue(o.Certificate.NextCheck, f.Now)
	}
	if o.Phase == fleet.PhaseMoved {
		p.isDue(o.Routing.Since.Add(s.scaled(dnsTimeout)), f.Now)
	}
	if o.Phase != targetPhase(f, o, s) {
		p.Wake = f.Now // more transitions are needed to reach the target
	}
	o.Certificate = updateCondition(o.Certificate, certificateCondition(f, verified), f.Now)
	o.PlainHTTP = isPlainHTTP(f) && o.Certificate.State == fleet.ConditionTrue
	o.Status = RollUp(o, f.Now, s)
	return o, p
}

// targetPhase returns the phase that the facts imply.
func targetPhase(f Facts, o fleet.HostObserved, s Schedule) fleet.HostPhase {
	switch verified := f.Cert != nil && o.VerifiedGeneration > 0; {
	case isPlainHTTP(f) && IsOwnershipProven(o):
		return plainTargetPhase(f, o, s)
	case verified && isMoved(o.Routing):
		if o.Phase == fleet.PhaseDetached || f.Now.Sub(o.Routing.Since) >= s.scaled(dnsTimeout) {
			return fleet.PhaseDetached
		}
		return fleet.PhaseMoved
	case verified && (f.Order != nil || o.VerifiedGeneration != f.Cert.Generation):
		return fleet.PhaseRenewing
	case verified:
		return fleet.PhaseActive
	case f.Cert != nil:
		return fleet.PhaseDeploying
	case o.Ownership.State == fleet.ConditionUnknown && o.Challenge == "" && f.Order == nil:
		return fleet.PhaseClaimed
	case o.Challenge == "":
		return fleet.PhasePendingDNS
	case f.Order == nil || isPreflightProblem(f.Order.Problem):
		return fleet.PhasePreflight
	case f.Attempting && f.Challenged:
		return fleet.PhaseValidating
	case f.Attempting && (o.Phase == fleet.PhaseValidating || o.Phase == fleet.PhaseIssuing):
		return fleet.PhaseIssuing
	}
	return fleet.PhaseOrdering
}

// isMoved reports whether a previously correct record now points elsewhere. A proxied record or a failed lookup is
// inconclusive.
func isMoved(routing fleet.Condition) bool {
	return routing.State == fleet.ConditionFalse && (routing.Reason == fleet.ReasonDNSMissing ||
		routing.Reason == fleet.ReasonDNSWrongTarget)
}

// RollUp derives a host's summary status from its phase, its conditions and their age.
func RollUp(o fleet.HostObserved, now time.Time, s Schedule) fleet.HostStatus {
	c := o.Certificate
	bad := c.State == fleet.ConditionFalse
	switch {
	case o.Phase == fleet.PhaseDetached:
		return fleet.StatusSuspended
	case bad && (c.Reason == fleet.ReasonRenewalBlocked || c.Reason == fleet.ReasonUploadNeeded ||
		c.Reason == fleet.ReasonCARejectedName || c.Reason == fleet.ReasonCAAForbidden),
		c.State == fleet.ConditionWaiting && o.Phase == fleet.PhasePendingDNS &&
			o.Ownership.State == fleet.ConditionWaiting && now.Sub(o.Ownership.Since) > s.scaled(dnsTimeout):
		return fleet.StatusFailed
	case bad, c.Reason == fleet.ReasonRenewalBlocked, c.Reason == fleet.ReasonUploadNeeded && o.VerifiedGeneration > 0,
		o.Ownership.State == fleet.ConditionFalse, o.Routing.State == fleet.ConditionFalse,
		// clients may be getting the same handshake failure
		o.Phase == fleet.PhaseRenewing && isHandshakeFailure(c) && now.Sub(c.Since) >= s.scaled(time.Minute):
		return fleet.StatusAttention
	case (o.Phase == fleet.PhaseActive || o.Phase == fleet.PhaseRenewing) && o.Routing.State == fleet.ConditionTrue:
		return fleet.StatusActive
	}
	return fleet.StatusPending
}

// Equal reports whether two observed states are equal.
func Equal(a, b fleet.HostObserved) bool {
	return a.Phase == b.Phase && a.Status == b.Status && a.Challenge == b.Challenge &&
		a.VerifiedGeneration == b.VerifiedGeneration &&
		a.PlainHTTP == b.PlainHTTP &&
		equalConditions(a.Ownership, b.Ownership) && equalConditions(a.Certificate, b.Certificate) &&
		equalConditions(a.Routing, b.Routing)
}

func equalConditions(a, b fleet.Condition) bool {
	return a.State == b.State && a.Reason == b.Reason && a.Message == b.Message && a.Action == b.Action &&
		a.Since.Equal(b.Since) && a.NextCheck.Equal(b.NextCheck)
}

// updateCondition returns c as the successor of old. It preserves Since if the state and reason are unchanged, or if an
// unknown condition becomes waiting. It also fills in the default action for the reason code.
func updateCondition(old, c fleet.Condition, now time.Time) fleet.Condition {
	if m, ok := Lookup(c.Reason); ok && c.Action == "" && m.Responsible != fleet.ResponsibleNone {
		c.Action = m.Action
	}
	c.Since = now
	same := old.State == c.State && old.Reason == c.Reason
	if first := old.State == fleet.ConditionUnknown && c.State == fleet.ConditionWaiting; (same || first) &&
		!old.Since.IsZero() {
		c.Since = old.Since
	}
	return c
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

func expiredMessage(c *fleet.Certificate) string {
	return fmt.Sprintf("the certificate expired at %s", formatTime(c.NotAfter))
}
