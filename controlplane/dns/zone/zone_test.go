package zone

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	mdns "github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
)

// edgeZone is a state with three members, a tenant with two hosts, and nodes in two regions.
type edgeZone struct {
	state *state.Store
	src   dns.PushSource
	index uint64
	// sinceContact is the time since the last contact with a leader.
	sinceContact time.Duration
}

func newEdgeZone(t *testing.T) *edgeZone {
	t.Helper()
	z := &edgeZone{state: state.New()}
	z.src = NewSource(SourceOptions{
		State: z.state, CAA: []string{"ca.example"}, NameServers: []fleet.HostName{"ns.example.net"},
		SinceLeaderContact: func() time.Duration { return z.sinceContact },
	})
	z.write(func(tx *state.Tx) {
		tx.PutCluster(fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c", Zone: "edge.example", Incarnation: 1}})
		for i, id := range []fleet.MemberID{"m1", "m2", "m3"} {
			tx.PutMember(fleet.Member{
				ID: id, DNS: netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)}), 53).String(),
			})
		}
		tx.PutTenant(fleet.Tenant{ID: "acme", Spec: fleet.TenantSpec{Group: "default"}})
		for label, h := range map[string]fleet.Host{
			"all": {Name: "a.example.com"},
			"eu":  {Name: "b.example.com", Spec: fleet.HostSpec{Regions: []fleet.RegionName{"eu"}}},
		} {
			h.Tenant, h.Desired.Label = "acme", label
			tx.PutHost(h)
			tx.PutLabel(fleet.Label{Label: label, Host: h.Name})
		}
		tx.PutLabel(fleet.Label{Label: "gone", Host: "gone.example.com"})
		tx.PutNode(zoneNode("n1", "eu", 1))
		tx.PutNode(zoneNode("n2", "us", 2))
	})
	return z
}

func zoneNode(id fleet.NodeID, region fleet.RegionName, last byte) fleet.Node {
	return fleet.Node{
		ID: id, Spec: fleet.NodeSpec{
			Group: "default", Region: region, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{198, 51, 100, last})},
		},
		Observed: fleet.NodeObserved{State: fleet.NodeUp, Serving: true},
	}
}

func (z *edgeZone) write(f func(*state.Tx)) {
	tx := z.state.Write()
	f(tx)
	z.index++
	tx.SetIndex(z.index)
	tx.Commit()
}

// expectAddrs checks the addresses of a label.
func (z *edgeZone) expectAddrs(t *testing.T, label string, want ...string) {
	t.Helper()
	edges, ok := z.src.Label(label)
	if !ok {
		want = append(want, "unknown")
	}
	got := []string{}
	for _, e := range edges {
		for _, a := range e.Addrs {
			got = append(got, a.String())
		}
	}
	if !ok {
		got = append(got, "unknown")
	}
	slices.Sort(got)
	if !slices.Equal(want, got) {
		t.Errorf("%s resolves to %q, want %q", label, got, want)
	}
}

func TestZone_NameServerNamesAreStable(t *testing.T) {
	z := newEdgeZone(t)
	server := func(name fleet.HostName, addr string) dns.NameServer {
		return dns.NameServer{Name: name, Addr: netip.MustParseAddr(addr)}
	}
	m1, m2, m3 := server("m1.ns.edge.example", "192.0.2.1"), server("m2.ns.edge.example", "192.0.2.2"),
		server("m3.ns.edge.example", "192.0.2.3")
	external := dns.NameServer{Name: "ns.example.net"}
	addrs := cmp.Comparer(func(a, b netip.Addr) bool { return a == b })
	if d := cmp.Diff([]dns.NameServer{m1, m2, m3, external}, z.src.Apex().Servers, addrs); d != "" {
		t.Error(d)
	}
	z.write(func(tx *state.Tx) { tx.DeleteMember("m1") })
	if d := cmp.Diff([]dns.NameServer{m2, m3, external}, z.src.Apex().Servers, addrs); d != "" {
		t.Error(d)
	}
}

