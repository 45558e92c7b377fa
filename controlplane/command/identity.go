package command

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// NodeRotate records a node's new key, authorized by its current key. A request that is signed by a superseded key
	// and names a key other than the current one indicates a cloned identity and locks the node. The result is a
	// fleet.Node, including any lock.
	NodeRotate struct {
		ID fleet.NodeID `json:"id"`
		// From is the SPKI of the key that signed the request. SPKI is that of the new key.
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
