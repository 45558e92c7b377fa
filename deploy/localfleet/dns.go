package localfleet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// maxChain is the maximum number of CNAMEs followed for one query.
	maxChain = 8
	// forwardTimeout is the timeout of a query forwarded to one member.
	forwardTimeout = 500 * time.Millisecond
	recordTTL      = 1
)

// customerTypes are the record types that can be set on the customer DNS server.
var customerTypes = []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeCNAME, dns.TypeTXT, dns.TypeCAA, dns.TypeNS}

// DNSServer acts as both the customers' DNS provider and a recursive resolver. It serves locally set records and
// forwards queries for the edge zone to the members, so one answer contains the whole CNAME chain. If no member is
// reachable, names in the edge zone return SERVFAIL and other names still resolve.
type DNSServer struct {
	// AllNamesExist makes a name without records return an empty answer instead of NXDOMAIN, which avoids a search of
	// all records. It does not apply to the edge zone, and must be set before Listen.
	AllNamesExist bool

	zone    string
	address string
	servers []*dns.Server
	serving errgroup.Group
	// last is the index of the member that answered most recently. It is queried first.
	last atomic.Int64

	mu      sync.RWMutex
	records map[rrKey][]dns.RR
	members []string
	broken  func(name string) (Failure, bool)
}

// Failure is a way in which a customer's DNS name can be broken.
type Failure int

// DNS failure modes.
const (
	// NXDomain means that the name does not exist.
	NXDomain Failure = iota
	// WrongTarget means that the name points to another provider.
	WrongTarget
	// ServFail means that the name's servers return SERVFAIL.
	ServFail
	// NoResponse means that the name's servers do not answer.
	NoResponse
)

// apply writes the failure to m. It returns false if no response should be sent.
func (f Failure) apply(m *dns.Msg, name string) bool {
	switch f {
	case NXDomain:
		m.Rcode = dns.RcodeNameError
	case WrongTarget:
		m.Answer = []dns.RR{
			&dns.CNAME{
				Hdr:    dns.RR_Header{Name: name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET, Ttl: 1},
				Target: "elsewhere.example.",
			},
		}
	case ServFail:
		m.Rcode = dns.RcodeServerFailure
	case NoResponse:
		return false
	}
	return true
}

type rrKey struct {
	name string
	kind uint16
}

// NewDNSServer returns a server that delegates zone to members (host:port). The NS records are named m1.ns, m2.ns
// and so on.
func NewDNSServer(zone fleet.HostName, members ...string) (*DNSServer, error) {
	d := &DNSServer{zone: dns.CanonicalName(string(zone)), members: members, records: map[rrKey][]dns.RR{}}
	var servers []string
	for i, m := range members {
		host, _, err := net.SplitHostPort(m)
		if err != nil {
			return nil, fmt.Errorf("parse member address: %w", err)
		}
		ns := fmt.Sprintf("m%d.ns.%s", i+1, d.zone)
		servers = append(servers, ns)
		if err := d.Set(ns, "A", host); err != nil {
			return nil, err
		}
	}
	return d, d.Set(d.zone, "NS", servers...)
}

// Record is a record on the customer DNS server.
type Record struct {
	Name  string `json:"name"`
	Type  string `json:"type"`
	Value string `json:"value"`
}

