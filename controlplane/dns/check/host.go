package check

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	authority "github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

// CheckHost checks the certificate and traffic records that h's owner must point to zone. An apex or a flattened CNAME
// may instead resolve to the addresses in edge. DNS failures are reported in the finding. CheckHost returns an error
// only if ctx ends.
func (r *Resolver) CheckHost(
	ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr,
) (fleet.DNSFinding, error) {
	f := fleet.DNSFinding{Certificate: r.checkCertificate(ctx, h, zone)}
	f.Traffic, f.OwnershipProven = r.checkTraffic(ctx, h, zone, edge)
	_, f.DNSOnly = h.Name.Wildcard()
	if f.Traffic.OK && !f.OwnershipProven && !f.DNSOnly {
		f.OwnershipProven = r.hasOwnershipProof(ctx, h, zone)
	}
	if c := &f.Certificate; f.Traffic.OK && !f.OwnershipProven && !f.DNSOnly && (c.Reason == fleet.ReasonDNSMissing ||
		c.Reason == fleet.ReasonDNSWrongTarget) {
		c.Message += fmt.Sprintf(", and pointing %s at the edge's addresses does not prove ownership", h.Name)
		c.Action += fmt.Sprintf(", or %s TXT %s", h.Name.ProofName(), h.TrafficName(zone))
	}
	if ctx.Err() != nil {
		return fleet.DNSFinding{}, fmt.Errorf("check DNS of %s: %w", h.Name, context.Cause(ctx))
	}
	return f, nil
}

func (r *Resolver) checkCertificate(ctx context.Context, h fleet.Host, zone fleet.HostName) fleet.DNSVerdict {
	name, want := h.Name.ChallengeName(), h.DCVName(zone)
	action := fmt.Sprintf("set %s CNAME %s", name, want)
	targets, err := r.chain(ctx, name, want)
	switch {
	case len(targets) > 0 && targets[len(targets)-1] == want:
		return fleet.DNSVerdict{OK: true}
	case err != nil:
		return servfail(name, err)
	case len(targets) == 0:
		return fleet.DNSVerdict{Reason: fleet.ReasonDNSMissing, Message: name + " has no CNAME", Action: action}
	}
	return fleet.DNSVerdict{
		Reason: fleet.ReasonDNSWrongTarget, Message: fmt.Sprintf("%s is a CNAME to %s", name, targets[0]), Action: action,
	}
}

// hasOwnershipProof reports whether h's TXT record names its label. A failed lookup returns false.
func (r *Resolver) hasOwnershipProof(ctx context.Context, h fleet.Host, zone fleet.HostName) bool {
	m, err := r.exchange(ctx, h.Name.ProofName(), dns.TypeTXT)
	return err == nil && slices.ContainsFunc(m.Answer, func(rr dns.RR) bool {
		txt, ok := rr.(*dns.TXT)
		return ok && sameName(strings.Join(txt.Txt, ""), h.TrafficName(zone))
	})
}

// checkTraffic checks whether h resolves to the edge. viaCNAME reports whether it does so through a CNAME to h's label.
func (r *Resolver) checkTraffic(
	ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr,
) (v fleet.DNSVerdict, viaCNAME bool) {
	name, want := string(h.Name.ProbeName()), h.TrafficName(zone)
	targets, err := r.chain(ctx, name, want)
	if len(targets) > 0 && targets[len(targets)-1] == want {
		return fleet.DNSVerdict{OK: true}, true
	}
	if err != nil {
		return servfail(name, err), false
	}
	v4, err := r.addresses(ctx, name, dns.TypeA)
	if err != nil {
		return servfail(name, err), false
	}
	v6, err := r.addresses(ctx, name, dns.TypeAAAA)
	if err != nil {
		return servfail(name, err), false
	}
	return evaluateAddrs(string(h.Name), trafficAdvice(h, zone, edge), targets, v4, v6, edge), false
}

