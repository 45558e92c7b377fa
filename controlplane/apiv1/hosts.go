package apiv1

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// HostCreate is the request to protect a hostname.
	HostCreate struct {
		Name        string             `json:"name" doc:"DNS name to protect." example:"api.example.com"`
		Origins     []fleet.Origin     `json:"origins" doc:"Origin servers that requests are forwarded to."`
		Mode        fleet.Mode         `json:"mode,omitempty" doc:"Protection mode: off, monitoring (default), safe_blocking, block or inherit."`
		Regions     []fleet.RegionName `json:"regions,omitempty" doc:"Regions that serve the host. Defaults to all."`
		TLS         *fleet.HostTLS     `json:"tls,omitempty" doc:"Client-facing TLS settings. Defaults to TLS 1.2 or later without client authentication."`
		Forwarding  *fleet.Forwarding  `json:"forwarding,omitempty" doc:"Origin forwarding settings. Defaults to round robin with the nodes' limits."`
		Certificate string             `json:"certificate,omitempty" enum:",acme,uploaded,none" doc:"Certificate source: acme (default; issued and renewed automatically), uploaded or none (a CDN in front terminates client TLS)."`
	}

	// HostUpdate is the request to update a host. Omitted fields are unchanged.
	HostUpdate struct {
		// Origins is the complete new list of origin servers.
		Origins *[]fleet.Origin `json:"origins,omitempty"`
		// Mode is the protection mode: off, monitoring, safe_blocking, block or inherit.
		Mode *fleet.Mode `json:"mode,omitempty"`
		// Regions is the list of regions that serve the host. An empty list means all.
		Regions     *[]fleet.RegionName `json:"regions,omitempty"`
		TLS         *fleet.HostTLS      `json:"tls,omitempty" doc:"Replaces the client-facing TLS settings."`
		Forwarding  *fleet.Forwarding   `json:"forwarding,omitempty" doc:"Replaces the origin forwarding settings."`
		FailPolicy  *fleet.FailPolicy   `json:"fail_policy,omitempty" doc:"Replaces the policy for requests that cannot be inspected, by cause."`
		Sensitivity *fleet.Sensitivity  `json:"sensitivity,omitempty" doc:"Replaces the sensitivity of the managed rules."`
		Instance    *string             `json:"instance,omitempty" maxLength:"63" doc:"Application that the host belongs to, for use in rule conditions. Empty for none."`
		Certificate *string             `json:"certificate,omitempty" enum:"acme,uploaded,none" doc:"Certificate source: acme (issued and renewed automatically), uploaded or none (a CDN in front terminates client TLS)."`
	}

	// HostView is a host with its required DNS records and status.
	HostView struct {
		fleet.Host
		// Records is the list of DNS records that the host's owner must create.
		Records   []fleet.Record `json:"records"`
		Contested bool           `json:"contested,omitempty" doc:"Whether another account has an unproven claim to an overlapping name. The first to prove ownership keeps the name. Until then, only the earlier claim is served."`
		// Advice is the list of suggested fixes for unmet conditions.
		Advice []fleet.HostAdvice `json:"advice,omitempty"`
		// Services is the list of Consul service origins with their resolved servers.
		Services []fleet.ResolvedOrigin `json:"services,omitempty"`
		// Change is the rollout status of the latest change, until every node has applied it.
		Change *fleet.ChangeStatus `json:"change,omitempty"`
		// Uninspected is a summary of the requests that overloaded nodes did not inspect in the last 24 hours, if any.
		Uninspected *UninspectedView `json:"uninspected,omitempty"`
	}

	// UninspectedView counts a host's requests that overloaded nodes did not inspect.
	UninspectedView struct {
		fleet.Uninspected
		Advice string `json:"advice" doc:"Suggested remedy for the host's owner."`
	}
)

type (
	// OriginCertSet is the request to set the client certificate that nodes present to an origin.
	OriginCertSet struct {
		Origin      string `json:"origin" minLength:"1" maxLength:"2048" doc:"Origin URL, exactly as configured on the host." example:"https://203.0.113.10"`
		Certificate string `json:"certificate" minLength:"1" maxLength:"16384" doc:"PEM certificate chain, leaf first."`
		Key         string `json:"key" minLength:"1" maxLength:"8192" writeOnly:"true" doc:"Unencrypted PEM private key. It is stored encrypted and never returned."`
	}
	// OriginView is an origin of a host and its health.
	OriginView struct {
		fleet.Origin
		// Certificate is the client certificate that nodes present to the origin, if any.
		Certificate *fleet.OriginCert `json:"client_certificate,omitempty"`
		// Outages is the list of failures of the origin, or of instances of its service, as reported by each node.
		Outages []OriginOutage `json:"outages,omitempty"`
	}
	// OriginOutage is an origin server that a node has taken out of rotation.
	OriginOutage struct {
		// Node is the ID of the reporting node.
		Node   fleet.NodeID `json:"node"`
		Server string       `json:"server" doc:"Address (host:port) that the node dials."`
		Reason string       `json:"reason" doc:"A reason from edgefleet_proxy_origin_errors_total, or 'health check: ' followed by the error."`
		// Since is the start of the outage.
		Since time.Time `json:"since"`
	}
	// OriginViews lists the origins of a host.
	OriginViews struct {
		// Host is the hostname.
		Host fleet.HostName `json:"host"`
		// Origins is the list of origins.
		Origins []OriginView `json:"origins"`
		// Nodes is the list of recently reporting nodes that may serve the host. A node considers an origin healthy
		// unless it appears in that origin's outages.
		Nodes []fleet.NodeID `json:"nodes"`
	}
)

// OriginCertDelete is the request to remove an origin's client certificate.
type OriginCertDelete struct {
	Origin string `json:"origin" minLength:"1" maxLength:"2048" doc:"Origin URL, exactly as configured on the host."`
}

type (
	// RegionStatus is a region and its node counts. A region is listed while it has nodes or is withdrawn.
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