func TestZone_FollowsState(t *testing.T) {
	z := newEdgeZone(t)
	z.expectAddrs(t, "all", "198.51.100.1", "198.51.100.2")
	z.expectAddrs(t, "eu", "198.51.100.1")
	z.expectAddrs(t, "gone")
	z.expectAddrs(t, "never")
	if !z.src.Issued("gone") || z.src.Issued("never") {
		t.Error("Issued() must be true for a deleted host's label and false for an unknown label")
	}
	if got := slices.Sorted(z.src.Labels()); !slices.Equal(got, []string{"all", "eu"}) {
		t.Errorf("labels %q", got)
	}

	// A cordon takes effect before the leader updates the record set.
	cordoned := zoneNode("n2", "us", 2)
	cordoned.Spec.Cordoned = true
	z.write(func(tx *state.Tx) { tx.PutNode(cordoned) })
	z.expectAddrs(t, "all", "198.51.100.1")
	// The node returns only when the record set includes it.
	z.write(func(tx *state.Tx) {
		tx.PutNode(zoneNode("n2", "us", 2))
		tx.PutDNSSet(fleet.DNSSet{
			Key: "default", Group: "default", Nodes: []fleet.NodeID{"n1"}, Removed: []fleet.DNSRemoval{{Node: "n2"}},
		})
	})
	z.expectAddrs(t, "all", "198.51.100.1")
	z.write(func(tx *state.Tx) {
		tx.PutDNSSet(fleet.DNSSet{Key: "default", Group: "default", Nodes: []fleet.NodeID{"n1", "n2"}})
	})
	z.expectAddrs(t, "all", "198.51.100.1", "198.51.100.2")
	// A region withdrawal also takes effect immediately. Hosts pinned to the region are unaffected unless it is forced.
	z.write(func(tx *state.Tx) {
		tx.PutRegion(fleet.Region{Name: "eu", Withdrawn: &fleet.RegionWithdrawal{}})
	})
	z.expectAddrs(t, "all", "198.51.100.2")
	z.expectAddrs(t, "eu", "198.51.100.1")
	z.write(func(tx *state.Tx) {
		tx.PutRegion(fleet.Region{Name: "eu", Withdrawn: &fleet.RegionWithdrawal{Forced: true}})
	})
	z.expectAddrs(t, "eu")
}

func TestZone_SerialIsMonotonic(t *testing.T) {
	z := newEdgeZone(t)
	last := z.src.Apex().Serial
	expectIncrease := func() {
		t.Helper()
		if s := z.src.Apex().Serial; int32(s-last) <= 0 {
			t.Errorf("serial %d after %d", s, last)
		} else {
			last = s
		}
	}
	for range 3 {
		z.write(func(tx *state.Tx) { tx.PutNode(zoneNode("n1", "eu", 1)) })
		expectIncrease()
	}
	// After a loss of quorum, a lagging member starts the next incarnation at a lower index.
	z.index = 0
	z.write(func(tx *state.Tx) {
		tx.PutCluster(fleet.ClusterRecord{Cluster: fleet.Cluster{ID: "c", Zone: "edge.example", Incarnation: 2}})
	})
	expectIncrease()
}

func TestZone_DCV(t *testing.T) {
	z := newEdgeZone(t)
	z.write(func(tx *state.Tx) {
		for _, c := range []fleet.Challenge{
			{Host: "a.example.com", Type: fleet.ChallengeDNS01, Token: "t1", Response: "v1"},
			{Host: "a.example.com", Type: fleet.ChallengeDNS01, Token: "t2", Response: "v2"},
			{Host: "a.example.com", Type: fleet.ChallengeHTTP01, Token: "t3", Response: "v3"},
			{Host: "a.example.co", Type: fleet.ChallengeDNS01, Token: "t4", Response: "v4"},
			{Host: "b.example.com", Type: fleet.ChallengeDNS01, Token: "t5", Response: "v5"},
		} {
			tx.PutChallenge(c)
		}
	})
	values, ok, current := z.src.DCV("all")
	if d := cmp.Diff([]string{"v1", "v2"}, values); d != "" || !ok || !current {
		t.Error(d, ok, current)
	}
	z.sinceContact = time.Minute
	if _, _, current := z.src.DCV("all"); current {
		t.Error("DCV() reports current data after a minute without a leader")
	}
	z.expectAddrs(t, "all", "198.51.100.1", "198.51.100.2")
}

