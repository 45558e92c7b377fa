package hoststate

import (
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// ApplyDNSCheck updates o with the result of a DNS check and schedules the next one.
func ApplyDNSCheck(o fleet.HostObserved, f fleet.DNSFinding, now time.Time, s Schedule) fleet.HostObserved {
	// A host with a verified certificate has already proven ownership, so it can renew with its existing records.
	f.OwnershipProven = f.OwnershipProven || o.VerifiedGeneration > 0
	o.Challenge = selectChallenge(f)
	ownership := f.Certificate
	ownership.OK = o.Challenge != ""
	o.Ownership = updateCondition(o.Ownership, dnsCondition(o.Ownership, ownership), now)
	o.Routing = updateCondition(o.Routing, dnsCondition(o.Routing, f.Traffic), now)
	var next time.Time
	for _, c := range []fleet.Condition{o.Ownership, o.Routing} {
		if at := now.Add(s.DNS(now.Sub(c.Since))); c.State != fleet.ConditionTrue && (next.IsZero() || at.Before(next)) {
			next = at
		}
	}
	if next.IsZero() {
		next = now.Add(s.scaled(recheckInterval))
	}
	o.Ownership.NextCheck, o.Routing.NextCheck = next, next
	return o
}

// ApplyHandshake updates o with the result of a TLS handshake that verifies a certificate generation on the nodes.
func ApplyHandshake(o fleet.HostObserved, generation uint64, err error, now time.Time, s Schedule) fleet.HostObserved {
	if err == nil {
		o.VerifiedGeneration = generation
		return o
	}
	o.Certificate = updateCondition(o.Certificate, fleet.Condition{
		State: fleet.ConditionWaiting, Reason: fleet.ReasonDeployPartial, NextCheck: now.Add(s.scaled(handshakeRetryInterval)),
		Message: fmt.Sprintf("all nodes have the certificate, but the verification handshake failed: %v", err),
	}, now)
	return o
}

// selectChallenge returns the challenge type that the records allow. DNS-01 is preferred because it needs no reachable
// node.
func selectChallenge(f fleet.DNSFinding) fleet.ChallengeType {
	switch {
	case f.Certificate.OK:
		return fleet.ChallengeDNS01
	case f.Traffic.OK && f.OwnershipProven && !f.DNSOnly:
		return fleet.ChallengeHTTP01
	}
	return ""
}

// dnsCondition converts a verdict to a condition. A wrong record is waiting if it was never correct, and false
// otherwise.
func dnsCondition(old fleet.Condition, v fleet.DNSVerdict) fleet.Condition {
	if v.OK {
		return fleet.Condition{State: fleet.ConditionTrue}
	}
	c := fleet.Condition{State: fleet.ConditionWaiting, Reason: v.Reason, Message: v.Message, Action: v.Action}
	if old.State == fleet.ConditionTrue || old.State == fleet.ConditionFalse {
		c.State = fleet.ConditionFalse
	}
	return c
}
