package fleet_test

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestValidateID(t *testing.T) {
	for _, s := range []string{"a", "0", "a-b", "n1", strings.Repeat("a", 63)} {
		if err := fleet.ValidateID("node", fleet.NodeID(s)); err != nil {
			t.Error(err)
		}
	}
	for _, s := range []string{
		"", "-a", "a-", "A", "a.b", "a_b", "a b", "a/b", "*", ">", "ä", "a\x00", strings.Repeat("a", 64),
	} {
		err := fleet.ValidateID("node", fleet.NodeID(s))
		var e *fleet.Error
		if !errors.As(err, &e) || e.Field != "node" || !errors.Is(err, fleet.ErrInvalid) {
			t.Errorf("%q: got %v, want ErrInvalid", s, err)
		}
	}
}

func TestParseSPIFFE(t *testing.T) {
	for uri, want := range map[string]fleet.Identity{
		fleet.MemberSPIFFE("c1", "m1"): {Cluster: "c1", Member: "m1"},
		fleet.NodeSPIFFE("c1", "n1"):   {Cluster: "c1", Node: "n1"},
	} {
		if got, err := fleet.ParseSPIFFE(uri); err != nil || got != want {
			t.Errorf("%s: %+v, %v", uri, got, err)
		}
	}
	for _, uri := range []string{
		"", "spiffe://c1", "spiffe://c1/node", "spiffe://c1/node/", "spiffe://c1/node/n1/x", "spiffe://c1/admin/n1",
		"spiffe:///node/n1",
		"https://c1/node/n1", "spiffe://c1/node/n.1", "spiffe://c1/node/*", "spiffe://C1/node/n1",
		"spiffe://c1/NODE/n1", "SPIFFE://c1/node/n1", "spiffe://c1/node/n1?x",
	} {
		if got, err := fleet.ParseSPIFFE(uri); !errors.Is(err, fleet.ErrDenied) || got != (fleet.Identity{}) {
			t.Errorf("%q: got %+v, %v, want ErrDenied", uri, got, err)
		}
	}
}

func FuzzParseSPIFFE(f *testing.F) {
	f.Add("spiffe://c1/node/n1")
	f.Add("spiffe://c1/member/m1")
	f.Fuzz(func(t *testing.T, uri string) {
		id, err := fleet.ParseSPIFFE(uri)
		if err != nil {
			return
		}
		roundTripped := fleet.NodeSPIFFE(id.Cluster, id.Node)
		if id.Member != "" {
			roundTripped = fleet.MemberSPIFFE(id.Cluster, id.Member)
		}
		if roundTripped != uri || (id.Node == "") == (id.Member == "") {
			t.Errorf("%q does not round-trip: parsed as %+v", uri, id)
		}
	})
}

func TestParseHostName(t *testing.T) {
	for _, s := range []string{
		"a.b", "api.example.com", "xn--bcher-kva.example", "1.example",
		strings.Repeat(strings.Repeat("a", 49)+".", 5) + "bcd",
	} {
		if n, err := fleet.ParseHostName(s); err != nil || string(n) != s {
			t.Errorf("%q: %q, %v", s, n, err)
		}
	}
	for _, s := range []string{
		"", "localhost", "a.b.", ".a.b", "a..b", "A.b", "*.example.com", "_acme.example.com", "a b.c", "-a.b", "a-.b",
		"192.0.2.1", "1.2.3", "[2001:db8::1]", "2001:db8::1",
		"ä.example", "a.b\n", strings.Repeat("a", 64) + ".example", strings.Repeat("a.", 127),
	} {
		if n, err := fleet.ParseHostName(s); !errors.Is(err, fleet.ErrInvalid) {
			t.Errorf("%q: got %q, %v, want ErrInvalid", s, n, err)
		}
	}
	for _, tc := range []struct {
		h, zone fleet.HostName
		want    bool
	}{
		{"a.example.com", "example.com", true},
		{"example.com", "example.com", true},
		{"b.a.example.com", "example.com", true},
		{"aexample.com", "example.com", false},
		{"example.com", "a.example.com", false},
		{"example.com.evil.net", "example.com", false},
	} {
		if got := tc.h.Within(tc.zone); got != tc.want {
			t.Errorf("%s.Within(%s) = %v", tc.h, tc.zone, got)
		}
	}
}

func FuzzParseHostName(f *testing.F) {
	f.Add("api.example.com")
	f.Add("xn--bcher-kva.example.")
	f.Fuzz(func(t *testing.T, s string) {
		n, err := fleet.ParseHostName(s)
		if err != nil {
			return
		}
		if _, ip := netip.ParseAddr(s); ip == nil || string(n) != s || len(s) > 253 || strings.ToLower(s) != s {
			t.Errorf("accepted invalid hostname %q", s)
		}
	})
}
