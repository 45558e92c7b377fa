package state

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/go-memdb"

	"github.com/edgefleet/edgefleet/fleet"
)

// Claims holds waiting claims: hosts that overlap another tenant's row in Hosts. They are keyed by tenant and name,
// and never reach nodes, the edge zone or a CA.
const Claims Table = "claims"

const indexBase = "base"

func claimsTable() *memdb.TableSchema {
	return table(Claims, compound("Tenant", "Name"), fieldIndex(indexTenant, "Tenant"), fieldIndex(indexHost, "Name"),
		&memdb.IndexSchema{Name: indexBase, Unique: true, Indexer: baseIndex{}})
}

// baseIndex orders claims by the reversed base of their names. The prefix baseKey(n) selects the claims at or below n,
// and baseKey(n)+"\x00" those at n.
type baseIndex struct{ reversedName }

func baseKey(n fleet.HostName) string { return reversed(n.Base()) + "." }

// FromObject implements memdb.SingleIndexer.
func (baseIndex) FromObject(raw any) (bool, []byte, error) {
	h, ok := raw.(*fleet.Host)
	if !ok {
		return false, nil, fmt.Errorf("%T is not a host", raw)
	}
	return true, []byte(baseKey(h.Name) + "\x00" + string(h.Name) + "\x00" + string(h.Tenant)), nil
}

// PutClaim stores a waiting claim.
func (t *Tx) PutClaim(h fleet.Host) {
	t.touch(h.Name)
	put(t, Claims, h)
}

// DeleteClaim removes a waiting claim.
func (t *Tx) DeleteClaim(tenant fleet.TenantID, name fleet.HostName) {
	t.touch(name)
	del(t, Claims, indexID, string(tenant), string(name))
}

// Claims lists all waiting claims.
func (v *View) Claims() []fleet.Host { return list[fleet.Host](v, Claims, indexID) }

// ClaimsOf lists a tenant's waiting claims.
func (v *View) ClaimsOf(t fleet.TenantID) []fleet.Host {
	return list[fleet.Host](v, Claims, indexTenant, string(t))
}

// ClaimsNamed lists the waiting claims for exactly one name.
func (v *View) ClaimsNamed(name fleet.HostName) []fleet.Host {
	return list[fleet.Host](v, Claims, indexHost, string(name))
}

// TenantHost returns a tenant's host or waiting claim. If waiting is true, everything else that is stored under the name,
// such as a certificate, belongs to another tenant.
func (v *View) TenantHost(tenant fleet.TenantID, name fleet.HostName) (h fleet.Host, waiting, ok bool) {
	if h, ok := v.Host(name); ok && h.Tenant == tenant {
		return h, false, true
	}
	h, ok = get[fleet.Host](v, Claims, indexID, string(tenant), string(name))
	return h, ok, ok
}

// TenantHosts lists a tenant's hosts, followed by its waiting claims.
func (v *View) TenantHosts(t fleet.TenantID) []fleet.Host {
	return append(v.HostsOf(t), v.ClaimsOf(t)...)
}

// RivalClaims lists the waiting claims of other tenants that overlap h.
func (v *View) RivalClaims(h fleet.Host) []fleet.Host {
	found := list[fleet.Host](v, Claims, indexBase+"_prefix", baseKey(h.Name))
	for _, above, more := strings.Cut(string(h.Name.Base()), "."); more; _, above, more = strings.Cut(above, ".") {
		found = append(found, list[fleet.Host](v, Claims, indexBase+"_prefix", baseKey(fleet.HostName(above))+"\x00")...)
	}
	return withoutTenant(found, h.Tenant)
}

// RivalHosts lists the hosts of other tenants that overlap h, including those that are being deleted.
func (v *View) RivalHosts(h fleet.Host) []fleet.Host {
	base := h.Name.Base()
	found := slices.AppendSeq(slices.Collect(v.HostsAbove(base)), v.HostsBelow(base))
	if same, ok := v.Host(base); ok {
		found = append(found, same)
	}
	return withoutTenant(found, h.Tenant)
}

func withoutTenant(hosts []fleet.Host, t fleet.TenantID) []fleet.Host {
	return slices.DeleteFunc(hosts, func(h fleet.Host) bool { return h.Tenant == t })
}

// Contested reports whether h is unproven and overlaps another tenant's waiting claim. Nodes forward no HTTP-01
// validation to the origin of a contested host, because the name may be the other tenant's.
func (v *View) Contested(h fleet.Host) bool { return h.Unproven() && len(v.RivalClaims(h)) > 0 }
