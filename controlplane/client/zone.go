package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// RegionStatus is a region and its node counts. A region exists while it has nodes or stored settings.
	RegionStatus struct {
		fleet.Region
		// Nodes is the number of nodes in the region, excluding revoked nodes.
		Nodes int `json:"nodes"`
		// Healthy is the number of nodes that serve requests.
		Healthy int `json:"healthy"`
		// InDNS is the number of nodes included in DNS answers.
		InDNS int `json:"in_dns"`
	}

	// RegionWithdraw is the request to remove a region from DNS.
	RegionWithdraw struct {
		Force bool `json:"force,omitempty" doc:"Withdraw even if some hosts have no other region. Those hosts have no address in the meantime."`
	}

	// Zone is the edge zone as served by the responding member.
	Zone struct {
		// Member is the ID of the responding member.
		Member fleet.MemberID `json:"member"`
		// Zone is the zone name.
		Zone fleet.HostName `json:"zone"`
		// Serial is the SOA serial number.
		Serial uint32 `json:"serial"`
		// NameServers is the list of published name servers.
		NameServers []ZoneNameServer `json:"name_servers"`
		// CAA is the list of CAA record values.
		CAA []string `json:"caa,omitempty"`
		// Labels is the number of host labels in the zone.
		Labels int `json:"labels"`
		// Sets is the list of record sets, one per node group and combination of regions.
		Sets []fleet.DNSSet `json:"sets"`
		// Secondaries is the list of servers allowed to transfer the zone from this member.
		Secondaries []ZonePeer `json:"secondaries,omitempty"`
		// Push is the external primary that the leader updates, if any.
		Push *ZonePeer `json:"push,omitempty"`
	}

	// ZoneNameServer is a name server of the zone.
	ZoneNameServer struct {
		// Name is the name server's hostname.
		Name fleet.HostName `json:"name"`
		// Address is its IP address. It is omitted for a name server outside the zone.
		Address string `json:"address,omitempty"`
	}

	// ZonePeer is the synchronization status of another name server.
	ZonePeer struct {
		// Address is the peer's address.
		Address string `json:"address"`
		// Serial is the last serial number notified or transferred to the peer.
		Serial uint32 `json:"serial,omitempty"`
		// At is the time of the last notification or transfer.
		At time.Time `json:"at,omitzero"`
		// Error is the error of the last attempt, if it failed.
		Error string `json:"error,omitempty"`
	}
)
