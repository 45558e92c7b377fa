package fsm

import "github.com/edgefleet/edgefleet/fleet"

// checkCABytes limits the total size of the CA certificates of a tenant's hosts. An oversized bundle would block
// configuration updates for the whole group.
func (p *processor) checkCABytes(h fleet.Host) error {
	n := h.Spec.CABytes()
	if n == 0 {
		return nil
	}
	for _, other := range p.tx.TenantHosts(h.Tenant) {
		if other.Name != h.Name {
			n += other.Spec.CABytes()
		}
	}
	if n > fleet.MaxTenantCABytes {
		return fleet.NewError(fleet.ErrTooLarge, "tls", "the hosts of tenant %s would have %d bytes of CA certificates; the limit is %d: use fewer or smaller certificates", h.Tenant, n, fleet.MaxTenantCABytes)
	}
	return nil
}
