package dns

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// ednsSize is the UDP payload size that avoids fragmentation (DNS flag day 2020).
	ednsSize = 1232
	// maxAddrs limits the addresses in an answer. Larger record sets are sampled randomly.
	maxAddrs = 16
	// maxTransferred limits the addresses per name and family in a zone transfer.
	maxTransferred = 64
	// dcvTTL minimizes positive and negative caching of challenge records.
	dcvTTL = 1 * time.Second
	// infrastructureTTL applies to the zone's SOA, NS and glue records.
	infrastructureTTL = time.Hour
	// dcvLabel is the parent label of the DCV names.
	dcvLabel = "dcv"
	// nsLabel is the parent label of the members' names.
	nsLabel = "ns"
)

// node is the data at one name. The zero value is an existing name without records.
type node struct {
	records []dns.RR
	// negativeTTL is the negative caching TTL.
	negativeTTL time.Duration
	// outdated reports that the local data may be stale.
	outdated bool
}

// MemberName returns a member's name server name, which is stable across membership changes.
func MemberName(id fleet.MemberID, zone fleet.HostName) fleet.HostName {
	return fleet.HostName(string(id) + "." + nsLabel + "." + string(zone))
}

// answer builds the response to req, truncated to size bytes. It never returns nil.
func answer(src Source, ttl time.Duration, req *dns.Msg, size int) *dns.Msg {
	m := new(dns.Msg)
	m.SetReply(req)
	if opt := req.IsEdns0(); opt != nil {
		m.SetEdns0(ednsSize, false)
		if opt.Version() != 0 {
			m.Rcode = dns.RcodeBadVers
			return m
		}
	}
	switch {
	case req.Opcode != dns.OpcodeQuery:
		m.Rcode = dns.RcodeNotImplemented
	case len(req.Question) != 1:
		m.Rcode = dns.RcodeFormatError
	default:
		resolve(src, ttl, m)
	}
	m.Truncate(size)
	return m
}

// resolve fills in the response to m's question.
func resolve(src Source, ttl time.Duration, m *dns.Msg) {
	q := m.Question[0]
	apex := src.Apex()
	labels, below := relative(q.Name, string(apex.Zone))
	if !below || q.Qclass != dns.ClassINET || q.Qtype == dns.TypeAXFR || q.Qtype == dns.TypeIXFR {
		m.Rcode = dns.RcodeRefused
		return
	}
	n, exists := find(src, apex, ttl, question{q.Name, q.Qtype}, labels)
	if n.outdated {
		m.Rcode = dns.RcodeServerFailure
		return
	}
	m.Authoritative = true
	for _, rr := range n.records {
		if rr.Header().Rrtype == q.Qtype {
			m.Answer = append(m.Answer, rr)
		}
	}
	switch {
	case !exists:
		m.Rcode = dns.RcodeNameError
	case q.Qtype == dns.TypeANY:
		// Return a minimal answer to prevent amplification (RFC 8482).
		m.Answer = []dns.RR{&dns.HINFO{Hdr: header(q.Name, dns.TypeHINFO, infrastructureTTL), Cpu: "RFC8482"}}
	case q.Qtype == dns.TypeNS && len(m.Answer) > 0:
		m.Extra = append(glue(apex), m.Extra...)
	}
	if len(m.Answer) == 0 {
		m.Ns = []dns.RR{soa(apex, n.negativeTTL)}
	}
}

// question is a queried name, in its original case, and the requested type.
type question struct {
	owner string
	typ   uint16
}

func (q question) wants(t uint16) bool { return q.typ == t || q.typ == allRecords }

// allRecords is a pseudo-type that selects every record of a name for a transfer.
const allRecords = dns.TypeNone

// relative returns the lowercase labels of name below zone. ok is false if name is outside the zone or the cluster is
// not initialized.
func relative(name, zone string) (labels []string, ok bool) {
	if zone == "" {
		return nil, false
	}
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	if name == zone {
		return nil, true
	}
	rest, ok := strings.CutSuffix(name, "."+zone)
	if !ok {
		return nil, false
	}
	return strings.Split(rest, "."), true
}

// find returns the data at a name, including at least the requested records, and whether the name exists.
func find(src Source, apex Apex, ttl time.Duration, q question, labels []string) (node, bool) {
	switch {
	case len(labels) == 0:
		records := append([]dns.RR{soa(apex, infrastructureTTL)}, nameServers(apex, q.owner)...)
		return node{records: append(records, caaRecords(apex, q, infrastructureTTL)...), negativeTTL: ttl}, true
	case len(labels) == 1 && (labels[0] == dcvLabel || labels[0] == nsLabel):
		return node{negativeTTL: ttl}, true
	case len(labels) == 2 && labels[1] == dcvLabel:
		return findDCV(src, q, labels[0])
	case len(labels) == 2 && labels[1] == nsLabel:
		return serverNode(apex, q.owner, labels[0]+"."+nsLabel)
	case len(labels) > 1:
		return node{negativeTTL: ttl}, false
	}
	edges, ok := src.Label(labels[0])
	if !ok {
		return node{negativeTTL: ttl}, false
	}
	if q.typ != allRecords {
		edges = sampleByWeight(edges)
	}
	return node{records: append(edgeRecords(q, edges, ttl), caaRecords(apex, q, ttl)...), negativeTTL: ttl}, true
}

func findDCV(src Source, q question, label string) (node, bool) {
	values, ok, current := src.DCV(label)
	n := node{negativeTTL: dcvTTL, outdated: !current}
	for _, v := range values {
		n.records = append(n.records, &dns.TXT{Hdr: header(q.owner, dns.TypeTXT, dcvTTL), Txt: chunks(v)})
	}
	return n, ok
}

