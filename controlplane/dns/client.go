package dns

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// ZoneInfo is the zone as reported by a name server.
type ZoneInfo struct {
	Serial uint32
	// Servers are the sorted, lowercase NS names.
	Servers []string
}

// queryTimeout limits one query to another name server.
const queryTimeout = 2 * time.Second

// QueryZone queries a name server for the zone's SOA and NS records over network, "udp" or "tcp". A non-authoritative
// answer is an error.
func QueryZone(ctx context.Context, network, addr string, zone fleet.HostName) (ZoneInfo, error) {
	var out ZoneInfo
	c := dns.Client{Net: network, Timeout: queryTimeout}
	for _, typ := range []uint16{dns.TypeSOA, dns.TypeNS} {
		req := new(dns.Msg).SetQuestion(dns.Fqdn(string(zone)), typ)
		req.RecursionDesired = false
		m, _, err := c.ExchangeContext(ctx, req, addr)
		if err != nil {
			return out, fmt.Errorf("query %s: %w", dns.TypeToString[typ], err)
		}
		if m.Rcode != dns.RcodeSuccess || !m.Authoritative || len(m.Answer) == 0 {
			return out, fleet.NewError(fleet.ErrUnavailable, "", "no authoritative answer (%s) for %s",
				dns.RcodeToString[m.Rcode], dns.TypeToString[typ])
		}
		for _, rr := range m.Answer {
			switch rr := rr.(type) {
			case *dns.SOA:
				out.Serial = rr.Serial
			case *dns.NS:
				out.Servers = append(out.Servers, strings.ToLower(strings.TrimSuffix(rr.Ns, ".")))
			}
		}
	}
	slices.Sort(out.Servers)
	return out, nil
}

// awaitPollInterval is the interval between queries for a pending challenge record.
const awaitPollInterval = 250 * time.Millisecond

// Await waits until every reachable server has value in the TXT records of name. Unreachable servers are skipped,
// because resolvers skip them too. If ctx ends first, it returns fleet.ErrTimeout naming a server without the record.
func Await(ctx context.Context, servers []string, name, value string) error {
	var g errgroup.Group
	for _, addr := range servers {
		g.Go(func() error {
			for {
				if has, err := hasTXT(ctx, addr, name, value); has || err != nil && ctx.Err() == nil {
					return nil
				}
				if !retry.Sleep(ctx, awaitPollInterval) {
					return fleet.NewError(fleet.ErrTimeout, "challenge",
						"name server %s does not have the TXT record for %s yet: check its transfers or updates with "+
							"'fleetctl dns zone check'", addr, name)
				}
			}
		})
	}
	return g.Wait()
}

// hasTXT queries over TCP so that a lost datagram is not mistaken for an unreachable server.
func hasTXT(ctx context.Context, addr string, name, value string) (bool, error) {
	c := dns.Client{Net: "tcp", Timeout: queryTimeout}
	req := new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeTXT)
	req.RecursionDesired = false
	m, _, err := c.ExchangeContext(ctx, req, addr)
	if err != nil {
		return false, fmt.Errorf("query %s: %w", addr, err)
	}
	return slices.ContainsFunc(m.Answer, func(rr dns.RR) bool {
		txt, ok := rr.(*dns.TXT)
		return ok && strings.Join(txt.Txt, "") == value
	}), nil
}
