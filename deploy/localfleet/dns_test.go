package localfleet_test

import (
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// startMember serves a small zone like a member's DNS server and returns its address.
func startMember(t *testing.T, records ...string) string {
	t.Helper()
	zone := map[string][]dns.RR{}
	for _, r := range records {
		rr, err := dns.NewRR(r)
		if err != nil {
			t.Fatal(err)
		}
		key := rr.Header().Name + dns.TypeToString[rr.Header().Rrtype]
		zone[key] = append(zone[key], rr)
	}
	pc, err := (&net.ListenConfig{}).ListenPacket(t.Context(), "udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ready := make(chan struct{})
	srv := &dns.Server{PacketConn: pc, NotifyStartedFunc: func() { close(ready) }, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg)
		m.SetReply(q)
		m.Answer = zone[q.Question[0].Name+dns.TypeToString[q.Question[0].Qtype]]
		if len(m.Answer) == 0 {
			m.Rcode = dns.RcodeNameError
		}
		_ = w.WriteMsg(m) // the test fails on the missing answer
	})}
	done := make(chan error, 1)
	go func() { done <- srv.ActivateAndServe() }()
	<-ready
	t.Cleanup(func() {
		if err := errors.Join(srv.Shutdown(), <-done); err != nil {
			t.Error(err)
		}
	})
	return pc.LocalAddr().String()
}

func startDNS(t *testing.T, d *localfleet.DNSServer) string {
	t.Helper()
	ctx := t.Context()
	// TCP and UDP share the port, so pick a free port with a temporary listener.
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := l.Addr().String()
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if err := d.Listen(ctx, addr); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	return addr
}

// query returns the response code and the answers, formatted as "name TYPE value".
func query(t *testing.T, network, addr, name string, kind uint16) (string, []string) {
	t.Helper()
	q := new(dns.Msg)
	q.SetQuestion(dns.Fqdn(name), kind)
	in, _, err := (&dns.Client{Net: network}).ExchangeContext(t.Context(), q, addr)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, rr := range in.Answer {
		f := strings.Fields(rr.String())
		got = append(got, f[0]+" "+strings.Join(f[3:], " "))
	}
	return dns.RcodeToString[in.Rcode], got
}

// deadAddress returns a UDP address with no listener.
func deadAddress(t *testing.T) string {
	t.Helper()
	pc, err := (&net.ListenConfig{}).ListenPacket(t.Context(), "udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = pc.Close() }()
	return pc.LocalAddr().String()
}

func TestDNSServer_Resolve(t *testing.T) {
	member := startMember(t,
		"l1.edge.example. 5 IN A 127.0.2.1", "l1.edge.example. 5 IN A 127.0.2.2",
		`l1.dcv.edge.example. 5 IN TXT "proof"`,
		"hop.edge.example. 5 IN CNAME back.shop.example.", "hop.edge.example. 5 IN A 127.0.0.9")
	d, err := localfleet.NewDNSServer("edge.example", deadAddress(t), member)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range [][]string{
		{"api.shop.example", "CNAME", "l1.edge.example"},
		{"_acme-challenge.api.shop.example", "CNAME", "L1.dcv.edge.example."},
		{"www.shop.example", "cname", "api.shop.example"},
		{"shop.example", "A", "192.0.2.1", "192.0.2.2"},
		{"shop.example", "CAA", `0 issue "letsencrypt.org"`},
		{"shop.example", "TXT", "hello world"},
		{"loop.shop.example", "CNAME", "loop.shop.example"},
		{"gone.shop.example", "CNAME", "nothing.edge.example"},
	} {
		if err := d.Set(r[0], r[1], r[2:]...); err != nil {
			t.Fatal(err)
		}
	}
	addr := startDNS(t, d)
	for name, tc := range map[string]struct {
		qname string
		kind  uint16
		code  string
		want  []string
	}{
		"local record": {
			"shop.example", dns.TypeA, "NOERROR", []string{"shop.example. A 192.0.2.1", "shop.example. A 192.0.2.2"},
		},
		"case insensitive": {
			"SHOP.example", dns.TypeCAA, "NOERROR", []string{`shop.example. CAA 0 issue "letsencrypt.org"`},
		},
		"text with spaces":   {"shop.example", dns.TypeTXT, "NOERROR", []string{`shop.example. TXT "hello world"`}},
		"no record of type":  {"shop.example", dns.TypeAAAA, "NOERROR", nil},
		"empty non-terminal": {"example", dns.TypeA, "NOERROR", nil},
		"no such name":       {"other.test", dns.TypeA, "NXDOMAIN", nil},
		"CNAME into edge zone with one member down": {
			"api.shop.example", dns.TypeA,
			"NOERROR",
			[]string{
				"api.shop.example. CNAME l1.edge.example.", "l1.edge.example. A 127.0.2.1", "l1.edge.example. A 127.0.2.2",
			},
		},
		"two CNAMEs": {
			"www.shop.example", dns.TypeA,
			"NOERROR",
			[]string{
				"www.shop.example. CNAME api.shop.example.", "api.shop.example. CNAME l1.edge.example.",
				"l1.edge.example. A 127.0.2.1", "l1.edge.example. A 127.0.2.2",
			},
		},
		"CNAME query": {
			"api.shop.example", dns.TypeCNAME, "NOERROR", []string{"api.shop.example. CNAME l1.edge.example."},
		},
		"ACME challenge": {
			"_acme-challenge.api.shop.example", dns.TypeTXT, "NOERROR",
			[]string{"_acme-challenge.api.shop.example. CNAME L1.dcv.edge.example.", `l1.dcv.edge.example. TXT "proof"`},
		},
		"dangling CNAME": {
			"gone.shop.example", dns.TypeA, "NXDOMAIN", []string{"gone.shop.example. CNAME nothing.edge.example."},
		},
		"delegation": {
			"edge.example", dns.TypeNS, "NOERROR",
			[]string{"edge.example. NS m1.ns.edge.example.", "edge.example. NS m2.ns.edge.example."},
		},
		"name server address": {"m2.ns.edge.example", dns.TypeA, "NOERROR", []string{"m2.ns.edge.example. A 127.0.0.1"}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, network := range []string{"udp", "tcp"} {
				code, got := query(t, network, addr, tc.qname, tc.kind)
				if code != tc.code {
					t.Errorf("%s: got code %s, want %s", network, code, tc.code)
				}
				if diff := cmp.Diff(tc.want, got); diff != "" {
					t.Errorf("%s: answers (-want +got):\n%s", network, diff)
				}
			}
		})
	}
	if code, _ := query(t, "udp", addr, "loop.shop.example", dns.TypeA); code != "SERVFAIL" {
		t.Errorf("CNAME loop: got code %s, want SERVFAIL", code)
	}
}

