package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxAuthorities limits the name servers queried per zone.
	maxAuthorities = 13
	// maxAddresses limits the addresses tried per name server.
	maxAddresses = 4
	dnsPort      = 53
)

// errPrivate marks a name server that was skipped because its address is not public.
var errPrivate = errors.New("address is not public")

// nameServer is an authoritative name server of a customer's zone.
type nameServer struct {
	name  string
	addrs []netip.Addr
}

// String returns the server's name and first address.
func (a nameServer) String() string {
	if len(a.addrs) == 0 {
		return a.name
	}
	return fmt.Sprintf("%s (%s)", a.name, a.addrs[0])
}

// findAuthorities returns the zone that contains name and its name servers. It returns none if the resolvers know no NS
// records, as on some private networks.
func (r *Resolver) findAuthorities(ctx context.Context, name string) (zone string, servers []nameServer, err error) {
	for n := normalize(name); strings.Contains(n, "."); _, n, _ = strings.Cut(n, ".") {
		m, err := r.exchange(ctx, n, dns.TypeNS)
		if err != nil {
			return "", nil, err
		}
		var names []string
		for _, rr := range m.Answer {
			if ns, ok := rr.(*dns.NS); ok && sameName(ns.Hdr.Name, n) {
				names = append(names, normalize(ns.Ns))
			}
		}
		if len(names) == 0 {
			continue
		}
		slices.Sort(names)
		names = slices.Compact(names)
		servers, err = r.resolveServers(ctx, names[:min(len(names), maxAuthorities)])
		return n, servers, err
	}
	return "", nil, nil
}

// resolveServers concurrently looks up the addresses of name servers.
func (r *Resolver) resolveServers(ctx context.Context, names []string) ([]nameServer, error) {
	out := make([]nameServer, len(names))
	var wg sync.WaitGroup
	for i, n := range names {
		out[i].name = n
		wg.Go(func() {
			for _, t := range []uint16{dns.TypeA, dns.TypeAAAA} {
				addrs, err := r.addresses(ctx, n, t)
				if err == nil { // a server without addresses counts as unreachable
					out[i].addrs = append(out[i].addrs, addrs...)
				}
			}
			out[i].addrs = out[i].addrs[:min(len(out[i].addrs), maxAddresses)]
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return out, nil
}

// queryAuthority sends a query to each address of a until one responds.
func (r *Resolver) queryAuthority(ctx context.Context, a nameServer, name string, qtype uint16) (*dns.Msg, error) {
	if len(a.addrs) == 0 {
		return nil, errors.New("no address")
	}
	var last error
	for _, addr := range a.addrs {
		// Domain owners control these addresses, so prevent SSRF into the internal network.
		if err := fleet.CheckOriginAddr(addr, r.Private, nil); err != nil {
			last = cmp.Or(last, errPrivate)
			continue
		}
		port := r.AuthorityPort
		if port == 0 {
			port = dnsPort
		}
		req := question(name, qtype)
		req.RecursionDesired = false
		m, err := query(ctx, net.JoinHostPort(addr.String(), strconv.Itoa(int(port))), req)
		if err == nil {
			return m, nil
		}
		if last = err; ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
	return nil, last
}

// serverResult is the outcome of querying one name server. mismatch is empty if its records are correct.
type serverResult struct {
	server   nameServer
	mismatch string
	err      error
}

// checkConsistency queries every authoritative server for name and passes the records to validate, which describes any
// mismatch. Like a resolver, it skips unreachable servers as long as one responds.
func (r *Resolver) checkConsistency(
	ctx context.Context, name string, types []uint16, validate func([]dns.RR) string,
) fleet.DNSVerdict {
	zone, servers, err := r.findAuthorities(ctx, name)
	if err != nil {
		return servfail(name, err)
	}
	if len(servers) == 0 {
		return fleet.DNSVerdict{OK: true}
	}
	results := make([]serverResult, len(servers))
	var wg sync.WaitGroup
	for i, s := range servers {
		wg.Go(func() {
			results[i].server = s
			var rrs []dns.RR
			for _, t := range types {
				m, err := r.queryAuthority(ctx, s, name, t)
				if err != nil {
					results[i].err = err
					return
				}
				rrs = append(rrs, m.Answer...)
			}
			results[i].mismatch = validate(rrs)
		})
	}
	wg.Wait()
	return verdict(name, zone, results)
}

func verdict(name, zone string, results []serverResult) fleet.DNSVerdict {
	var right, wrong, unreachable []string
	private := 0
	for _, a := range results {
		switch {
		case errors.Is(a.err, errPrivate):
			private++
		case a.err != nil:
			unreachable = append(unreachable, fmt.Sprintf("%s: %v", a.server, a.err))
		case a.mismatch != "":
			wrong = append(wrong, fmt.Sprintf("%s reports that %s", a.server, a.mismatch))
		default:
			right = append(right, a.server.String())
		}
	}
	switch {
	case len(wrong) > 0 && len(right) > 0:
		return fleet.DNSVerdict{
			Reason: fleet.ReasonDNSPartial,
			Message: fmt.Sprintf("the name servers of %s disagree about %s: %s; %s has the correct record", zone, name,
				summarize(wrong), summarize(right)),
			Action: "make sure that every name server of " + zone + " serves the same zone data",
		}
	case len(wrong) > 0:
		return fleet.DNSVerdict{
			Reason: fleet.ReasonDNSPartial,
			Message: fmt.Sprintf("resolvers still cache a record for %s that its name servers do not have: %s", name,
				summarize(wrong)),
			Action: "set the record at the name servers of " + zone,
		}
	case len(right) == 0 && private < len(results): // if all servers are private, trust the resolvers
		return fleet.DNSVerdict{
			Reason:  fleet.ReasonDNSServfail,
			Message: fmt.Sprintf("no name server of %s answers: %s", zone, summarize(unreachable)),
			Action:  "check the name servers of " + zone,
		}
	}
	return fleet.DNSVerdict{OK: true}
}

// summarize joins the first few elements of s and counts the rest.
func summarize(s []string) string {
	const maxShown = 3
	if len(s) > maxShown {
		return fmt.Sprintf("%s, and %d more", strings.Join(s[:maxShown], ", "), len(s)-maxShown)
	}
	return strings.Join(s, ", ")
}
