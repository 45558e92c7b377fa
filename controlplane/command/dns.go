package command

import "github.com/edgefleet/edgefleet/fleet"

type (
	// RegionPut withdraws a region's nodes from DNS or restores them. The result is a fleet.Region.
	RegionPut struct {
		Name     fleet.RegionName `json:"name"`
		Withdraw bool             `json:"withdraw,omitempty"`
		// Force withdraws the region even if that leaves hosts without a healthy node.
		Force bool `json:"force,omitempty"`
		// IfRevision, if not zero, must equal the current revision of the region.
		IfRevision uint64 `json:"if_revision,omitempty"`
	}
	// DNSSetsPut stores record sets and deletes those listed in Removed. A record set whose Revision is stale is
	// skipped, and the leader recomputes it.
	DNSSetsPut struct {
		Sets    []fleet.DNSSet `json:"sets,omitempty"`
		Removed []string       `json:"removed,omitempty"`
	}
)

// Type implements Body.
func (RegionPut) Type() Type { return TypeRegionPut }

// Type implements Body.
func (DNSSetsPut) Type() Type { return TypeDNSSetsPut }
