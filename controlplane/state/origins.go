package state

import "github.com/edgefleet/edgefleet/fleet"

// HostOrigins returns the resolved instances of a host's Consul services.
func (v *View) HostOrigins(n fleet.HostName) (fleet.HostOrigins, bool) {
	return get[fleet.HostOrigins](v, Origins, indexID, string(n))
}

// AllOrigins lists the resolved Consul services of all hosts.
func (v *View) AllOrigins() []fleet.HostOrigins {
	return list[fleet.HostOrigins](v, Origins, indexID)
}

// PutOrigins stores the resolved instances of a host's Consul services.
func (t *Tx) PutOrigins(o fleet.HostOrigins) { put(t, Origins, o) }

// DeleteOrigins deletes the resolved instances of a host's Consul services.
func (t *Tx) DeleteOrigins(n fleet.HostName) { del(t, Origins, indexID, string(n)) }
