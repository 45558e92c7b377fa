package command

import "github.com/edgefleet/edgefleet/fleet"

// GroupRekey starts the next key epoch of a node group. It carries no key material because group keys are derived.
type GroupRekey struct {
	Group fleet.GroupName `json:"group"`
	// From is the number of the current epoch.
	From  uint64           `json:"from"`
	Cause fleet.EpochCause `json:"cause"`
	// Node is the revoked node that caused the rotation, if any.
	Node fleet.NodeID `json:"node,omitempty"`
	// Certificates also requests new private keys for all certificates of the group.
	Certificates bool `json:"certificates,omitempty"`
}

// Type implements Body.
func (GroupRekey) Type() Type { return TypeGroupRekey }
