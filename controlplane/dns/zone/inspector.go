package zone

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/dns/check"
	"github.com/edgefleet/edgefleet/fleet"
)

// probeTimeout limits the queries to one name server.
const probeTimeout = 3 * time.Second

// Inspector reports on the zone as this member serves it and as the public resolves it.
type Inspector struct {
	Member fleet.MemberID
	Source *Source
	Server *dns.Server
	// Push is nil unless an external primary is configured.
	Push     *dns.Push
	Resolver *check.Resolver
	// Secondaries are the addresses (IP:port) of the secondary name servers.
	Secondaries []string
	// Leader returns the ID of the leader and whether it is this member.
	Leader func() (fleet.MemberID, bool)
}

// CheckDelegation checks that the zone is publicly delegated to its name servers.
func (in *Inspector) CheckDelegation(ctx context.Context) fleet.Check {
	return in.Resolver.CheckDelegation(ctx, in.Source.Zone(), in.Source.Servers())
}

// Describe describes the zone as served by this member.
func (in *Inspector) Describe() apiv1.Zone {
	apex := in.Source.Apex()
	out := apiv1.Zone{
		Member: in.Member, Zone: apex.Zone, Serial: apex.Serial, CAA: apex.CAA, NameServers: []apiv1.ZoneNameServer{},
		Sets: in.Source.state.Read().DNSSets(),
	}
	if out.Sets == nil {
		out.Sets = []fleet.DNSSet{}
	}
	for _, s := range apex.Servers {
		ns := apiv1.ZoneNameServer{Name: s.Name}
		if s.Addr.IsValid() {
			ns.Address = s.Addr.String()
		}
		out.NameServers = append(out.NameServers, ns)
	}
	for _, p := range in.Server.Secondaries() {
		out.Secondaries = append(out.Secondaries, zonePeer(p))
	}
	if leader, _ := in.Leader(); in.Push != nil && leader == in.Member {
		p := zonePeer(in.Push.Status())
		out.Push = &p
	}
	for range in.Source.Labels() {
		out.Labels++
	}
	return out
}

func zonePeer(p dns.PeerStatus) apiv1.ZonePeer {
	out := apiv1.ZonePeer{Address: p.Addr, Serial: p.Serial, At: p.At}
	if p.Err != nil {
		out.Error = p.Err.Error()
	}
	return out
}

// serialLag is the serial difference tolerated while changes propagate.
const serialLag = 256

// Check queries every member and secondary for the zone.
func (in *Inspector) Check(ctx context.Context) []fleet.Check {
	apex := in.Source.Apex()
	type server struct{ name, addr string }
	var servers []server
	for _, other := range in.Source.state.Read().Members() {
		servers = append(servers, server{"member " + string(other.ID), other.DNS})
	}
	for _, s := range in.Secondaries {
		servers = append(servers, server{"secondary " + s, s})
	}
	out := []fleet.Check{in.CheckDelegation(ctx), in.CheckRecordSets()}
	results := make([]fleet.Check, len(servers))
	var wg sync.WaitGroup
	for i, s := range servers {
		wg.Go(func() { results[i] = checkServer(ctx, s.name, s.addr, apex) })
	}
	wg.Wait()
	return append(out, results...)
}

// checkServer queries a name server for the zone's SOA and NS records over UDP and TCP and compares them with apex.
func checkServer(ctx context.Context, name, addr string, apex dns.Apex) fleet.Check {
	c := fleet.Check{Name: name, State: fleet.CheckFail}
	if _, _, err := net.SplitHostPort(addr); err != nil {
		c.Detail = fmt.Sprintf("%q is not a valid name server address: set advertise and dns_listen on that member", addr)
		return c
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var names []string
	for _, s := range apex.Servers {
		names = append(names, string(s.Name))
	}
	slices.Sort(names)
	names = slices.Compact(names)
	for _, network := range []string{"udp", "tcp"} {
		remote, err := dns.QueryZone(ctx, network, addr, apex.Zone)
		if err != nil {
			c.Detail = fmt.Sprintf(
				"%s did not answer for %s over %s: %v; check that it is running and that the firewall allows UDP and TCP port 53",
				addr, apex.Zone, strings.ToUpper(network), err)
			return c
		}
		// The difference uses serial number arithmetic (RFC 1982).
		lag := int32(apex.Serial - remote.Serial)
		c.Detail = fmt.Sprintf("serial %d over UDP and TCP", remote.Serial)
		if lag > serialLag {
			c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf(
				"serial %d is %d behind this member's %d: the server has lost contact with the leader or is not "+
					"receiving transfers", remote.Serial, lag, apex.Serial)
			return c
		}
		if !slices.Equal(names, remote.Servers) {
			c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf(
				"it lists name servers %s, but this member lists %s: use the same dns configuration on all members",
				strings.Join(remote.Servers, ", "), strings.Join(names, ", "))
			return c
		}
	}
	c.State = fleet.CheckOK
	return c
}

// CheckRecordSets reports the nodes withdrawn from DNS and warns if the panic threshold froze a record set.
func (in *Inspector) CheckRecordSets() fleet.Check {
	c := fleet.Check{Name: "nodes in dns", State: fleet.CheckOK}
	var frozen, out []string
	inDNS := 0
	for _, s := range in.Source.state.Read().DNSSets() {
		if s.Frozen != nil {
			frozen = append(frozen, fmt.Sprintf("%s: only %d of %d nodes have been healthy since %s", s.Key,
				s.Frozen.Healthy, s.Frozen.Expected, s.Frozen.Since.Format(time.RFC3339)))
		}
		if len(s.Regions) > 0 {
			continue
		}
		inDNS += len(s.Nodes)
		for _, o := range s.Removed {
			out = append(out, fmt.Sprintf("%s (%s)", o.Node, o.Reason))
		}
	}
	c.Detail = fmt.Sprintf("%d in DNS", inDNS)
	if len(out) > 0 {
		c.Detail += "; withdrawn: " + strings.Join(out, ", ")
	}
	if len(frozen) > 0 {
		c.State = fleet.CheckWarn
		c.Detail = strings.Join(frozen, "; ") +
			"; withdrawals are suspended because so many failures suggest a partition between the control plane " +
			"and the edge: see \"DNS withdrawal\" in the runbook; " + c.Detail
	}
	return c
}

// PointsToEdge reports whether the host's DNS records still send clients to the edge.
func (in *Inspector) PointsToEdge(ctx context.Context, h fleet.Host) (bool, error) {
	z := in.Source
	f, err := in.Resolver.CheckHost(ctx, h, z.Zone(), z.edgeAddresses())
	if err != nil {
		return false, err
	}
	return routesToEdge(f.Traffic)
}

// routesToEdge reports whether at least some clients reach the edge. It returns an error if the lookup was
// inconclusive.
func routesToEdge(traffic fleet.DNSVerdict) (bool, error) {
	switch traffic.Reason {
	case fleet.ReasonDNSPartial, fleet.ReasonDNSConflictAAAA:
		return true, nil
	case fleet.ReasonDNSServfail, fleet.ReasonDNSSECBogus:
		return false, fleet.NewError(fleet.ErrUnavailable, "host", "%s", traffic.Message)
	}
	return traffic.OK, nil
}
