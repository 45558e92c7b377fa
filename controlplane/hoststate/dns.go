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
		State: fleet.ConditionWaiting, Reason: fleet.ReasonDeployPartial,
		NextCheck: now.Add(s.scaled(handshakeRetryInterval)),
		Message:   fmt.Sprintf("all nodes have the certificate, but the verification handshake failed: %v", err),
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

// dnsCondition converts a verdict to a condition. If the record is wrong, the state is ConditionWaiting until the
// record has been correct once, and ConditionFalse after that.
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

// Schedule provides the intervals of the state machine, each multiplied by Scale.
type Schedule struct{ Scale float64 }

func (s Schedule) scaled(d time.Duration) time.Duration { return time.Duration(float64(d) * s.Scale) }

// dnsBackoff maps the age of a wrong record to the check interval. Most users fix DNS within minutes.
var dnsBackoff = []struct{ until, interval time.Duration }{
	{30 * time.Second, time.Second},
	{2 * time.Minute, 5 * time.Second},
	{10 * time.Minute, 15 * time.Second},
	{time.Hour, time.Minute},
	{24 * time.Hour, 5 * time.Minute},
	{dnsTimeout, time.Hour},
}

const (
	// dnsTimeout is how long a host may wait for correct DNS before it fails or, if it was served, is detached. Checks
	// continue daily after that.
	dnsTimeout = 7 * 24 * time.Hour
	// recheckInterval is the check interval for correct records.
	recheckInterval = time.Hour
	// handshakeRetryInterval is the delay after a failed handshake.
	handshakeRetryInterval = 5 * time.Second
	// FreshWindow is how long a newly wrong record is checked with priority over older ones.
	FreshWindow = time.Hour
)

// DNS returns the delay before the next check of records that have been wrong for the given time.
func (s Schedule) DNS(wrongFor time.Duration) time.Duration {
	for _, p := range dnsBackoff {
		if wrongFor < s.scaled(p.until) {
			return s.scaled(p.interval)
		}
	}
	return s.scaled(24 * time.Hour)
}

// Preflight returns the delay before the next preflight check of an order that has waited for the given time. It
// follows the DNS schedule with a minimum of 5 seconds, because preflight makes many queries.
func (s Schedule) Preflight(waited time.Duration) time.Duration {
	return max(s.DNS(waited), s.scaled(5*time.Second))
}