func TestZone_ChallengeWithdrawsLaggingNodes(t *testing.T) {
	z := newEdgeZone(t)
	z.write(func(tx *state.Tx) {
		for i, label := range []string{"other", "past"} {
			h := fleet.Host{
				Name: fleet.HostName(label + ".example.com"), Tenant: "acme", Desired: fleet.HostDesired{Label: label},
			}
			tx.PutHost(h)
			tx.PutLabel(fleet.Label{Label: label, Host: h.Name})
			if i == 1 {
				tx.PutChallenge(fleet.Challenge{
					Host: h.Name, Type: fleet.ChallengeHTTP01, Token: "t",
					Exclusion: &fleet.ChallengeExclusion{Nodes: []fleet.NodeID{"n2"}, Until: time.Now().Add(-time.Second)},
				})
			}
		}
	})
	out := func(ids ...fleet.NodeID) {
		z.write(func(tx *state.Tx) {
			tx.PutChallenge(fleet.Challenge{
				Host: "a.example.com", Type: fleet.ChallengeHTTP01, Token: "t",
				Exclusion: &fleet.ChallengeExclusion{Nodes: ids, Until: time.Now().Add(time.Hour)},
			})
		})
	}
	out("n2")
	z.expectAddrs(t, "all", "198.51.100.1")
	z.expectAddrs(t, "other", "198.51.100.1", "198.51.100.2")
	// An expired withdrawal has no effect.
	z.expectAddrs(t, "past", "198.51.100.1", "198.51.100.2")
	// At most half of a record set is withdrawn.
	out("n1", "n2")
	z.expectAddrs(t, "all", "198.51.100.1", "198.51.100.2")
	z.write(func(tx *state.Tx) { tx.DeleteChallenge("a.example.com", fleet.ChallengeHTTP01, "t") })
	z.expectAddrs(t, "all", "198.51.100.1", "198.51.100.2")
}

func TestRoutesToEdge(t *testing.T) {
	for reason, want := range map[string]string{
		"": "yes", fleet.ReasonDNSPartial: "yes", fleet.ReasonDNSConflictAAAA: "yes", fleet.ReasonDNSMissing: "no",
		fleet.ReasonDNSWrongTarget: "no",
		fleet.ReasonDNSServfail:    "unknown", fleet.ReasonDNSSECBogus: "unknown",
	} {
		here, err := routesToEdge(fleet.DNSVerdict{OK: reason == "", Reason: reason})
		got := map[bool]string{true: "yes", false: "no"}[here]
		if err != nil {
			got = "unknown"
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", reason, got, want)
		}
	}
}

// serve serves the zone on loopback until the test ends.
func (z *edgeZone) serve(t *testing.T) (addr string) {
	t.Helper()
	s, err := dns.Listen(dns.Options{Listen: "127.0.0.1:0", Source: z.src, Telemetry: observability.Discard()})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return s.Addr().String()
}

// txt queries the TXT records at the host's DCV name.
func txt(t *testing.T, server string, h fleet.Host) (values []string, rcode int) {
	t.Helper()
	m := new(mdns.Msg)
	m.SetQuestion(h.DCVName("edge.example")+".", mdns.TypeTXT)
	c := mdns.Client{Timeout: 10 * time.Second}
	a, _, err := c.ExchangeContext(t.Context(), m, server)
	if err != nil {
		t.Fatal(err)
	}
	for _, rr := range a.Answer {
		if v, ok := rr.(*mdns.TXT); ok {
			values = append(values, v.Txt...)
		}
	}
	slices.Sort(values)
	return values, a.Rcode
}

