package state

import (
	"github.com/hashicorp/go-memdb"

	"github.com/edgefleet/edgefleet/fleet"
)

// OriginCerts holds the client certificates that nodes present to origins.
const OriginCerts Table = "origin_certificates"

func originCertsTable() *memdb.TableSchema {
	return table(OriginCerts, compound("Host", "Origin"), fieldIndex(indexHost, "Host"), fieldIndex(indexTenant, "Tenant"))
}

// OriginCert returns the client certificate for an origin of a host.
func (v *View) OriginCert(h fleet.HostName, origin string) (fleet.OriginCertRecord, bool) {
	return get[fleet.OriginCertRecord](v, OriginCerts, indexID, string(h), origin)
}

// OriginCertsOf lists the client certificates for the origins of a host.
func (v *View) OriginCertsOf(h fleet.HostName) []fleet.OriginCertRecord {
	return list[fleet.OriginCertRecord](v, OriginCerts, indexHost, string(h))
}

// OriginCertsOfTenant lists the origin client certificates of a tenant.
func (v *View) OriginCertsOfTenant(t fleet.TenantID) []fleet.OriginCertRecord {
	return list[fleet.OriginCertRecord](v, OriginCerts, indexTenant, string(t))
}

// PutOriginCert stores an origin client certificate.
func (t *Tx) PutOriginCert(c fleet.OriginCertRecord) { put(t, OriginCerts, c) }

// DeleteOriginCert deletes an origin client certificate.
func (t *Tx) DeleteOriginCert(h fleet.HostName, origin string) {
	del(t, OriginCerts, indexID, string(h), origin)
}
