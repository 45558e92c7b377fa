package hostname_test

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

func TestCanonical(t *testing.T) {
	long := strings.Repeat("a.", 126)
	for _, tc := range []struct{ name, in, want, wantErr string }{
		{name: "plain name is unchanged", in: "api.example.com", want: "api.example.com"},
		{name: "upper case becomes lower case", in: "API.Example.COM", want: "api.example.com"},
		{name: "one trailing dot is dropped", in: "api.example.com.", want: "api.example.com"},
		{name: "surrounding whitespace is dropped", in: " api.example.com\n", want: "api.example.com"},
		{name: "apex is a host", in: "example.co.uk", want: "example.co.uk"},
		{name: "international name becomes A-labels", in: "bücher.Example.com", want: "xn--bcher-kva.example.com"},
		{name: "decomposed characters are composed first", in: "bu\u0308cher.example.com", want: "xn--bcher-kva.example.com"},
		{name: "sharp s is not mapped to ss", in: "straße.example.com", want: "xn--strae-oqa.example.com"},
		{name: "ideographic full stop separates labels", in: "例え。example.com", want: "xn--r8jz45g.example.com"},
		{name: "canonical A-label is unchanged", in: "xn--bcher-kva.example.com", want: "xn--bcher-kva.example.com"},
		{name: "hyphens inside a plain label are allowed", in: "r3---sn.example.com", want: "r3---sn.example.com"},
		{name: "a wildcard", in: "*.Shop.example.com.", want: "*.shop.example.com"},
		{name: "international wildcard", in: "*.bücher.example.com", want: "*.xn--bcher-kva.example.com"},
		{name: "maximum length", in: long + "a", want: long + "a"},

		{name: "empty", in: "", wantErr: "empty"},
		{name: "two trailing dots", in: "example.com..", wantErr: "is not a valid hostname"},
		{name: "empty label", in: "a..example.com", wantErr: "is not a valid hostname"},
		{name: "254 bytes", in: long + "aa", wantErr: "limit is 253"},
		{name: "very long input", in: strings.Repeat("x", 5000), wantErr: "limit is 253"},
		{name: "one label", in: "localhost", wantErr: "one label"},
		{name: "underscore", in: "_x.example.com", wantErr: "is not a valid hostname"},
		{name: "a URL", in: "https://api.example.com/", wantErr: "is a URL"},
		{name: "a port", in: "api.example.com:8443", wantErr: "has a port"},
		{name: "wildcard over a public suffix", in: "*.co.uk", wantErr: "public suffix"},
		{name: "double wildcard", in: "*.*.example.com", wantErr: "wildcard"},
		{name: "wildcard in an inner label", in: "a.*.example.com", wantErr: "wildcard"},
		{name: "partial-label wildcard", in: "*a.example.com", wantErr: "wildcard"},
		{name: "wildcard over an IP address", in: "*.192.0.2.1", wantErr: "IP address"},
		{name: "bare wildcard", in: "*", wantErr: "wildcard"},
		{name: "254-byte wildcard", in: "*." + long + "a", wantErr: "limit is 253"},
		{name: "an IPv4 address", in: "192.0.2.1", wantErr: "IP address"},
		{name: "IPv4 address with a port", in: "192.0.2.1:80", wantErr: "IP address"},
		{name: "an IPv6 address", in: "2001:db8::1", wantErr: "IP address"},
		{name: "IPv6 address in brackets", in: "[::1]", wantErr: "IP address"},
		{name: "mapped address", in: "::ffff:192.0.2.1", wantErr: "IP address"},
		{name: "short IPv4 address", in: "127.1", wantErr: "ends in a number"},
		{name: "octal IPv4 address", in: "0177.0.0.01", wantErr: "ends in a number"},
		{name: "hexadecimal IPv4 address", in: "0x7f.0.0.0x1", wantErr: "ends in a number"},
		{name: "full-width digits", in: "１２７.0.0.１", wantErr: "ends in a number"},
		{name: "a public suffix", in: "co.uk", wantErr: "public suffix"},
		{name: "private public suffix", in: "github.io", wantErr: "public suffix"},
		{name: "broken A-label", in: "xn--a-ecp.ru-xn--.example.com", wantErr: "internationalized hostname"},
		{name: "A-label of plain text", in: "xn--example-.com", wantErr: "internationalized hostname"},
		{name: "NUL byte", in: "a\x00.example.com", wantErr: "is not a valid hostname"},
		{name: "broken UTF-8", in: "\xff.example.com", wantErr: "internationalized hostname"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, err := hostname.Canonical(tc.in)
			if tc.wantErr == "" {
				if err != nil || string(got) != tc.want {
					t.Fatalf("Canonical(%q) = %q, %v; want %q", tc.in, got, err, tc.want)
				}
				return
			}
			if !errors.Is(err, fleet.ErrInvalid) || !strings.Contains(err.Error(), tc.wantErr) {
				t.Fatalf("Canonical(%q) = %q, %v; want an error with %q", tc.in, got, err, tc.wantErr)
			}
		})
	}
}

