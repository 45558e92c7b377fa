package command

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// NodeRotate records a node's new key. The request must be signed by the node's current key, unless it is a retry
	// that names the current key as the new key. Any other request indicates a cloned identity and locks the node. The
	// result is a fleet.Node, including any lock.
	NodeRotate struct {
		ID fleet.NodeID `json:"id"`
		// From is the SPKI of the key that signed the request. The SPKI field identifies the new key.
		From     string    `json:"from"`
		SPKI     string    `json:"spki"`
		NotAfter time.Time `json:"not_after"`
	}
	// NodeLock locks a node whose identity is in use on two machines. The result is a fleet.Node.
	NodeLock struct {
		ID     fleet.NodeID `json:"id"`
		Reason string       `json:"reason"`
	}
	// NodeUnlock unlocks a node. The result is a fleet.Node.
	NodeUnlock struct {
		ID fleet.NodeID `json:"id"`
	}
)

// Type implements Body.
func (NodeRotate) Type() Type { return TypeNodeRotate }

// Type implements Body.
func (NodeLock) Type() Type { return TypeNodeLock }

// Type implements Body.
func (NodeUnlock) Type() Type { return TypeNodeUnlock }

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
