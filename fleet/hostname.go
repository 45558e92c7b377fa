package fleet

import (
	"net/netip"
	"strings"
)

// HostName is a protected host name in canonical form: lower case, A-labels, no trailing dot.
type HostName string

// ParseHostName checks the syntax of a canonical host name (RFC 1123, RFC 5890 A-labels). It is pure, so that the
// state machine can hold it as an invariant; package hostname turns what people type into this form and knows
// public suffixes.
func ParseHostName(s string) (HostName, error) {
	if s == "" {
		return "", Invalid("host", "the host name is empty")
	}
	if len(s) > 253 {
		return "", Invalid("host", "host name of %d bytes; the limit is 253", len(s))
	}
	if err := validateLabels(s); err != nil {
		if _, addrErr := netip.ParseAddr(strings.Trim(s, "[]")); addrErr == nil {
			return "", Invalid("host", "%q is an IP address: protect a DNS name and give the address as its --origin", s)
		}
		return "", err
	}
	return HostName(s), nil
}

// validateLabels says what is wrong with the labels of a name. It allocates nothing for a good one: each handshake and each request
// has its name looked at.
func validateLabels(s string) error {
	labels, last := 0, ""
	for l := range strings.SplitSeq(s, ".") {
		if !validID(l) {
			return Invalid("host", "%q is not a host name: label %q must be 1 to 63 of a-z, 0-9 and '-'", s, l)
		}
		labels, last = labels+1, l
	}
	if labels < 2 {
		return Invalid("host", "%q has one label: give a full name such as api.example.com", s)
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

// Wildcard reports whether h is a wildcard such as *.example.com, and the name below which it stands for every name of
// one more label.
func (h HostName) Wildcard() (base HostName, ok bool) {
	rest, ok := strings.CutPrefix(string(h), "*.")
	return HostName(rest), ok
}

// Sibling is the other host name with h's ChallengeName: the wildcard over h, or what h is the wildcard over.
func (h HostName) Sibling() HostName {
	if base, ok := h.Wildcard(); ok {
		return base
	}
	return "*." + h
}

// ProbeName is a name that h stands for: itself, or one below a wildcard's base that is asked for to see whether it works.
func (h HostName) ProbeName() HostName {
	if base, ok := h.Wildcard(); ok {
		return "edgefleet-check." + base
	}
	return h
}

// ParseHost checks the syntax of a name that can be protected: a host name, or a wildcard over one.
func ParseHost(s string) (HostName, error) {
	base, wildcard := HostName(s).Wildcard()
	if !wildcard {
		return ParseHostName(s)
	}
	if _, err := ParseHostName(string(base)); err != nil {
		return "", err
	}
	if len(s) > 253 {
		return "", Invalid("host", "host name of %d bytes; the limit is 253", len(s))
	}
	return HostName(s), nil
}

// ProofName is where a TXT record says which host of ours h belongs to, for names that lead to the edge by addresses.
func (h HostName) ProofName() string { return "_edgefleet." + string(h) }

// ChallengeName is where a certificate authority looks for the answer to a DNS-01 challenge for h.
func (h HostName) ChallengeName() string {
	return "_acme-challenge." + strings.TrimPrefix(string(h), "*.")
}
