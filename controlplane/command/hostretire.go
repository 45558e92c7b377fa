package command

import "github.com/edgefleet/edgefleet/fleet"

// HostRetire is the first step of deleting a host. It deletes the certificate, keys, orders and challenges and
// tombstones the label. The name stays reserved for the tenant until HostDelete, which follows when no node serves the
// host. The result is a fleet.Host.
type HostRetire struct {
	Name       fleet.HostName `json:"name"`
	Tenant     fleet.TenantID `json:"tenant"`
	IfRevision uint64         `json:"if_revision,omitempty"`
}

// Type implements Body.
func (HostRetire) Type() Type { return TypeHostRetire }
