package state

import (
	"slices"

	"github.com/edgefleet/edgefleet/fleet"
)

// Incidents holds incidents and their history.
const Incidents Table = "incidents"

// Incident returns an incident.
func (v *View) Incident(id string) (fleet.Incident, bool) {
	return get[fleet.Incident](v, Incidents, indexID, id)
}

// Incidents lists all incidents, including resolved ones.
func (v *View) Incidents() []fleet.Incident { return list[fleet.Incident](v, Incidents, indexID) }

// PutIncident stores an incident.
func (t *Tx) PutIncident(i fleet.Incident) { put(t, Incidents, i) }

// DeleteIncident deletes an incident.
func (t *Tx) DeleteIncident(id string) { del(t, Incidents, indexID, id) }

// removeFromIncidents removes a tenant from all incidents, so that a later tenant with the same ID cannot see them.
func (t *Tx) removeFromIncidents(id fleet.TenantID) {
	for _, i := range t.Incidents() {
		if slices.Contains(i.Tenants, id) {
			i.Tenants = slices.DeleteFunc(slices.Clone(i.Tenants), func(o fleet.TenantID) bool { return o == id })
			t.PutIncident(i)
		}
	}
}
