package fleet

import (
	"fmt"
	"net/netip"
	"strings"
)

// Identifiers are distinct types so that the compiler catches mix-ups. Except for EventID, they consist of 1 to 63
// characters from a-z, 0-9 and '-', and start and end with a letter or digit. That makes each a valid DNS label, NATS
// token and file name.
type (
	// ClusterID permanently identifies a control plane. It is the trust domain of its SPIFFE IDs.
	ClusterID string
	// MemberID identifies a control plane member.
	MemberID string
	// TenantID identifies a customer.
	TenantID string
	// NodeID identifies an edge node.
	NodeID string
	// GroupName identifies a group of nodes that share desired state.
	GroupName string
	// RegionName identifies a location of nodes.
	RegionName string
	// RuleID identifies a rule within the cluster.
	RuleID string
	// TriggerID identifies a trigger within the cluster.
	TriggerID string
	// TokenID identifies an API token or join token. It is not secret.
	TokenID string
	// OrderID identifies a certificate order.
	OrderID string
	// EventID identifies an event by node, boot and sequence number, so retransmissions can be deduplicated.
	EventID string
)

// DefaultGroup and DefaultRegion apply if no group or region is specified.
const (
	DefaultGroup  GroupName  = "default"
	DefaultRegion RegionName = "default"
)

// ValidateID returns an error for the named field unless s is a valid identifier.
func ValidateID[T ~string](field string, s T) error {
	if !validID(string(s)) {
		return Invalid(field,
			"%q is not a valid %s: use 1 to 63 of a-z, 0-9 and '-', starting and ending with a letter or digit",
			string(s), field)
	}
	return nil
}

func validID(s string) bool {
	if len(s) == 0 || len(s) > 63 || s[0] == '-' || s[len(s)-1] == '-' {
		return false
	}
	for i := range len(s) {
		c := s[i]
		if (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' {
			return false
		}
	}
	return true
}

// NewEventID returns the ID of event seq in the given boot of a node.
func NewEventID(node NodeID, boot string, seq uint64) EventID {
	return EventID(fmt.Sprintf("%s:%s:%d", node, boot, seq))
}

// SPIFFE IDs (https://spiffe.io, X.509-SVID): spiffe://<cluster>/member/<id> and spiffe://<cluster>/node/<id>.
const (
	spiffeMember = "member"
	spiffeNode   = "node"
)

// MemberSPIFFE returns the URI SAN of a member's certificate.
func MemberSPIFFE(c ClusterID, m MemberID) string {
	return "spiffe://" + string(c) + "/" + spiffeMember + "/" + string(m)
}

// NodeSPIFFE returns the URI SAN of a node's certificate.
func NodeSPIFFE(c ClusterID, n NodeID) string {
	return "spiffe://" + string(c) + "/" + spiffeNode + "/" + string(n)
}

// Identity is the subject of a cluster certificate. Exactly one of Member and Node is set.
type Identity struct {
	Cluster ClusterID
	Member  MemberID
	Node    NodeID
	// Join is the member's join token, if the certificate includes it. See Member.Join.
	Join TokenID
}

// ParseSPIFFE parses a URI SAN. It returns ErrDenied unless uri is the SPIFFE ID of a member or a node.
func ParseSPIFFE(uri string) (Identity, error) {
	rest, ok := strings.CutPrefix(uri, "spiffe://")
	parts := strings.Split(rest, "/")
	if !ok || len(parts) != 3 || !validID(parts[0]) || !validID(parts[2]) {
		return Identity{}, fmt.Errorf("%w: %q is not an identity of an Edgefleet cluster", ErrDenied, uri)
	}
	id := Identity{Cluster: ClusterID(parts[0])}
	switch parts[1] {
	case spiffeMember:
		id.Member = MemberID(parts[2])
	case spiffeNode:
		id.Node = NodeID(parts[2])
	default:
		return Identity{}, fmt.Errorf("%w: %q names neither a member nor a node", ErrDenied, uri)
	}
	return id, nil
}

// HostName is a hostname in canonical form: lowercase A-labels without a trailing dot.
type HostName string

// ParseHostName validates a canonical hostname (RFC 1123, RFC 5890 A-labels). It is deterministic, so the state machine
// can use it. Package hostname canonicalizes user input and checks public suffixes.
func ParseHostName(s string) (HostName, error) {
	if s == "" {
		return "", Invalid("host", "the hostname is empty")
	}
	if len(s) > 253 {
		return "", Invalid("host", "the hostname has %d bytes; the limit is 253", len(s))
	}
	if err := validateLabels(s); err != nil {
		if _, addrErr := netip.ParseAddr(strings.Trim(s, "[]")); addrErr == nil {
			return "", Invalid("host", "%q is an IP address: protect a DNS name and pass the address with --origin", s)
		}
		return "", err
	}
	return HostName(s), nil
}

// validateLabels runs for every handshake and request, so it must not allocate for a valid hostname.
func validateLabels(s string) error {
	labels, last := 0, ""
	for l := range strings.SplitSeq(s, ".") {
		if !validID(l) {
			return Invalid("host", "%q is not a valid hostname: label %q must be 1 to 63 of a-z, 0-9 and '-'", s, l)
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
		return "", Invalid("host", "the hostname has %d bytes; the limit is 253", len(s))
	}
	return HostName(s), nil
}

// ProofName returns the name of the TXT record that proves ownership of h. The record is needed if h points to the edge
// with address records instead of a CNAME.
func (h HostName) ProofName() string { return "_edgefleet." + string(h) }

// ChallengeName returns the name that a CA queries for a DNS-01 challenge.
func (h HostName) ChallengeName() string {
	return "_acme-challenge." + strings.TrimPrefix(string(h), "*.")
}
