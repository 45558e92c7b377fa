package check

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"syscall"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxProbes limits the edge addresses that are probed.
const maxProbes = 4

// Preflight checks for problems that would make a CA reject an order for h with the given challenge type. Every
// authoritative server must have the record, the edges must be reachable on port 80 (HTTP-01) or 443 (TLS-ALPN-01), and
// CAA must allow the CA. CAA is skipped if ca has no domains. Preflight returns an error only if ctx ends.
func (r *Resolver) Preflight(
	ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr, via fleet.ChallengeType, ca fleet.CAIdentity,
) (fleet.DNSVerdict, error) {
	v := r.preflight(ctx, h, zone, edge, via, ca)
	if ctx.Err() != nil {
		return fleet.DNSVerdict{}, fmt.Errorf("preflight of %s: %w", h.Name, context.Cause(ctx))
	}
	return v, nil
}

func (r *Resolver) preflight(
	ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr, via fleet.ChallengeType, ca fleet.CAIdentity,
) fleet.DNSVerdict {
	name, want := h.Name.ChallengeName(), h.DCVName(zone)
	if via != fleet.ChallengeDNS01 {
		name, want = string(h.Name), h.TrafficName(zone)
	}
	v := r.checkPropagation(ctx, name, want, edge)
	if port := r.port(via); v.OK && port != 0 {
		v = r.probeEdges(ctx, h, zone, edge, port)
	}
	if v.OK && len(ca.Domains) > 0 {
		v = r.CAA(ctx, h.Name, via, ca)
	}
	return v
}

// checkPropagation verifies each CNAME hop from name to want on all authoritative servers. If the chain does not reach
// want, its last name must resolve to the edge's addresses.
func (r *Resolver) checkPropagation(ctx context.Context, name, want string, edge []netip.Addr) fleet.DNSVerdict {
	targets, err := r.chain(ctx, name, want)
	if err != nil && !slices.Contains(targets, want) {
		return servfail(name, err)
	}
	hop := name
	for _, target := range targets {
		v := r.checkConsistency(ctx, hop, []uint16{dns.TypeCNAME}, func(rrs []dns.RR) string {
			return cnameMismatch(rrs, hop, target)
		})
		if !v.OK {
			return v
		}
		if hop = target; sameName(hop, want) {
			return v
		}
	}
	return r.checkConsistency(ctx, hop, []uint16{dns.TypeA, dns.TypeAAAA}, func(rrs []dns.RR) string {
		return addrMismatch(rrs, hop, edge)
	})
}

func cnameMismatch(rrs []dns.RR, name, target string) string {
	for _, rr := range rrs {
		if c, ok := rr.(*dns.CNAME); ok && sameName(c.Hdr.Name, name) {
			if sameName(c.Target, target) {
				return ""
			}
			return fmt.Sprintf("%s is a CNAME to %s", name, normalize(c.Target))
		}
	}
	return name + " has no CNAME"
}

func addrMismatch(rrs []dns.RR, name string, edge []netip.Addr) string {
	var bad []netip.Addr
	n := 0
	for _, rr := range rrs {
		var a []netip.Addr
		switch rr := rr.(type) {
		case *dns.A:
			a = appendAddr(nil, rr.A)
		case *dns.AAAA:
			a = appendAddr(nil, rr.AAAA)
		}
		n += len(a)
		bad = append(bad, slices.DeleteFunc(a, func(a netip.Addr) bool { return slices.Contains(edge, a) })...)
	}
	switch {
	case n == 0:
		return name + " has no address"
	case len(bad) > 0:
		return fmt.Sprintf("%s has the address %s", name, formatAddrs(bad))
	}
	return ""
}

// port returns the port on which the CA validates a challenge, or 0 if no probe applies.
func (r *Resolver) port(via fleet.ChallengeType) uint16 {
	switch via {
	case fleet.ChallengeHTTP01:
		return r.HTTPPort
	case fleet.ChallengeTLSALPN01:
		return r.HTTPSPort
	case fleet.ChallengeDNS01: // validated through DNS only
		return 0
	default:
		return 0
	}
}

// probeEdges connects to port on the addresses of h that belong to the edge. It never dials other addresses.
func (r *Resolver) probeEdges(
	ctx context.Context, h fleet.Host, zone fleet.HostName, edge []netip.Addr, port uint16,
) fleet.DNSVerdict {
	var addrs []netip.Addr
	for _, t := range []uint16{dns.TypeA, dns.TypeAAAA} {
		a, err := r.addresses(ctx, string(h.Name), t)
		if err != nil {
			return servfail(string(h.Name), err)
		}
		addrs = append(addrs, slices.DeleteFunc(a, func(a netip.Addr) bool { return !slices.Contains(edge, a) })...)
	}
	for _, a := range addrs[:min(len(addrs), maxProbes)] {
		dialCtx, cancel := context.WithTimeout(ctx, timeout)
		conn, err := (&net.Dialer{}).DialContext(dialCtx, "tcp", net.JoinHostPort(a.String(), strconv.Itoa(int(port))))
		cancel()
		if err == nil {
			_ = conn.Close() // only a probe
			continue
		}
		if errors.Is(err, syscall.ENETUNREACH) || errors.Is(err, syscall.EHOSTUNREACH) ||
			errors.Is(err, syscall.EADDRNOTAVAIL) {
			continue // this member has no route, for example without IPv6, but the CA may have one
		}
		return fleet.DNSVerdict{
			Reason:  fleet.ReasonHTTPUnreachable,
			Message: fmt.Sprintf("port %d of the edge %s is unreachable: %v", port, a, dialCause(err)),
			Action:  fmt.Sprintf("open the port or set %s CNAME %s", h.Name.ChallengeName(), h.DCVName(zone)),
		}
	}
	return fleet.DNSVerdict{OK: true}
}

// dialCause strips the addresses from a dial error. The text is stored and must be identical for equal failures.
func dialCause(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Err
	}
	return err
}