// Set replaces the record set of one name and type. Empty values delete it.
func (d *DNSServer) Set(name, kind string, values ...string) error {
	t, ok := dns.StringToType[strings.ToUpper(kind)]
	if !ok || !slices.Contains(customerTypes, t) {
		return fleet.Invalid("type", "unsupported record type %q: use A, AAAA, CNAME, TXT, CAA or NS", kind)
	}
	if _, ok := dns.IsDomainName(name); !ok || name == "" {
		return fleet.Invalid("name", "%q is not a DNS name", name)
	}
	key := rrKey{dns.CanonicalName(name), t}
	var rrs []dns.RR
	for _, v := range values {
		if strings.ContainsAny(v, "\r\n") {
			return fleet.Invalid("value", "%q contains a line break: pass each record as a separate value", v)
		}
		if t == dns.TypeTXT && !strings.HasPrefix(v, `"`) {
			v = fmt.Sprintf("%q", v)
		}
		if t == dns.TypeCNAME || t == dns.TypeNS {
			v = dns.Fqdn(v)
		}
		rr, err := dns.NewRR(fmt.Sprintf("%s %d IN %s %s", key.name, recordTTL, dns.TypeToString[t], v))
		if err != nil || rr == nil {
			return fleet.Invalid("value", "%q is not a valid %s record value: %v", v, dns.TypeToString[t], err)
		}
		rrs = append(rrs, rr)
	}
	if t == dns.TypeCNAME && len(rrs) > 1 {
		return fleet.Invalid("value", "a name can have only one CNAME record")
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(rrs) == 0 {
		delete(d.records, key)
		return nil
	}
	d.records[key] = rrs
	return nil
}

// Records returns the locally set records, sorted.
func (d *DNSServer) Records() []Record {
	d.mu.RLock()
	defer d.mu.RUnlock()
	rs := []Record{}
	for k, rrs := range d.records {
		for _, rr := range rrs {
			value := strings.TrimPrefix(rr.String(), rr.Header().String())
			rs = append(rs, Record{strings.TrimSuffix(k.name, "."), dns.TypeToString[k.kind], value})
		}
	}
	slices.SortFunc(rs, func(a, b Record) int {
		return strings.Compare(a.Name+" "+a.Type+" "+a.Value, b.Name+" "+b.Type+" "+b.Value)
	})
	return rs
}

// Listen serves UDP and TCP on address until Close is called. It returns once both are bound.
func (d *DNSServer) Listen(ctx context.Context, address string) error {
	var lc net.ListenConfig
	pc, err := lc.ListenPacket(ctx, "udp", address)
	if err != nil {
		return fmt.Errorf("customer dns: %w", err)
	}
	d.address = pc.LocalAddr().String()
	l, err := lc.Listen(ctx, "tcp", d.address)
	if err != nil {
		return errors.Join(fmt.Errorf("customer dns: %w", err), pc.Close())
	}
	d.servers = []*dns.Server{{PacketConn: pc, Handler: d}, {Listener: l, Handler: d}}
	var started sync.WaitGroup
	for _, s := range d.servers {
		started.Add(1)
		s.NotifyStartedFunc = started.Done
		d.serving.Go(s.ActivateAndServe)
	}
	started.Wait()
	return nil
}

// Address returns the listen address.
func (d *DNSServer) Address() string { return d.address }

// Close stops the server.
func (d *DNSServer) Close() error {
	var errs []error
	for _, s := range d.servers {
		errs = append(errs, s.Shutdown())
	}
	return errors.Join(append(errs, d.serving.Wait())...)
}

// AddMember adds a member (host:port) that queries for the edge zone are forwarded to, without adding an NS record.
func (d *DNSServer) AddMember(address string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.members = append(d.members, address)
}

// Break sets the function that selects which names outside the edge zone fail, and how.
func (d *DNSServer) Break(broken func(name string) (Failure, bool)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.broken = broken
}

// failure returns the failure that Break selects for a canonical name.
func (d *DNSServer) failure(name string) (Failure, bool) {
	d.mu.RLock()
	broken := d.broken
	d.mu.RUnlock()
	if broken == nil || dns.IsSubDomain(d.zone, name) {
		return 0, false
	}
	return broken(strings.TrimSuffix(name, "."))
}

// ServeDNS answers one query.
func (d *DNSServer) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	reply := new(dns.Msg)
	reply.SetReply(q)
	reply.RecursionAvailable = true
	if q.Opcode != dns.OpcodeQuery || len(q.Question) != 1 || q.Question[0].Qclass != dns.ClassINET {
		reply.Rcode = dns.RcodeNotImplemented
	} else if !d.resolve(reply, q.Question[0]) {
		return
	}
	size := dns.MinMsgSize
	if opt := q.IsEdns0(); opt != nil {
		size = int(opt.UDPSize())
		reply.SetEdns0(opt.UDPSize(), false)
	}
	if _, udp := w.RemoteAddr().(*net.UDPAddr); udp {
		reply.Truncate(size)
	}
	_ = w.WriteMsg(reply) // the client will retry
}

