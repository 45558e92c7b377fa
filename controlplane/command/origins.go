package command

import "github.com/edgefleet/edgefleet/fleet"

type (
	// HostPutConsul is like HostPut but also accepts Consul services as origins.
	HostPutConsul struct {
		HostPut
	}
	// OriginsResolve stores the resolved instances of each host's Consul services. A host that has changed since it was
	// resolved is skipped.
	OriginsResolve struct {
		Hosts []fleet.HostOrigins `json:"hosts"`
	}
)

// Type implements Body.
func (HostPutConsul) Type() Type { return TypeHostPutConsul }

// Type implements Body.
func (OriginsResolve) Type() Type { return TypeOriginsResolve }
