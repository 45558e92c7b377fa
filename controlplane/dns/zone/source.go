// Package zone derives the edge zone from a member's local state. [Source] provides the records that package dns
// serves. [Inspector] describes the zone and checks its delegation, its name servers and its record sets.
package zone

import (
	"iter"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// Source serves the edge zone from local state, so it works without a quorum.
type Source struct {
	state *state.Store
	// extra are the name servers in addition to the members. caa are the zone's CAA values.
	extra []fleet.HostName
	caa   []string
	// sinceLeaderContact returns the time since the last contact with a leader, or since startup.
	sinceLeaderContact func() time.Duration
	// cache is the most recently built view of the zone.
	cache atomic.Pointer[zoneView]
}

// SourceOptions configures a [Source].
type SourceOptions struct {
	State *state.Store
	// NameServers are the published name servers in addition to the members.
	NameServers []fleet.HostName
	// CAA are the zone's CAA issue values.
	CAA []string
	// SinceLeaderContact returns the time since the last contact with a leader, or since startup.
	SinceLeaderContact func() time.Duration
}

// NewSource returns a Source.
func NewSource(o SourceOptions) *Source {
	return &Source{state: o.State, extra: o.NameServers, caa: o.CAA, sinceLeaderContact: o.SinceLeaderContact}
}

// zoneView is the zone data shared between answers. sets is filled on demand.
type zoneView struct {
	index     uint64
	apex      dns.Apex
	view      *state.View
	withdrawn dns.Withdrawn
	sets      sync.Map // record set key to recordSet
}

// recordSet contains the nodes that serve a group and regions, and their DNS addresses.
type recordSet struct {
	nodes []fleet.Node
	edges []dns.Edge
}

// zoneTables are the tables that a zoneView depends on.
var zoneTables = []state.Table{state.Clusters, state.Members, state.Nodes, state.Regions, state.DNSSets}

// currentView returns the cached zoneView, rebuilding it if the state changed.
func (z *Source) currentView() *zoneView {
	last := z.cache.Load()
	if last != nil && z.state.ChangedAt(zoneTables...) <= last.index {
		return last
	}
	v := z.state.Read()
	c, _ := v.Cluster()
	a := &zoneView{index: v.Index(), view: v, withdrawn: v.Withdrawn(), apex: dns.Apex{Zone: c.Zone, CAA: z.caa}}
	for _, m := range v.Members() {
		host, _, err := net.SplitHostPort(m.DNS)
		if err != nil {
			continue
		}
		if addr, err := netip.ParseAddr(host); err == nil {
			a.apex.Servers = append(a.apex.Servers, dns.NameServer{Name: dns.MemberName(m.ID, c.Zone), Addr: addr})
		}
	}
	for _, name := range z.extra {
		a.apex.Servers = append(a.apex.Servers, dns.NameServer{Name: name})
	}
	z.cache.Store(a)
	return a
}

// recordSet returns the record set for a group and regions.
func (a *zoneView) recordSet(g fleet.GroupName, regions []fleet.RegionName) recordSet {
	key := fleet.DNSSetKey(g, regions)
	if found, ok := a.sets.Load(key); ok {
		w, _ := found.(recordSet)
		return w
	}
	set, known := a.view.DNSSet(key)
	w := recordSet{nodes: dns.Serving(set, known, a.view.NodesIn(g, regions), a.withdrawn)}
	w.edges = edgesOf(w.nodes)
	a.sets.Store(key, w)
	return w
}

func edgesOf(nodes []fleet.Node) []dns.Edge {
	var edges []dns.Edge
	for _, n := range nodes {
		edges = append(edges, dns.Edge{Addrs: n.Spec.Addresses, Weight: n.Spec.EffectiveWeight()})
	}
	return edges
}

// incarnationStep is added to the serial for each incarnation, so that a restore does not lower the serial. It exceeds
// the number of writes that are expected between a backup and the loss of a cluster.
const incarnationStep = 1 << 24

// Apex implements dns.Source.
func (z *Source) Apex() dns.Apex {
	apex := z.currentView().apex
	v := z.state.Read()
	c, _ := v.Cluster()
	apex.Serial = uint32(v.Index() + (max(c.Incarnation, 1)-1)*incarnationStep)
	return apex
}

// Zone returns the name of the zone.
func (z *Source) Zone() fleet.HostName { return z.currentView().apex.Zone }

// Servers returns the zone's name servers.
func (z *Source) Servers() []dns.NameServer { return z.currentView().apex.Servers }

// Label implements dns.Source.
func (z *Source) Label(label string) ([]dns.Edge, bool) {
	v := z.state.Read()
	h, ok := hostOf(v, label)
	if !ok {
		return nil, false
	}
	t, _ := v.Tenant(h.Tenant)
	w := z.currentView().recordSet(t.Spec.Group, h.Spec.Regions)
	for _, c := range v.ChallengesOfHost(h.Name) {
		if late := c.ExcludedNodes(time.Now().UTC()); len(late) > 0 {
			return edgesOf(dns.Without(w.nodes, late)), true
		}
	}
	return w.edges, true
}

// dcvStale is the time without a leader after which local challenge records may be outdated.
const dcvStale = 5 * time.Second

// DCV implements dns.Source.
func (z *Source) DCV(label string) (values []string, ok, current bool) {
	v := z.state.Read()
	current = z.sinceLeaderContact() < dcvStale
	for _, h := range hostsForDCVLabel(v, label) {
		ok = true
		for _, c := range v.ChallengesOf(h.Name, fleet.ChallengeDNS01) {
			values = append(values, c.Response)
		}
	}
	return values, ok, current
}

// hostsForDCVLabel returns the live hosts that validate through label. The candidates are the host for which the label
// was issued and its sibling: a base name and its wildcard share a challenge name. The sibling can still use the label
// after the original host is deleted.
func hostsForDCVLabel(v *state.View, label string) []fleet.Host {
	l, ok := v.Label(label)
	if !ok {
		return nil
	}
	var out []fleet.Host
	for _, name := range []fleet.HostName{l.Host, l.Host.Sibling()} {
		if h, ok := v.Host(name); ok && !h.Deleting() && h.Desired.DCV() == label {
			out = append(out, h)
		}
	}
	return out
}

// isLive reports whether label belongs to a live host.
func (z *Source) isLive(label string) bool {
	_, ok := hostOf(z.state.Read(), label)
	return ok
}

// Labels implements dns.Source.
func (z *Source) Labels() iter.Seq[string] {
	return func(yield func(string) bool) {
		for h := range z.state.Read().Hosts() {
			if h.Desired.Label == "" || h.Deleting() {
				continue
			}
			if !yield(h.Desired.Label) {
				return
			}
			if other := h.Desired.DCV(); other != h.Desired.Label && !z.isLive(other) && !yield(other) {
				return
			}
		}
	}
}

// Issued implements dns.PushSource. Labels remain issued after their host is deleted.
func (z *Source) Issued(label string) bool {
	_, ok := z.state.Read().Label(label)
	return ok
}

// hostOf returns the live host of a label. The label of a deleted host stays reserved and has no records.
func hostOf(v *state.View, label string) (fleet.Host, bool) {
	l, ok := v.Label(label)
	if !ok {
		return fleet.Host{}, false
	}
	h, ok := v.Host(l.Host)
	return h, ok && h.Desired.Label == label && !h.Deleting()
}

// edgeAddresses returns the addresses of all nodes that are not revoked.
func (z *Source) edgeAddresses() []netip.Addr {
	var out []netip.Addr
	for _, n := range z.state.Read().Nodes() {
		if n.Identity.RevokedAt.IsZero() {
			out = append(out, n.Spec.Addresses...)
		}
	}
	return out
}

// RegisterMetrics registers the gauges of the record sets.
func (z *Source) RegisterMetrics(tel *observability.Telemetry) {
	tel.Gauge("edgefleet_dns_record_sets_frozen", z.frozenSets)
	tel.Gauge("edgefleet_dns_nodes", z.nodesInDNS)
}

func (z *Source) frozenSets() []observability.Sample {
	frozen := 0
	for _, s := range z.state.Read().DNSSets() {
		if s.Frozen != nil {
			frozen++
		}
	}
	return []observability.Sample{{Value: float64(frozen)}}
}

func (z *Source) nodesInDNS() []observability.Sample {
	var out []observability.Sample
	for _, s := range z.state.Read().DNSSets() {
		if len(s.Regions) == 0 {
			out = append(out, observability.Sample{Value: float64(len(s.Nodes)), Attrs: setAttrs(s, "in")},
				observability.Sample{Value: float64(len(s.Removed)), Attrs: setAttrs(s, "out")})
		}
	}
	return out
}

func setAttrs(s fleet.DNSSet, where string) []attribute.KeyValue {
	return []attribute.KeyValue{attribute.String("group", string(s.Group)), attribute.String("dns", where)}
}