// trafficAdvice lists the records that point h to the edge.
func trafficAdvice(h fleet.Host, zone fleet.HostName, edge []netip.Addr) string {
	var records []string
	for _, r := range hostname.Records(h, zone, edge)[1:] { // skip the certificate record
		records = append(records, r.Name+" "+r.Type+" "+r.Value)
	}
	return "set " + strings.Join(records, ", ")
}

// evaluateAddrs compares the addresses of name with those of the edge. set is the advice for a mismatch.
func evaluateAddrs(name, set string, targets []string, v4, v6, edge []netip.Addr) fleet.DNSVerdict {
	isEdge := func(a netip.Addr) bool { return slices.Contains(edge, a) }
	foreign := func(a netip.Addr) bool { return !isEdge(a) }
	all := slices.Concat(v4, v6)
	switch {
	case len(all) == 0 && len(targets) == 0:
		return fleet.DNSVerdict{Reason: fleet.ReasonDNSMissing, Message: name + " has no CNAME and no address", Action: set}
	case !slices.ContainsFunc(all, isEdge) && proxyOf(targets, all) != "":
		return fleet.DNSVerdict{
			Reason: fleet.ReasonDNSProxied, Message: fmt.Sprintf("%s resolves to %s, which belongs to the proxy of %s",
				name, formatAddrs(all), proxyOf(targets, all)),
			Action: fmt.Sprintf("disable the proxy for %s (DNS only) and %s", name, set),
		}
	case len(all) == 0:
		return fleet.DNSVerdict{
			Reason:  fleet.ReasonDNSWrongTarget,
			Message: fmt.Sprintf("%s is a CNAME to %s, which has no address", name, targets[len(targets)-1]), Action: set,
		}
	case !slices.ContainsFunc(all, foreign):
		return fleet.DNSVerdict{OK: true}
	case len(v4) > 0 && !slices.ContainsFunc(v4, foreign):
		bad := formatAddrs(slices.DeleteFunc(v6, isEdge))
		return fleet.DNSVerdict{
			Reason:  fleet.ReasonDNSConflictAAAA,
			Message: fmt.Sprintf("%s has the edge's IPv4 addresses, but its AAAA record %s is not the edge's", name, bad),
			Action:  fmt.Sprintf("remove %s AAAA %s", name, bad),
		}
	case slices.ContainsFunc(all, isEdge):
		bad := formatAddrs(slices.DeleteFunc(all, isEdge))
		return fleet.DNSVerdict{
			Reason: fleet.ReasonDNSPartial, Message: fmt.Sprintf("%s has addresses of the edge and others: %s", name, bad),
			Action: fmt.Sprintf("remove %s, or %s", bad, set),
		}
	case len(targets) > 0:
		return fleet.DNSVerdict{
			Reason: fleet.ReasonDNSWrongTarget, Message: fmt.Sprintf("%s is a CNAME to %s", name, targets[0]), Action: set,
		}
	}
	return fleet.DNSVerdict{
		Reason:  fleet.ReasonDNSWrongTarget,
		Message: fmt.Sprintf("%s has the addresses %s, which are not the edge's", name, formatAddrs(all)), Action: set,
	}
}

func (r *Resolver) addresses(ctx context.Context, name string, qtype uint16) ([]netip.Addr, error) {
	m, err := r.exchange(ctx, name, qtype)
	if err != nil {
		return nil, err
	}
	var addrs []netip.Addr
	for _, rr := range m.Answer {
		switch rr := rr.(type) {
		case *dns.A:
			addrs = appendAddr(addrs, rr.A)
		case *dns.AAAA:
			addrs = appendAddr(addrs, rr.AAAA)
		}
	}
	return addrs, nil
}

func appendAddr(addrs []netip.Addr, ip []byte) []netip.Addr {
	if a, ok := netip.AddrFromSlice(ip); ok {
		return append(addrs, a.Unmap())
	}
	return addrs
}

