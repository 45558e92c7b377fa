package hostname_test

import (
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/hostname"
)

func TestRecords_Apex(t *testing.T) {
	for name, want := range map[fleet.HostName]bool{
		"example.com": true, "example.co.uk": true, "www.example.com": false, "*.example.com": false, "shop.example": false, "shop.internal": false,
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