func TestZone_WildcardSharesDCVRecord(t *testing.T) {
	z := newEdgeZone(t)
	server := z.serve(t)
	base := fleet.Host{Name: "shop.example.com", Tenant: "acme", Desired: fleet.HostDesired{Label: "base"}}
	wild := fleet.Host{
		Name: "*.shop.example.com", Tenant: "acme", Desired: fleet.HostDesired{Label: "wild", DCVLabel: "base"},
	}
	if b, w := base.Records("edge.example")[0], wild.Records("edge.example")[0]; b != w {
		t.Errorf("DCV records differ: %+v, %+v", b, w)
	}
	challenge := func(h fleet.Host, response string) fleet.Challenge {
		return fleet.Challenge{
			Host: h.Name, Tenant: h.Tenant, Type: fleet.ChallengeDNS01, Token: response, Response: response,
		}
	}
	z.write(func(tx *state.Tx) {
		for _, h := range []fleet.Host{base, wild} {
			tx.PutHost(h)
			tx.PutLabel(fleet.Label{Label: h.Desired.Label, Host: h.Name})
		}
		tx.PutChallenge(challenge(base, "for-the-name"))
		tx.PutChallenge(challenge(wild, "for-the-wildcard"))
	})
	expect := func(desc string, h fleet.Host, rcode int, want ...string) {
		t.Helper()
		if got, code := txt(t, server, h); !slices.Equal(got, want) || code != rcode {
			t.Errorf("%s: %q (%s), want %q", desc, got, mdns.RcodeToString[code], want)
		}
	}
	unshared := wild
	unshared.Desired.DCVLabel = ""
	expect("concurrent orders", base, mdns.RcodeSuccess, "for-the-name", "for-the-wildcard")
	expect("wildcard label", unshared, mdns.RcodeNameError)
	z.write(func(tx *state.Tx) { tx.DeleteChallenge(base.Name, fleet.ChallengeDNS01, "for-the-name") })
	expect("one order finished", base, mdns.RcodeSuccess, "for-the-wildcard")

	// The shared DCV label survives the deletion of the base name.
	z.write(func(tx *state.Tx) { tx.DeleteHost(base.Name) })
	expect("base name deleted", wild, mdns.RcodeSuccess, "for-the-wildcard")
	z.expectAddrs(t, "base")
	z.expectAddrs(t, "wild", "198.51.100.1", "198.51.100.2")
	if got := slices.Sorted(z.src.Labels()); !slices.Equal(got, []string{"all", "base", "eu", "wild"}) {
		t.Errorf("labels to transfer: %q", got)
	}
	z.write(func(tx *state.Tx) { tx.DeleteHost(wild.Name) })
	expect("both deleted", base, mdns.RcodeNameError)
	if got := slices.Sorted(z.src.Labels()); !slices.Equal(got, []string{"all", "eu"}) {
		t.Errorf("labels to transfer: %q", got)
	}
}

// A dangling CNAME must not resolve to a later tenant's host.
func TestZone_DeletedHostLabelIsNotReused(t *testing.T) {
	z := newEdgeZone(t)
	server := z.serve(t)
	old := fleet.Host{Name: "shop.example.com", Tenant: "acme", Desired: fleet.HostDesired{Label: "old"}}
	next := fleet.Host{Name: old.Name, Tenant: "beta", Desired: fleet.HostDesired{Label: "next"}}
	query := func(label string) int {
		m := new(mdns.Msg)
		m.SetQuestion(label+".edge.example.", mdns.TypeA)
		c := mdns.Client{Timeout: 10 * time.Second}
		a, _, err := c.ExchangeContext(t.Context(), m, server)
		if err != nil {
			t.Fatal(err)
		}
		return a.Rcode
	}
	z.write(func(tx *state.Tx) {
		tx.PutHost(old)
		tx.PutLabel(fleet.Label{Label: "old", Host: old.Name})
	})
	if got := query("old"); got != mdns.RcodeSuccess {
		t.Fatal(mdns.RcodeToString[got])
	}
	deleting := old
	deleting.Desired.DeletingSince = time.Now()
	z.write(func(tx *state.Tx) { tx.PutHost(deleting) })
	for desc, change := range map[string]func(*state.Tx){
		"deleting": func(*state.Tx) {},
		"deleted":  func(tx *state.Tx) { tx.DeleteHost(old.Name) },
	} {
		z.write(change)
		if got := query("old"); got != mdns.RcodeNameError {
			t.Errorf("%s: %s", desc, mdns.RcodeToString[got])
		}
	}
	z.write(func(tx *state.Tx) {
		tx.DeleteHost(old.Name)
		tx.PutTenant(fleet.Tenant{ID: "beta", Spec: fleet.TenantSpec{Group: "default"}})
		tx.PutHost(next)
		tx.PutLabel(fleet.Label{Label: "next", Host: next.Name})
		tx.PutChallenge(fleet.Challenge{
			Host: next.Name, Tenant: "beta", Type: fleet.ChallengeDNS01, Token: "t", Response: "beta's",
		})
	})
	if got := query("old"); got != mdns.RcodeNameError {
		t.Errorf("old label after another tenant claimed the name: %s, want NXDOMAIN", mdns.RcodeToString[got])
	}
	if values, code := txt(t, server, old); code != mdns.RcodeNameError || len(values) != 0 {
		t.Errorf("DCV record of the old label = %q, %s, want NXDOMAIN", values, mdns.RcodeToString[code])
	}
	if got := query("next"); got != mdns.RcodeSuccess {
		t.Errorf("new label: %s, want NOERROR", mdns.RcodeToString[got])
	}
}
