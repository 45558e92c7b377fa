package hoststate

import (
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// usesACME reports whether the control plane orders the host's certificates. It does not if they are uploaded or
// disabled.
func usesACME(f Facts) bool {
	return f.Host.Spec.Certificate == fleet.CertificateACME && (f.Cert == nil || !f.Cert.IsUploaded())
}

// isPlainHTTP reports whether the host is configured to be served without a certificate.
func isPlainHTTP(f Facts) bool {
	return f.Host.Spec.Certificate == fleet.CertificateNone && f.Cert == nil
}

// ServesPlainHTTP reports whether all nodes have acknowledged that they serve the host without a certificate.
func ServesPlainHTTP(o fleet.HostObserved) bool {
	return o.Certificate.State == fleet.ConditionTrue && o.PlainHTTP
}

// IsOwnershipProven reports whether ownership of the name is proven by a DNS record or a verified certificate. No CA
// validates a plain HTTP host, so the edge requires this proof itself. A host that is already served stays proven.
func IsOwnershipProven(o fleet.HostObserved) bool {
	return o.Ownership.State == fleet.ConditionTrue || o.VerifiedGeneration > 0 || ServesPlainHTTP(o)
}

// AdjustForUpstreamCDN adapts a DNS finding for a host behind another CDN. Its traffic record is expected to point
// elsewhere and proves nothing, so ownership requires the certificate record or the TXT record. Other hosts' findings
// are unchanged.
func AdjustForUpstreamCDN(s fleet.HostSpec, f fleet.DNSFinding) fleet.DNSFinding {
	if s.Certificate != fleet.CertificateNone {
		return f
	}
	f.DNSOnly = true
	if f.OwnershipProven {
		f.Certificate = fleet.DNSVerdict{OK: true}
	}
	switch f.Traffic.Reason {
	case fleet.ReasonDNSProxied, fleet.ReasonDNSWrongTarget, fleet.ReasonDNSPartial, fleet.ReasonDNSConflictAAAA:
		f.Traffic = fleet.DNSVerdict{OK: true}
	}
	return f
}

// expiryNotice returns the entry of fleet.ExpiryNotices that c has most recently reached, or zero if it has reached
// none. It also returns the time of the next notice, or the expiry time if no notice is left.
func expiryNotice(c *fleet.Certificate, now time.Time) (last time.Duration, next time.Time) {
	next = c.NotAfter
	for _, before := range fleet.ExpiryNotices { // longest first
		if at := c.NotAfter.Add(-before); at.After(now) {
			return last, at
		}
		last = before
	}
	return last, next
}

// unmanagedCondition returns the certificate condition of a host that does not use ACME. It returns false for other
// hosts.
func unmanagedCondition(f Facts, verified bool) (fleet.Condition, bool) {
	if usesACME(f) {
		return fleet.Condition{}, false
	}
	needed := fleet.Condition{State: fleet.ConditionWaiting, Reason: fleet.ReasonUploadNeeded}
	switch {
	case isPlainHTTP(f) && !IsOwnershipProven(f.Host.Observed):
		return fleet.Condition{
			State: fleet.ConditionWaiting, Message: "the host will be served over plain HTTP once DNS proves ownership",
		}, true
	case isPlainHTTP(f) && (ServesPlainHTTP(f.Host.Observed) || f.Edges.Complete()):
		return fleet.Condition{
			State:   fleet.ConditionTrue,
			Message: "certificates are disabled for this host: it is served over plain HTTP to an upstream CDN",
		}, true
	case isPlainHTTP(f):
		return fleet.Condition{
			State: fleet.ConditionWaiting, Reason: fleet.ReasonDeployPartial,
			Message: f.Edges.describe("the host configuration"),
		}, true
	case f.Cert == nil:
		needed.Message = "the host requires an uploaded certificate and has none"
		return needed, true
	case !f.Now.Before(f.Cert.NotAfter):
		needed.State, needed.Message = fleet.ConditionFalse, expiredMessage(f.Cert)
		return needed, true
	case f.Rekey:
		needed.Message = "the certificate's private key was on a node that may be compromised: upload a " +
			"certificate with a new key"
		return needed, true
	case !verified:
		return deployingCondition(f), true
	}
	last, next := expiryNotice(f.Cert, f.Now)
	if last == 0 {
		return fleet.Condition{State: fleet.ConditionTrue, NextCheck: next}, true
	}
	needed.NextCheck = next
	needed.Message = fmt.Sprintf("the certificate expires at %s, in less than %d days, and is not renewed automatically",
		formatTime(f.Cert.NotAfter), int(last/(24*time.Hour)))
	return needed, true
}

// scheduleExpiryNotice wakes the host for the next expiry notice of a certificate that is not renewed automatically.
func (p *Plan) scheduleExpiryNotice(f Facts) {
	if f.Cert != nil && !usesACME(f) {
		_, next := expiryNotice(f.Cert, f.Now)
		p.isDue(next, f.Now)
	}
}

// plainTargetPhase is targetPhase for a host without a certificate.
func plainTargetPhase(f Facts, o fleet.HostObserved, s Schedule) fleet.HostPhase {
	switch served := ServesPlainHTTP(o) || f.Edges.Complete(); {
	case !served || isUnmanagedTransition(o.Phase, fleet.PhaseDeploying):
		return fleet.PhaseDeploying
	case !isMoved(o.Routing):
		return fleet.PhaseActive
	case o.Phase == fleet.PhaseDetached || f.Now.Sub(o.Routing.Since) >= s.scaled(dnsTimeout):
		return fleet.PhaseDetached
	}
	return fleet.PhaseMoved
}
