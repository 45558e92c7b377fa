package client

import (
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
		Certificate string             `json:"certificate,omitempty" enum:",acme,uploaded,none" doc:"Certificate source: acme (default; issued and renewed automatically), own (uploaded) or none (a CDN in front terminates client TLS)."`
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
		Certificate *string             `json:"certificate,omitempty" enum:"acme,uploaded,none" doc:"Certificate source: acme (issued and renewed automatically), own (uploaded) or none (a CDN in front terminates client TLS)."`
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
		// Uninspected is a summary of requests that got no inspection slot in the last 24 hours, if any.
		Uninspected *UninspectedView `json:"uninspected,omitempty"`
	}

	// UninspectedView counts a host's requests that overloaded nodes did not inspect.
	UninspectedView struct {
		fleet.Uninspected
		Advice string `json:"advice" doc:"Suggested remedy for the host's owner."`
	}
)