// resolve fills reply with the CNAME chain starting at q and the records at its end. It returns false if no response
// should be sent.
func (d *DNSServer) resolve(reply *dns.Msg, q dns.Question) bool {
	name := dns.CanonicalName(q.Name)
	for range maxChain {
		if f, ok := d.failure(name); ok {
			return f.apply(reply, name)
		}
		local, exists := d.lookup(name, q.Qtype)
		inZone := dns.IsSubDomain(d.zone, name)
		if inZone && len(local) == 0 {
			in, err := d.forward(name, q.Qtype)
			if err != nil {
				reply.Rcode = dns.RcodeServerFailure
				return true
			}
			reply.Answer = append(reply.Answer, in.Answer...)
			reply.Rcode = in.Rcode
			if exists && in.Rcode == dns.RcodeNameError {
				reply.Rcode = dns.RcodeSuccess // the name has local records of other types
			}
			local = in.Answer
		} else {
			reply.Answer = append(reply.Answer, local...)
			reply.Rcode = dns.RcodeSuccess
			if !exists {
				reply.Rcode = dns.RcodeNameError
			}
		}
		if len(local) == 0 {
			return true
		}
		last, ok := local[len(local)-1].(*dns.CNAME)
		if !ok || q.Qtype == dns.TypeCNAME {
			return true
		}
		name = dns.CanonicalName(last.Target)
	}
	reply.Rcode = dns.RcodeServerFailure
	return true
}

// lookup returns the local records of the given type, or else the name's CNAME. exists is false if there are no records
// at or below name.
func (d *DNSServer) lookup(name string, kind uint16) (rrs []dns.RR, exists bool) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if rrs := d.records[rrKey{name, kind}]; len(rrs) > 0 {
		return rrs, true
	}
	if rrs := d.records[rrKey{name, dns.TypeCNAME}]; len(rrs) > 0 {
		return rrs, true
	}
	if d.AllNamesExist {
		return nil, !dns.IsSubDomain(d.zone, name)
	}
	for k := range d.records {
		if dns.IsSubDomain(name, k.name) {
			return nil, true
		}
	}
	return nil, false
}

// forward queries the members in order, starting with the last that answered.
func (d *DNSServer) forward(name string, kind uint16) (*dns.Msg, error) {
	q := new(dns.Msg)
	q.SetQuestion(name, kind)
	q.SetEdns0(4096, false)
	d.mu.RLock()
	members := d.members
	d.mu.RUnlock()
	errs := []error{fleet.NewError(fleet.ErrUnavailable, "dns", "no member answered for %s", name)}
	first := int(d.last.Load())
	for i := range members {
		n := (first + i) % len(members)
		in, _, err := (&dns.Client{Timeout: forwardTimeout}).Exchange(q, members[n])
		if err == nil && in.Truncated {
			in, _, err = (&dns.Client{Net: "tcp", Timeout: forwardTimeout}).Exchange(q, members[n])
		}
		if err == nil && in.Rcode != dns.RcodeServerFailure && in.Rcode != dns.RcodeRefused {
			d.last.Store(int64(n))
			return in, nil
		}
		if err == nil {
			err = fmt.Errorf("%s from %s", dns.RcodeToString[in.Rcode], members[n])
		}
		errs = append(errs, err)
	}
	return nil, errors.Join(errs...)
}