// caaRecords returns the CAA records of a name. A CA finds them by following a host's CNAME.
func caaRecords(apex Apex, q question, ttl time.Duration) []dns.RR {
	if !q.wants(dns.TypeCAA) {
		return nil
	}
	var rrs []dns.RR
	for _, v := range apex.CAA {
		rrs = append(rrs, &dns.CAA{Hdr: header(q.owner, dns.TypeCAA, ttl), Tag: "issue", Value: v})
	}
	return rrs
}

// sampleByWeight includes each edge with a probability of its weight divided by the maximum weight.
func sampleByWeight(edges []Edge) []Edge {
	maxWeight := 0
	even := true
	for _, e := range edges {
		even = even && (maxWeight == 0 || maxWeight == e.Weight)
		maxWeight = max(maxWeight, e.Weight)
	}
	if even {
		return edges
	}
	out := make([]Edge, 0, len(edges))
	for _, e := range edges {
		if e.Weight == maxWeight || rand.IntN(maxWeight) < e.Weight {
			out = append(out, e)
		}
	}
	return out
}

// edgeRecords returns up to maxAddrs addresses of each requested family, shuffled to spread the load.
func edgeRecords(q question, edges []Edge, ttl time.Duration) []dns.RR {
	var v4, v6 []netip.Addr
	for _, e := range edges {
		for _, a := range e.Addrs {
			if a = a.Unmap(); a.Is4() {
				v4 = append(v4, a)
			} else {
				v6 = append(v6, a)
			}
		}
	}
	limit := maxAddrs
	if q.typ == allRecords {
		limit = maxTransferred
	} else {
		rand.Shuffle(len(v4), func(i, j int) { v4[i], v4[j] = v4[j], v4[i] })
		rand.Shuffle(len(v6), func(i, j int) { v6[i], v6[j] = v6[j], v6[i] })
	}
	var rrs []dns.RR
	if q.wants(dns.TypeA) {
		rrs = addressRecords(q.owner, v4[:min(len(v4), limit)], ttl)
	}
	if q.wants(dns.TypeAAAA) {
		rrs = append(rrs, addressRecords(q.owner, v6[:min(len(v6), limit)], ttl)...)
	}
	return rrs
}

func serverNode(apex Apex, owner, label string) (node, bool) {
	var addrs []netip.Addr
	for _, s := range apex.Servers {
		if s.Addr.IsValid() && string(s.Name) == label+"."+string(apex.Zone) {
			addrs = append(addrs, s.Addr)
		}
	}
	return node{records: addressRecords(owner, addrs, infrastructureTTL), negativeTTL: infrastructureTTL}, len(addrs) > 0
}

func addressRecords(owner string, addrs []netip.Addr, ttl time.Duration) []dns.RR {
	rrs := make([]dns.RR, 0, len(addrs))
	for _, a := range addrs {
		if a = a.Unmap(); a.Is4() {
			rrs = append(rrs, &dns.A{Hdr: header(owner, dns.TypeA, ttl), A: a.AsSlice()})
		} else if a.IsValid() {
			rrs = append(rrs, &dns.AAAA{Hdr: header(owner, dns.TypeAAAA, ttl), AAAA: a.AsSlice()})
		}
	}
	return rrs
}

// nameServers returns one NS record per distinct name.
func nameServers(apex Apex, owner string) []dns.RR {
	var names []string
	for _, s := range apex.Servers {
		names = append(names, string(s.Name))
	}
	slices.Sort(names)
	var rrs []dns.RR
	for _, n := range slices.Compact(names) {
		rrs = append(rrs, &dns.NS{Hdr: header(owner, dns.TypeNS, infrastructureTTL), Ns: dns.Fqdn(n)})
	}
	return rrs
}

// glue returns the address records of the in-zone name servers.
func glue(apex Apex) []dns.RR {
	var rrs []dns.RR
	for _, s := range apex.Servers {
		if s.Addr.IsValid() && s.Name.Within(apex.Zone) {
			rrs = append(rrs, addressRecords(dns.Fqdn(string(s.Name)), []netip.Addr{s.Addr}, infrastructureTTL)...)
		}
	}
	return rrs
}

// SOA timers for secondaries: the refresh interval without NOTIFY, the retry interval, and how long they serve the zone
// without a primary.
const (
	soaRefresh = 10 * time.Minute
	soaRetry   = time.Minute
	soaExpire  = 7 * 24 * time.Hour
)

// soa returns the zone's SOA record. In the authority section, its TTL controls negative caching (RFC 2308).
func soa(apex Apex, ttl time.Duration) *dns.SOA {
	zone := dns.Fqdn(string(apex.Zone))
	primary := zone
	if len(apex.Servers) > 0 {
		primary = dns.Fqdn(string(apex.Servers[0].Name))
	}
	return &dns.SOA{
		Hdr: header(zone, dns.TypeSOA, ttl), Ns: primary, Mbox: "hostmaster." + zone, Serial: apex.Serial,
		Refresh: seconds(soaRefresh), Retry: seconds(soaRetry), Expire: seconds(soaExpire), Minttl: 20,
	}
}

func seconds(d time.Duration) uint32 { return uint32(d / time.Second) }

func header(owner string, typ uint16, ttl time.Duration) dns.RR_Header {
	return dns.RR_Header{Name: owner, Rrtype: typ, Class: dns.ClassINET, Ttl: seconds(ttl)}
}

// chunks splits a TXT value into character strings of at most 255 bytes.
func chunks(v string) []string {
	var out []string
	for len(v) > 255 {
		out, v = append(out, v[:255]), v[255:]
	}
	return append(out, v)
}
