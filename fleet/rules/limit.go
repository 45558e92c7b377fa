package rules

import (
	"net/netip"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// maxLimitKeys limits the distinct keys per rule and request.
const maxLimitKeys = 4

// Limit is a rate limit counter that applies to a request.
type Limit struct {
	Rule fleet.RuleID
	// Key identifies the counter. It is the value at the rule's point, or the client's network.
	Key string
	fleet.RateLimit
}

// Limits returns the rate limit counters for the request. Among rules with the same point, the most specific rule wins.
// A repeated parameter is counted under each of its values. Key is not masked.
func (s *Set) Limits(req *request.Request, now time.Time) []Limit {
	if s == nil || len(s.limits) == 0 {
		return nil
	}
	var out []Limit
	var decided []fleet.Point
	for _, r := range s.limits {
		if slices.ContainsFunc(decided, func(p fleet.Point) bool { return samePoint(p, r.point) }) || r.expired(now) || !r.applies(req) {
			continue
		}
		if r.mustApply(req) { // otherwise a generous limit could shadow the limit of the resource that the origin selects
			decided = append(decided, r.point)
		}
		var keys []string
		if len(r.point) == 0 {
			keys = []string{"a client without an address"}
			if n := ClientNetwork(req.Input().ClientIP); n.IsValid() {
				keys[0] = n.String()
			}
		} else {
			for _, v := range req.At(r.point) {
				if len(keys) <= maxLimitKeys && !slices.Contains(keys, v.Value) {
					keys = append(keys, v.Value)
				}
			}
		}
		if len(keys) > maxLimitKeys {
			// otherwise decoy values could hide the value that the origin uses
			keys[maxLimitKeys] = "a request with more values"
		}
		for _, key := range keys {
			out = append(out, Limit{Rule: r.id, Key: key, RateLimit: *r.spec.RateLimit})
		}
	}
	return out
}

func samePoint(a, b fleet.Point) bool { return slices.EqualFunc(a, b, slices.Equal[[]string]) }

// ClientNetwork returns the network that identifies a client: its IPv4 address, or the /64 of its IPv6 address, because
// a client controls the whole /64. It returns the zero Prefix for an invalid address.
func ClientNetwork(a netip.Addr) netip.Prefix {
	bits := 32
	if a = a.Unmap(); a.Is6() {
		bits = 64
	}
	p, err := a.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}
