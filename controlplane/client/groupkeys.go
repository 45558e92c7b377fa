package client

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// GroupKeys is the key rotation status of a node group. It contains no key material.
	GroupKeys struct {
		fleet.GroupEpoch
		Next    time.Time   `json:"next" doc:"Start of the next epoch, unless a node is revoked earlier."`
		Waiting int         `json:"waiting" doc:"Number of certificates still to be renewed with a new private key after a rekey."`
		Origins []OriginKey `json:"origins" doc:"Origins whose client certificate predates the rekey. Only the tenant can replace it."`
	}
	// OriginKey identifies a client certificate that nodes present to an origin.
	OriginKey struct {
		// Tenant is the tenant ID.
		Tenant fleet.TenantID `json:"tenant"`
		// Host is the hostname.
		Host fleet.HostName `json:"host"`
		// Origin is the origin URL.
		Origin string `json:"origin"`
	}
	// GroupRekey is the request to start a new key epoch for a node group.
	GroupRekey struct {
		EpochOnly bool `json:"epoch_only,omitempty" doc:"Start a new epoch without replacing the private keys of certificates."`
	}
)
