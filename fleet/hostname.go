package fleet

import (
	"net/netip"
	"strings"
)

// HostName is a hostname in canonical form: lowercase A-labels without a trailing dot.
type HostName string

// ParseHostName validates a canonical hostname (RFC 1123, RFC 5890 A-labels). It is deterministic, so the state machine
// can use it. Package hostname canonicalizes user input and checks public suffixes.
func ParseHostName(s string) (HostName, error) {
	if s == "" {
		return "", Invalid("host", "the host name is empty")
	}
	if len(s) > 253 {
		return "", Invalid("host", "the host name has %d bytes; the limit is 253", len(s))
	}
	if err := validateLabels(s); err != nil {
		if _, addrErr := netip.ParseAddr(strings.Trim(s, "[]")); addrErr == nil {
			return "", Invalid("host", "%q is an IP address: protect a DNS name and pass the address with --origin", s)
		}
		return "", err
	}
	return HostName(s), nil
}

// validateLabels validates the labels of a hostname. It runs for every handshake and request, so it must not allocate
// for valid names.
func validateLabels(s string) error {
	labels, last := 0, ""
	for l := range strings.SplitSeq(s, ".") {
		if !validID(l) {
			return Invalid("host", "%q is not a host name: label %q must be 1 to 63 of a-z, 0-9 and '-'", s, l)
		}
		labels, last = labels+1, l
	}
	if labels < 2 {
		return Invalid("host", "%q has only one label: use a full name such as api.example.com", s)
	}
	if strings.Trim(last, "0123456789") == "" {
		return Invalid("host", "%q ends in a number: protect a DNS name, not an address", s)
	}
	return nil
}

// Within reports whether h is zone or a name below it.
func (h HostName) Within(zone HostName) bool {
	return h == zone || strings.HasSuffix(string(h), "."+string(zone))
}

// Wildcard reports whether h is a wildcard such as *.example.com, and returns h without the wildcard label.
func (h HostName) Wildcard() (base HostName, ok bool) {
	rest, ok := strings.CutPrefix(string(h), "*.")
	return HostName(rest), ok
}

// Sibling returns the other name with the same ChallengeName: the wildcard for a plain name, or the base for a
// wildcard.
func (h HostName) Sibling() HostName {
	if base, ok := h.Wildcard(); ok {
		return base
	}
	return "*." + h
}

// ProbeName returns a concrete name for testing h: h itself, or a fixed name that matches the wildcard.
func (h HostName) ProbeName() HostName {
	if base, ok := h.Wildcard(); ok {
		return "edgefleet-check." + base
	}
	return h
}

// ParseHost validates a name that can be protected: a hostname or a wildcard.
func ParseHost(s string) (HostName, error) {
	base, wildcard := HostName(s).Wildcard()
	if !wildcard {
		return ParseHostName(s)
	}
	if _, err := ParseHostName(string(base)); err != nil {
		return "", err
	}
	if len(s) > 253 {
		return "", Invalid("host", "the host name has %d bytes; the limit is 253", len(s))
	}
	return HostName(s), nil
}

// ProofName returns the name of the TXT record that proves ownership of h if h points to the edge with address records.
func (h HostName) ProofName() string { return "_edgefleet." + string(h) }

// ChallengeName returns the name that a CA queries for a DNS-01 challenge.
func (h HostName) ChallengeName() string {
	return "_acme-challenge." + strings.TrimPrefix(string(h), "*.")
}
