package harness

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/fleet"
)

const (
	// forwardTimeout limits a query forwarded to one member. maxChain is the maximum number of CNAMEs followed.
	forwardTimeout  = 500 * time.Millisecond
	maxChain        = 8
	portCustomerDNS = "8053"
)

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

// DNSServer acts as both the customers' DNS provider and a recursive resolver. It serves locally set records and
// forwards queries for the edge zone to the members, so one answer contains the whole CNAME chain.
type DNSServer struct {
	servers []*dns.Server
	address string

	mu      sync.RWMutex
	records map[question][]dns.RR
	members []string
	broken  func(name string) (Failure, bool)
}

type question struct {
	name string
	kind uint16
}

// StartDNS starts a DNSServer on a new loopback address.
func (e *Env) StartDNS() (*DNSServer, error) {
	host, err := e.AllocateIP()
	if err != nil {
		return nil, err
	}
	n := &DNSServer{address: net.JoinHostPort(host, portCustomerDNS), records: map[question][]dns.RR{}, broken: func(string) (Failure, bool) { return 0, false }}
	udp, err := net.ListenPacket("udp", n.address)
	if err != nil {
		return nil, fmt.Errorf("start DNS listener: %w", err)
	}
	tcp, err := net.Listen("tcp", n.address)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start DNS listener: %w", err), udp.Close())
	}
	n.servers = []*dns.Server{{PacketConn: udp, Handler: n}, {Listener: tcp, Handler: n}}
	for _, s := range n.servers {
		started := make(chan struct{})
		s.NotifyStartedFunc = func() { close(started) }
		go func() { _ = s.ActivateAndServe() }() // exits on Close
		<-started
	}
	return n, nil
}

// Close stops the server.
func (n *DNSServer) Close() error {
	return errors.Join(n.servers[0].Shutdown(), n.servers[1].Shutdown())
}

// Address returns the server's listen address.
func (n *DNSServer) Address() string { return n.address }

// AddMember adds a name server for the edge zone.
func (n *DNSServer) AddMember(member string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.members = append(n.members, member)
}

// Break sets the function that selects which names fail, and how.
func (n *DNSServer) Break(broken func(name string) (Failure, bool)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.broken = broken
}

// Set replaces the record set of a name and type. Values use zone file syntax. Empty values delete the set.
func (n *DNSServer) Set(name, kind string, values ...string) error {
	var rrs []dns.RR
	for _, v := range values {
		if kind == "CNAME" {
			v = dns.Fqdn(v)
		}
		rr, err := dns.NewRR(fmt.Sprintf("%s 1 IN %s %s", dns.Fqdn(name), kind, v))
		if err != nil {
			return fleet.Invalid("record", "invalid record %s %s %s: %v", name, kind, v, err)
		}
		rrs = append(rrs, rr)
	}
	q := question{dns.CanonicalName(name), dns.StringToType[kind]}
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(rrs) == 0 {
		delete(n.records, q)
		return nil
	}
	n.records[q] = rrs
	return nil
}

// ServeDNS implements dns.Handler.
func (n *DNSServer) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	m := new(dns.Msg)
	m.SetReply(q)
	m.RecursionAvailable = true
	size := dns.MinMsgSize
	if opt := q.IsEdns0(); opt != nil {
		size = int(opt.UDPSize())
		m.SetEdns0(opt.UDPSize(), false)
	}
	if len(q.Question) != 1 {
		m.Rcode = dns.RcodeFormatError
	} else if !n.resolve(m, q.Question[0]) {
		return
	}
	if _, udp := w.RemoteAddr().(*net.UDPAddr); udp {
		m.Truncate(size)
	}
	_ = w.WriteMsg(m) // the client will retry
}

// resolve fills m with the CNAME chain starting at q. It returns false if no response should be sent.
func (n *DNSServer) resolve(m *dns.Msg, q dns.Question) bool {
	name := dns.CanonicalName(q.Name)
	for range maxChain {
		if dns.IsSubDomain(dns.Fqdn(string(Zone)), name) {
			in, err := n.forward(name, q.Qtype)
			if err != nil {
				m.Rcode = dns.RcodeServerFailure
				return true
			}
			m.Answer, m.Rcode = append(m.Answer, in.Answer...), in.Rcode
			return true
		}
		n.mu.RLock()
		rrs, broken := n.records[question{name, q.Qtype}], n.broken
		cname := n.records[question{name, dns.TypeCNAME}]
		n.mu.RUnlock()
		if f, ok := broken(strings.TrimSuffix(name, ".")); ok {
			return applyFailure(m, f, name)
		}
		if len(rrs) > 0 || len(cname) == 0 {
			m.Answer = append(m.Answer, rrs...)
			return true
		}
		m.Answer = append(m.Answer, cname...)
		target, ok := cname[0].(*dns.CNAME)
		if !ok || q.Qtype == dns.TypeCNAME {
			return true
		}
		name = dns.CanonicalName(target.Target)
	}
	m.Rcode = dns.RcodeServerFailure
	return true
}

func applyFailure(m *dns.Msg, f Failure, name string) bool {
	switch f {
	case NXDomain:
		m.Rcode = dns.RcodeNameError
	case WrongTarget:
		m.Answer = []dns.RR{&dns.CNAME{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET, Ttl: 1}, Target: "elsewhere.example."}}
	case ServFail:
		m.Rcode = dns.RcodeServerFailure
	case NoResponse:
		return false
	}
	return true
}

// forward queries the members in order.
func (n *DNSServer) forward(name string, kind uint16) (*dns.Msg, error) {
	q := new(dns.Msg)
	q.SetQuestion(name, kind)
	q.SetEdns0(4096, false)
	n.mu.RLock()
	members := n.members
	n.mu.RUnlock()
	err := error(fleet.NewError(fleet.ErrUnavailable, "names", "the edge zone has no name server"))
	for _, m := range members {
		var in *dns.Msg
		in, _, err = (&dns.Client{Timeout: forwardTimeout}).Exchange(q, m)
		if err == nil && in.Truncated {
			in, _, err = (&dns.Client{Net: "tcp", Timeout: forwardTimeout}).Exchange(q, m)
		}
		if err == nil && in.Rcode != dns.RcodeServerFailure && in.Rcode != dns.RcodeRefused {
			return in, nil
		}
	}
	return nil, fleet.NewError(fleet.ErrUnavailable, "names", "no member answered for %s: %v", name, err)
}
