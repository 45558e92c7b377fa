package rules

import (
	"net/netip"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/request"
)

// maxLimitKeys bounds the values of one point that a request is counted by.
const maxLimitKeys = 4

// Limit is a count that a request takes part in.
type Limit struct {
	Rule fleet.RuleID
	// Key is whom it is counted with: the value at the rule's point, or the client's network.
	Key string
	fleet.RateLimit
}

// Limits are the counts that rules have for the request: of the rules that count by one point, the most distinct one decides.
// A parameter that comes several times is counted by each of its values. Key is not masked.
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
		if r.mustApply(req) { // otherwise a generous limit could hide the one of the resource that the origin selects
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
			keys[maxLimitKeys] = "a request with more values" // or made-up ones would hide the one that the origin takes
		}
		for _, key := range keys {
			out = append(out, Limit{Rule: r.id, Key: key, RateLimit: *r.spec.RateLimit})
		}
	}
	return out
}

func samePoint(a, b fleet.Point) bool { return slices.EqualFunc(a, b, slices.Equal[[]string]) }

// ClientNetwork is what counts as one client: an IPv4 address, or the /64 of an IPv6 address, within which a client has as many
// addresses as it likes. Clients without an address share one.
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
