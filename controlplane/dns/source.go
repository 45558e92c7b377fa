// Package dns implements the authoritative name server of the edge zone. It answers host labels with the addresses of
// healthy nodes, and DCV (domain control validation) names with ACME DNS-01 challenge records. It also decides which
// nodes are in DNS (Advance and Serving), serves zone transfers to secondaries, and pushes updates to an external
// primary.
//
// Records come from a Source backed by the member's local state, so queries never depend on a Raft leader or quorum.
// Every member serves the same zone. Dynamic updates, recursion and unauthorized transfers are rejected.
package dns

import (
	"iter"
	"net/netip"

	"github.com/edgefleet/edgefleet/fleet"
)

// NameServer is one address of one of the zone's name servers.
type NameServer struct {
	// Name is inside the zone for a member, such as m1.ns.edge.example. A secondary may have any name.
	Name fleet.HostName
	// Addr is zero if the server has no glue record in the zone.
	Addr netip.Addr
}

// Edge is the addresses and weight of one node.
type Edge struct {
	Addrs []netip.Addr
	// Weight is at least 1.
	Weight int
}

// Apex is the zone-level data.
type Apex struct {
	// Zone is empty until the cluster is initialized.
	Zone fleet.HostName
	// Servers are the zone's name servers, with one element per address.
	Servers []NameServer
	// Serial increases whenever the zone may have changed.
	Serial uint32
	// CAA are the values of issue properties (RFC 8659), such as "ca.example; accounturi=https://ca.example/acct/1".
	CAA []string
}

// Source provides the current content of the zone. Its methods must be safe for concurrent use and must not block.
// Results are shared and must not be modified.
type Source interface {
	Apex() Apex
	// Zone returns Apex().Zone.
	Zone() fleet.HostName
	// Label returns the edges that serve the label's host, as computed by Serving. ok reports whether the label exists,
	// even if it has no edges.
	Label(label string) (edges []Edge, ok bool)
	// DCV returns the TXT values of the label's pending DNS-01 challenges. ok reports whether the label exists. current
	// is false if the local data may be stale, in which case resolvers must try another server.
	DCV(label string) (values []string, ok, current bool)
	// Labels yields every label that exists.
	Labels() iter.Seq[string]
}