func TestDNSServer_MembersDown(t *testing.T) {
	d, err := localfleet.NewDNSServer("edge.example", deadAddress(t))
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Set("shop.example", "A", "192.0.2.1"); err != nil {
		t.Fatal(err)
	}
	addr := startDNS(t, d)
	if code, _ := query(t, "udp", addr, "l1.edge.example", dns.TypeA); code != "SERVFAIL" {
		t.Errorf("edge zone: got code %s, want SERVFAIL", code)
	}
	if code, _ := query(t, "udp", addr, "shop.example", dns.TypeA); code != "NOERROR" {
		t.Errorf("customer zone: got code %s, want NOERROR", code)
	}
}

func TestDNSServer_RejectsInvalidRecords(t *testing.T) {
	d, err := localfleet.NewDNSServer("edge.example", "127.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	before := d.Records()
	for name, r := range map[string][]string{
		"unsupported type":         {"shop.example", "MX", "10 mail.shop.example"},
		"empty type":               {"shop.example", "", "192.0.2.1"},
		"invalid address":          {"shop.example", "A", "192.0.2.256"},
		"IPv6 address in A record": {"shop.example", "A", "2001:db8::1"},
		"empty name":               {"", "A", "192.0.2.1"},
		"label too long":           {strings.Repeat("a", 64) + ".example", "A", "192.0.2.1"},
		"two CNAMEs":               {"shop.example", "CNAME", "a.example", "b.example"},
		"record injection":         {"shop.example", "A", "192.0.2.1\nevil.example. A 192.0.2.2"},
	} {
		if err := d.Set(r[0], r[1], r[2:]...); !errors.Is(err, fleet.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if diff := cmp.Diff(before, d.Records()); diff != "" {
		t.Errorf("records changed (-want +got):\n%s", diff)
	}
}

func TestDNSServer_ReplaceAndDelete(t *testing.T) {
	d, err := localfleet.NewDNSServer("edge.example", "127.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	delegation := d.Records()
	for _, values := range [][]string{{"192.0.2.1"}, {"192.0.2.3", "192.0.2.2"}} {
		if err := d.Set("a.example", "A", values...); err != nil {
			t.Fatal(err)
		}
	}
	want := append([]localfleet.Record{{"a.example", "A", "192.0.2.2"}, {"a.example", "A", "192.0.2.3"}}, delegation...)
	if diff := cmp.Diff(want, d.Records()); diff != "" {
		t.Errorf("after set (-want +got):\n%s", diff)
	}
	if err := d.Set("a.example", "A"); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(delegation, d.Records()); diff != "" {
		t.Errorf("after unset (-want +got):\n%s", diff)
	}
}

func TestDNSServer_Break(t *testing.T) {
	d, err := localfleet.NewDNSServer("edge.example")
	if err != nil {
		t.Fatal(err)
	}
	d.AllNamesExist = true
	d.AddMember(startMember(t, "l1.edge.example. 5 IN A 127.0.2.1"))
	d.Break(func(name string) (localfleet.Failure, bool) {
		f, ok := map[string]localfleet.Failure{"gone.example": localfleet.NXDomain, "down.example": localfleet.ServFail}[name]
		return f, ok
	})
	addr := startDNS(t, d)
	for name, want := range map[string]string{
		"gone.example":    "NXDOMAIN",
		"down.example":    "SERVFAIL",
		"unknown.example": "NOERROR",
		"l1.edge.example": "NOERROR",
		"l2.edge.example": "NXDOMAIN",
	} {
		if got, _ := query(t, "udp", addr, name, dns.TypeA); got != want {
			t.Errorf("%s: got code %s, want %s", name, got, want)
		}
	}
}