func TestCheckReserved(t *testing.T) {
	vendorNames := []fleet.HostName{"vendor.example"}
	got := map[fleet.HostName]bool{}
	for _, h := range []fleet.HostName{
		"edge.example.net", "x.edge.example.net", "example.net", "myedge.example.net", "vendor.example",
		"www.vendor.example", "notvendor.example", "api.example.com", "*.example.net", "*.edge.example.net",
		"*.vendor.example",
	} {
		got[h] = hostname.CheckReserved(h, "edge.example.net", vendorNames) != nil
	}
	want := map[fleet.HostName]bool{
		"edge.example.net": true, "x.edge.example.net": true, "example.net": true, "myedge.example.net": false,
		"vendor.example": true, "www.vendor.example": true, "notvendor.example": false, "api.example.com": false,
		"*.example.net": true, "*.edge.example.net": true, "*.vendor.example": true,
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Error(d)
	}
}

// FuzzCanonical checks that the output parses and that Canonical is idempotent.
func FuzzCanonical(f *testing.F) {
	for _, s := range []string{
		"api.example.com", "BÜCHER.example.com.", "xn--bcher-kva.example.com", "1.2.3.4", "[::1]", "a。b.example.com",
		"*.x.com", "\xff.com",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		h, err := hostname.Canonical(s)
		if err != nil {
			if !errors.Is(err, fleet.ErrInvalid) {
				t.Fatalf("Canonical(%q): %v is not ErrInvalid", s, err)
			}
			return
		}
		if p, err := fleet.ParseHost(string(h)); err != nil || p != h {
			t.Fatalf("Canonical(%q) = %q, which does not parse: %v", s, h, err)
		}
		if again, err := hostname.Canonical(string(h)); err != nil || again != h {
			t.Fatalf("Canonical(%q) = %q, then %q, %v", s, h, again, err)
		}
	})
}

func TestRecords_Apex(t *testing.T) {
	for name, want := range map[fleet.HostName]bool{
		"example.com": true, "example.co.uk": true, "www.example.com": false, "*.example.com": false,
		"shop.example": false, "shop.internal": false,
	} {
		if got := hostname.IsApex(name); got != want {
			t.Errorf("IsApex(%s) = %v, want the opposite", name, got)
		}
	}
	edge := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
	h := fleet.Host{Name: "example.com", Desired: fleet.HostDesired{Label: "x"}}
	want := []fleet.Record{
		{Purpose: "certificate", Name: "_acme-challenge.example.com", Type: "CNAME", Value: "x.dcv.edge.example"},
		{Purpose: "traffic", Name: "example.com", Type: "A", Value: "192.0.2.1"},
		{Purpose: "traffic", Name: "example.com", Type: "AAAA", Value: "2001:db8::1"},
		{Purpose: "proof", Name: "_edgefleet.example.com", Type: "TXT", Value: "x.edge.example"},
	}
	if d := cmp.Diff(want, hostname.Records(h, "edge.example", edge)); d != "" {
		t.Error(d)
	}
	h.Name = "www.example.com"
	if d := cmp.Diff(h.Records("edge.example"), hostname.Records(h, "edge.example", edge)); d != "" {
		t.Error(d)
	}
}
