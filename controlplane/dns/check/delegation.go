package check

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/miekg/dns"

	authority "github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/fleet"
)

// CheckDelegation checks that the edge zone is publicly delegated to the wanted name servers.
func (r *Resolver) CheckDelegation(ctx context.Context, zone fleet.HostName, want []authority.NameServer) fleet.Check {
	c := fleet.Check{Name: "edge zone delegation", State: fleet.CheckFail}
	m, err := r.exchange(ctx, string(zone), dns.TypeNS)
	if err != nil {
		c.Detail = fmt.Sprintf("%s cannot be looked up: %v; %s", zone, err, delegationAdvice(zone, want))
		return c
	}
	var got, expected []string
	for _, rr := range m.Answer {
		if ns, ok := rr.(*dns.NS); ok && sameName(ns.Hdr.Name, string(zone)) {
			got = append(got, normalize(ns.Ns))
		}
	}
	for _, s := range want {
		expected = append(expected, string(s.Name))
	}
	slices.Sort(got)
	slices.Sort(expected)
	got, expected = slices.Compact(got), slices.Compact(expected)
	switch {
	case len(got) == 0:
		c.Detail = fmt.Sprintf("%s is not delegated; %s", zone, delegationAdvice(zone, want))
	case !slices.Equal(got, expected):
		c.Detail = fmt.Sprintf("%s is delegated to %s; %s", zone, strings.Join(got, ", "), delegationAdvice(zone, want))
	default:
		c.State, c.Detail = fleet.CheckOK, fmt.Sprintf("%s is delegated to %s", zone, strings.Join(expected, ", "))
	}
	return c
}

// delegationAdvice lists the records to create in the parent zone.
func delegationAdvice(zone fleet.HostName, want []authority.NameServer) string {
	_, parent, _ := strings.Cut(string(zone), ".")
	var set []string
	for _, s := range want {
		typ := "A"
		if s.Addr.Is6() && !s.Addr.Is4In6() {
			typ = "AAAA"
		}
		set = append(set, fmt.Sprintf("%s NS %s", zone, s.Name), fmt.Sprintf("%s %s %s", s.Name, typ, s.Addr.Unmap()))
	}
	return fmt.Sprintf("set in the zone %s: %s", parent, strings.Join(set, "; "))
}
