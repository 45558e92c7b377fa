// Package hostname canonicalizes user-supplied hostnames and rejects names that cannot be protected: IP addresses,
// public suffixes and the edge's names.
//
// The package is pure. The public suffix list and the Unicode tables are compiled in, so all members of the same
// version agree. The state machine enforces only the syntax (fleet.ParseHostName).
package hostname

import (
	"net/netip"
	"strings"

	"golang.org/x/net/idna"
	"golang.org/x/net/publicsuffix"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxInput is the maximum input length. A name has at most 253 bytes as A-labels, and four times that in UTF-8.
const maxInput = 1024

// profile is UTS 46 non-transitional lookup processing. It maps to lower case and NFC, checks bidirectional text and
// joiners, and verifies that A-labels are canonical.
var profile = idna.New(idna.MapForLookup(), idna.BidiRule(), idna.CheckJoiners(true), idna.StrictDomainName(true),
	idna.Transitional(false))

// Canonical returns the canonical form of s: lower-case A-labels without a trailing dot. Errors wrap fleet.ErrInvalid
// and suggest a correction.
func Canonical(s string) (fleet.HostName, error) {
	if len(s) > maxInput {
		return "", fleet.Invalid("host", "hostname has %d bytes; the limit is 253", len(s))
	}
	s = strings.TrimSpace(s)
	if rest, ok := strings.CutPrefix(s, "*."); ok && !strings.Contains(rest, "*") {
		base, err := Canonical(rest)
		if err != nil {
			return "", err
		}
		return fleet.ParseHost("*." + string(base))
	}
	if err := checkCommonMistakes(s); err != nil {
		return "", err
	}
	ascii, err := toASCII(strings.TrimSuffix(s, "."))
	if err != nil {
		return "", err
	}
	if isNumeric(ascii[strings.LastIndexByte(ascii, '.')+1:]) {
		return "", fleet.Invalid("host", "%q ends in a number: protect a DNS name and pass the address with --origin", s)
	}
	h, err := fleet.ParseHostName(ascii)
	if err != nil {
		return "", err
	}
	if suffix, _ := publicsuffix.PublicSuffix(string(h)); suffix == string(h) {
		return "", fleet.Invalid("host", "%q is a public suffix: use a name that you control, such as www.%s", s, h)
	}
	return h, nil
}

// checkCommonMistakes returns a specific error for input that is often entered instead of a hostname.
func checkCommonMistakes(s string) error {
	switch {
	case s == "":
		return fleet.Invalid("host", "the hostname is empty: use a fully qualified name such as api.example.com")
	case strings.Contains(s, "://"), strings.Contains(s, "/"):
		return fleet.Invalid("host", "%q is a URL: use only the hostname, such as api.example.com", s)
	case strings.Contains(s, "*"):
		return fleet.Invalid("host",
			"%q has a wildcard that is not the whole first label: use a name such as *.example.com", s)
	}
	bare := strings.Trim(s, "[]")
	if _, err := netip.ParseAddr(bare); err == nil {
		return fleet.Invalid("host", "%q is an IP address: protect a DNS name and pass the address with --origin", s)
	}
	if _, err := netip.ParseAddrPort(s); err == nil {
		return fleet.Invalid("host",
			"%q is an IP address with a port: protect a DNS name and pass the address with --origin", s)
	}
	if strings.Contains(s, ":") {
		return fleet.Invalid("host", "%q has a port: remove it, because a host is protected on all ports", s)
	}
	return nil
}

// toASCII converts s to lower-case A-labels. ASCII names skip IDNA processing, which would reject valid names in use,
// such as r3---sn.example.com.
func toASCII(s string) (string, error) {
	lower := strings.ToLower(s)
	if isASCII(lower) && !strings.HasPrefix(lower, "xn--") && !strings.Contains(lower, ".xn--") {
		return lower, nil
	}
	a, err := profile.ToASCII(s)
	if err != nil {
		return "", fleet.Invalid("host", "%q is not a valid internationalized hostname: %v", s, err)
	}
	// Package idna accepts some input, such as invalid UTF-8, whose output it then rejects.
	if again, err := profile.ToASCII(a); err != nil || again != a {
		return "", fleet.Invalid("host", "%q is not a valid internationalized hostname", s)
	}
	return a, nil
}

func isASCII(s string) bool {
	for i := range len(s) {
		if s[i] >= 0x80 {
			return false
		}
	}
	return true
}

// isNumeric reports whether resolvers and browsers would read a last label as part of an IPv4 address: decimal, octal
// or hexadecimal.
func isNumeric(label string) bool {
	if hex, ok := strings.CutPrefix(label, "0x"); ok {
		return strings.Trim(hex, "0123456789abcdef") == ""
	}
	return label != "" && strings.Trim(label, "0123456789") == ""
}

// CheckReserved rejects names that belong to the edge: the edge zone with its ancestors and subdomains, and vendorNames
// with their subdomains.
func CheckReserved(h, zone fleet.HostName, vendorNames []fleet.HostName) error {
	base, _ := h.Wildcard()
	if base == "" {
		base = h
	}
	if zone != "" && (base.Within(zone) || zone.Within(base)) {
		return fleet.Invalid("host",
			"%s belongs to the edge zone %s: add the name that your clients use, and point it at the edge by CNAME", h, zone)
	}
	for _, o := range vendorNames {
		if o != "" && base.Within(o) {
			return fleet.Invalid("host", "%s belongs to the operator of this edge: add a name that you control", h)
		}
	}
	return nil
}

// Registered returns the registered domain of h, such as example.co.uk for *.api.example.co.uk. CAs apply rate limits
// per registered domain. A public suffix is returned unchanged.
func Registered(h fleet.HostName) string {
	name := strings.TrimPrefix(string(h), "*.")
	if domain, err := publicsuffix.EffectiveTLDPlusOne(name); err == nil {
		return domain
	}
	return name
}

// maxApexAddresses limits the edge addresses in the records for an apex.
const maxApexAddresses = 8

// IsApex reports whether h is the apex of a registered domain, where DNS allows no CNAME. It returns false under a
// suffix that is not on the public suffix list, such as that of a private network.
func IsApex(h fleet.HostName) bool {
	suffix, listed := publicsuffix.PublicSuffix(string(h))
	return (listed || strings.Contains(suffix, ".")) && Registered(h) == string(h)
}

// Records returns the DNS records that the owner of h must create. An apex cannot have a CNAME, so it points to the
// edge with address records. All hosts share those addresses, so the apex also needs a TXT record to prove ownership.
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
