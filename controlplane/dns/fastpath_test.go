package dns_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	mdns "github.com/miekg/dns"

	"github.com/edgefleet/edgefleet/controlplane/dns"
)

// checkFastPath compares the fast path's response with the regular one, and reports whether the fast path handled the
// query.
func checkFastPath(t *testing.T, src dns.Source, query []byte) bool {
	t.Helper()
	got, ok := dns.FastPath(src, query)
	if !ok {
		return false
	}
	var req, answer mdns.Msg
	if err := req.Unpack(query); err != nil {
		t.Fatalf("answered a malformed query: %v", err)
	}
	if err := answer.Unpack(got); err != nil {
		t.Fatalf("the answer is malformed: %v", err)
	}
	want := dns.Respond(src, &req, true)
	if d := cmp.Diff(text(want), text(&answer)); d != "" {
		t.Errorf("%s", d)
	}
	return true
}

// text formats a message with its shuffled answer records sorted.
func text(m *mdns.Msg) []string {
	out := []string{
		fmt.Sprintf("%d %d %d %v %v %v %v %v %v", m.Id, m.Opcode, m.Rcode, m.Response, m.Authoritative, m.Truncated,
			m.RecursionDesired, m.CheckingDisabled, m.AuthenticatedData),
	}
	for _, q := range m.Question {
		out = append(out, q.String())
	}
	var answers []string
	for _, rr := range m.Answer {
		answers = append(answers, rr.String())
	}
	slices.Sort(answers)
	out = append(out, answers...)
	for _, rr := range slices.Concat(m.Ns, m.Extra) {
		out = append(out, rr.String())
	}
	return out
}

func packed(t *testing.T, m *mdns.Msg) []byte {
	t.Helper()
	b, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestFastPath_MatchesRegularPath(t *testing.T) {
	src := content()
	src.labels["sixteen"] = many(16)
	for _, tc := range []struct {
		name   string
		query  *mdns.Msg
		change func(*mdns.Msg)
		want   bool
	}{
		{"A", question("abc.edge.example.", mdns.TypeA), nil, true},
		{"AAAA", question("abc.edge.example.", mdns.TypeAAAA), nil, true},
		{"mixed case", question("aBC.Edge.EXAMPLE.", mdns.TypeA), nil, true},
		{"sixteen addresses", question("sixteen.edge.example.", mdns.TypeA), nil, true},
		{"with EDNS", question("abc.edge.example.", mdns.TypeA), func(m *mdns.Msg) { m.SetEdns0(4096, true) }, true},
		{
			"CD and AD flags", question("abc.edge.example.", mdns.TypeA),
			func(m *mdns.Msg) { m.CheckingDisabled, m.AuthenticatedData = true, true }, true,
		},
		{
			"without recursion", question("abc.edge.example.", mdns.TypeA),
			func(m *mdns.Msg) { m.RecursionDesired = false }, true,
		},
		{"too many addresses", question("many.edge.example.", mdns.TypeA), nil, false},
		{"no address", question("empty.edge.example.", mdns.TypeA), nil, false},
		{"unknown label", question("nobody.edge.example.", mdns.TypeA), nil, false},
		{"another type", question("abc.edge.example.", mdns.TypeTXT), nil, false},
		{"apex", question("edge.example.", mdns.TypeA), nil, false},
		{"below a label", question("a.abc.edge.example.", mdns.TypeA), nil, false},
		{"another zone", question("abc.edgy.example.", mdns.TypeA), nil, false},
		{"zone with a longer name", question("abc.edge.example.com.", mdns.TypeA), nil, false},
		{"label with a dot in it", question(`abc.edge\.example.`, mdns.TypeA), nil, false},
		{"EDNS option", question("abc.edge.example.", mdns.TypeA), func(m *mdns.Msg) {
			m.SetEdns0(4096, false)
			m.IsEdns0().Option = []mdns.EDNS0{&mdns.EDNS0_COOKIE{Code: mdns.EDNS0COOKIE, Cookie: "0123456789abcdef"}}
		}, false},
		{
			"unknown EDNS version", question("abc.edge.example.", mdns.TypeA),
			func(m *mdns.Msg) { m.SetEdns0(4096, false); m.IsEdns0().SetVersion(1) }, false,
		},
		{"an update", question("abc.edge.example.", mdns.TypeA), func(m *mdns.Msg) { m.Opcode = mdns.OpcodeUpdate }, false},
		{"response flag", question("abc.edge.example.", mdns.TypeA), func(m *mdns.Msg) { m.Response = true }, false},
		{
			"another class", question("abc.edge.example.", mdns.TypeA),
			func(m *mdns.Msg) { m.Question[0].Qclass = mdns.ClassCHAOS }, false,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if tc.change != nil {
				tc.change(tc.query)
			}
			if got := checkFastPath(t, src, packed(t, tc.query)); got != tc.want {
				t.Errorf("handled by the fast path = %v", got)
			}
		})
	}
}

func TestFastPath_Weights(t *testing.T) {
	src := content()
	src.labels["light"] = []dns.Edge{edge(10, "198.51.100.1"), edge(1, "198.51.100.2")}
	query := packed(t, question("light.edge.example.", mdns.TypeA))
	first, both := map[netip.Addr]int{}, 0
	const rounds = 2000
	for range rounds {
		b, ok := dns.FastPath(src, query)
		var m mdns.Msg
		if err := m.Unpack(b); !ok || err != nil {
			t.Fatal(ok, err)
		}
		a, _ := m.Answer[0].(*mdns.A)
		addr, _ := netip.AddrFromSlice(a.A.To4())
		first[addr]++
		both += len(m.Answer) - 1
	}
	// Expect the light edge in 200 answers and first in 100, with a margin of ten standard deviations.
	if both < 70 || both > 330 || first[netip.MustParseAddr("198.51.100.2")] > 200 {
		t.Errorf("of %d answers, %d contain both edges; first addresses: %v", rounds, both, first)
	}
}

func TestFastPath_Allocations(t *testing.T) {
	var src dns.Source = content()
	query := packed(t, question("abc.edge.example.", mdns.TypeA))
	out := make([]byte, 0, mdns.MinMsgSize)
	if n := testing.AllocsPerRun(1000, func() { dns.FastPathInto(src, query, out) }); n > 1 {
		t.Errorf("got %v allocations, want at most 1", n)
	}
}

func FuzzFastPath(f *testing.F) {
	src := content()
	for _, name := range []string{"abc.edge.example.", "x.dcv.edge.example.", strings.Repeat("a", 63) + ".edge.example."} {
		m := question(name, mdns.TypeA)
		m.SetEdns0(1232, false)
		b, err := m.Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, query []byte) { checkFastPath(t, src, query) })
}
