package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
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
		// Outages is the list of nodes that consider the origin, or an instance of its service, unhealthy.
		Outages []OriginOutage `json:"out,omitempty"`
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
		// Nodes is the list of recently reporting nodes that may serve the host. An origin is healthy on each of them
		// that lists no outage.
		Nodes []fleet.NodeID `json:"nodes"`
	}
)

// OriginCertDelete is the request to remove an origin's client certificate.
type OriginCertDelete struct {
	Origin string `json:"origin" minLength:"1" maxLength:"2048" doc:"Origin URL, exactly as configured on the host."`
}
