package controlplane

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/fleet"
)

// showZone describes the zone as served by this member.
func (m *member) showZone() apiv1.Zone {
	apex := m.zone.Apex()
	out := apiv1.Zone{Member: m.config.Member, Zone: apex.Zone, Serial: apex.Serial, CAA: apex.CAA, NameServers: []apiv1.ZoneNameServer{}, Sets: m.state.Read().DNSSets()}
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
	for _, p := range m.dns.Secondaries() {
		out.Secondaries = append(out.Secondaries, zonePeer(p))
	}
	if leader, _ := m.raft.Leader(); m.push != nil && leader == m.config.Member {
		p := zonePeer(m.push.Status())
		out.Push = &p
	}
	for range m.zone.Labels() {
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

// checkZone queries every member and secondary for the zone.
func (m *member) checkZone(ctx context.Context) []fleet.Check {
	apex := m.zone.Apex()
	type server struct{ name, addr string }
	var servers []server
	for _, other := range m.state.Read().Members() {
		servers = append(servers, server{"member " + string(other.ID), other.DNS})
	}
	for _, s := range m.config.DNS.Secondaries {
		servers = append(servers, server{"secondary " + s.Address, s.Address})
	}
	out := []fleet.Check{m.resolver.CheckDelegation(ctx, apex.Zone, m.zone.Servers()), m.checkDNSSets()}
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
			c.Detail = fmt.Sprintf("%s did not answer for %s over %s: %v; check that it is running and that the firewall allows UDP and TCP port 53", addr, apex.Zone, strings.ToUpper(network), err)
			return c
		}
		// The difference uses serial number arithmetic (RFC 1982).
		lag := int32(apex.Serial - remote.Serial)
		c.Detail = fmt.Sprintf("serial %d over UDP and TCP", remote.Serial)
		if lag > serialLag {
			c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf("serial %d is %d behind this member's %d: the server has lost contact with the leader or is not receiving transfers", remote.Serial, lag, apex.Serial)
			return c
		}
		if !slices.Equal(names, remote.Servers) {
			c.State, c.Detail = fleet.CheckWarn, fmt.Sprintf("it lists name servers %s, but this member lists %s: use the same dns configuration on all members", strings.Join(remote.Servers, ", "), strings.Join(names, ", "))
			return c
		}
	}
	c.State = fleet.CheckOK
	return c
}
