package keyring

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// TicketPeriod is how long a session ticket key is used to issue tickets.
const TicketPeriod = 8 * time.Hour

// TicketPeriodOf returns the number of the period that contains at. Nodes agree on it without coordination.
func TicketPeriodOf(at time.Time) int64 { return at.Unix() / int64(TicketPeriod/time.Second) }

// TicketKey derives a tenant's session ticket key for a period from the group key. All nodes of a group derive the same
// key and rotate it without the control plane. The key differs between groups and tenants, and changes with the group
// key's epoch.
func (g GroupKey) TicketKey(tenant fleet.TenantID, period int64) (key [32]byte, err error) {
	b, err := g.derive("edgefleet session ticket key", []byte(tenant), encodeUint64(uint64(period)))
	copy(key[:], b)
	return key, err
}

// CountingKey derives the key with which nodes hash their counter keys. Nodes of a group can then compare counts
// without revealing the counted values to other parties.
func (g GroupKey) CountingKey() (key [32]byte, err error) {
	b, err := g.derive("edgefleet counting key", nil, nil)
	copy(key[:], b)
	return key, err
}