func servfail(name string, err error) fleet.DNSVerdict {
	if bogus, ok := errors.AsType[bogusError](err); ok {
		return fleet.DNSVerdict{
			Reason: fleet.ReasonDNSSECBogus, Message: bogus.Error(),
			Action: fmt.Sprintf(
				"fix DNSSEC for the zone of %s: update the DS record at the registrar to match the zone's keys, or remove it",
				bogus.name),
		}
	}
	return fleet.DNSVerdict{
		Reason: fleet.ReasonDNSServfail, Message: fmt.Sprintf("%s cannot be looked up: %v", name, err),
		Action: "check the name servers (and DNSSEC, if used) of the domain of " + name,
	}
}

// formatAddrs joins the first few addresses and counts the rest.
func formatAddrs(addrs []netip.Addr) string {
	const maxShown = 4
	s := make([]string, 0, maxShown+1)
	for i, a := range addrs {
		if i == maxShown {
			s = append(s, fmt.Sprintf("and %d more", len(addrs)-maxShown))
			break
		}
		s = append(s, a.String())
	}
	return strings.Join(s, ", ")
}

// proxies identifies well-known CDNs by their published networks and CNAME suffixes. A name behind a CDN hides its real
// target.
var proxies = []struct {
	name     string
	networks []netip.Prefix
	suffixes []string
}{
	{
		"Cloudflare", networks(
			"173.245.48.0/20", "103.21.244.0/22", "103.22.200.0/22", "103.31.4.0/22", "141.101.64.0/18",
			"108.162.192.0/18", "190.93.240.0/20", "188.114.96.0/20",
			"197.234.240.0/22", "198.41.128.0/17", "162.158.0.0/15", "104.16.0.0/13", "104.24.0.0/14", "172.64.0.0/13",
			"131.0.72.0/22",
			"2400:cb00::/32", "2606:4700::/32", "2803:f800::/32", "2405:b500::/32", "2405:8100::/32", "2a06:98c0::/29",
			"2c0f:f248::/32",
		), []string{"cdn.cloudflare.net"},
	},
	{
		"Fastly", networks("151.101.0.0/16", "199.232.0.0/16", "146.75.0.0/17", "2a04:4e40::/32", "2a04:4e42::/32"),
		[]string{"fastly.net", "fastlylb.net"},
	},
	{"Amazon CloudFront", nil, []string{"cloudfront.net"}},
	{"Akamai", nil, []string{"edgekey.net", "edgesuite.net", "akamaiedge.net", "akamai.net"}},
	{"Azure Front Door", nil, []string{"azurefd.net", "azureedge.net"}},
	{"Imperva", nil, []string{"incapdns.net", "impervadns.net"}},
	{"Bunny", nil, []string{"b-cdn.net"}},
}

func networks(cidrs ...string) []netip.Prefix {
	out := make([]netip.Prefix, len(cidrs))
	for i, c := range cidrs {
		out[i] = netip.MustParsePrefix(c)
	}
	return out
}

// proxyOf returns the CDN that any of the names or addresses belongs to, or "".
func proxyOf(names []string, addrs []netip.Addr) string {
	for _, p := range proxies {
		for _, n := range names {
			for _, s := range p.suffixes {
				if n == s || strings.HasSuffix(n, "."+s) {
					return p.name
				}
			}
		}
		for _, a := range addrs {
			for _, net := range p.networks {
				if net.Contains(a) {
					return p.name
				}
			}
		}
	}
	return ""
}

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
		set = append(set, fmt.Sprintf("%s NS %s", zone, s.Name))
		if !s.Addr.IsValid() {
			continue // a secondary has no glue record
		}
		typ := "A"
		if s.Addr.Is6() && !s.Addr.Is4In6() {
			typ = "AAAA"
		}
		set = append(set, fmt.Sprintf("%s %s %s", s.Name, typ, s.Addr.Unmap()))
	}
	return fmt.Sprintf("set in the zone %s: %s", parent, strings.Join(set, "; "))
}
