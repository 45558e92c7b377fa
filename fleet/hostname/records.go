package hostname

import (
	"net/netip"
	"strings"

	"golang.org/x/net/publicsuffix"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxApexAddresses limits the edge addresses in the records for an apex.
const maxApexAddresses = 8

// IsApex reports whether h is the apex of a registered domain, where DNS allows no CNAME. It returns false under a
// suffix that is not on the public suffix list, such as that of a private network.
func IsApex(h fleet.HostName) bool {
	suffix, listed := publicsuffix.PublicSuffix(string(h))
	return (listed || strings.Contains(suffix, ".")) && Registered(h) == string(h)
}

// Records returns the DNS records that the owner of h must create. An apex points to the edge with address records.
// Those are shared by many hosts, so a TXT record proves ownership.
func Records(h fleet.Host, zone fleet.HostName, edge []netip.Addr) []fleet.Record {
	out := h.Records(zone)
	if !IsApex(h.Name) {
		return out
	}
	out = out[:1] // the certificate record
	for _, a := range edge[:min(len(edge), maxApexAddresses)] {
		kind := "AAAA"
		if a.Is4() {
			kind = "A"
		}
		out = append(out, fleet.Record{Purpose: "traffic", Name: string(h.Name), Type: kind, Value: a.String()})
	}
	return append(out, fleet.Record{Purpose: "proof", Name: h.Name.ProofName(), Type: "TXT", Value: h.TrafficName(zone)})
}
