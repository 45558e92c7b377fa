package state

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// Indexes of the Hosts table.
const (
	indexReversed = "reversed"
	indexConsul   = "consul"
	indexDeleting = "deleting"
	indexRegions  = "regions"
)

// reversed reverses the labels of a name, so that its subdomains share a common prefix.
func reversed(n fleet.HostName) string {
	labels := strings.Split(string(n), ".")
	slices.Reverse(labels)
	return strings.Join(labels, ".")
}

// reversedName indexes hosts by their reversed names.
type reversedName struct{}

// FromObject implements memdb.SingleIndexer.
func (reversedName) FromObject(raw any) (bool, []byte, error) {
	h, ok := raw.(*fleet.Host)
	if !ok {
		return false, nil, fmt.Errorf("%T is not a host", raw)
	}
	return true, []byte(reversed(h.Name)), nil
}

// FromArgs implements memdb.Indexer.
func (reversedName) FromArgs(args ...any) ([]byte, error) { return nameArg(args) }

// PrefixFromArgs implements memdb.PrefixIndexer.
func (reversedName) PrefixFromArgs(args ...any) ([]byte, error) { return nameArg(args) }

// hostFilter is a partial index by name of the hosts that satisfy a predicate.
type hostFilter func(*fleet.Host) bool

// FromObject implements memdb.SingleIndexer.
func (match hostFilter) FromObject(raw any) (bool, []byte, error) {
	h, ok := raw.(*fleet.Host)
	if !ok {
		return false, nil, fmt.Errorf("%T is not a host", raw)
	}
	if !match(h) {
		return false, nil, nil // the key must be nil, or memdb keeps the stale index entry
	}
	return true, []byte(h.Name), nil
}

// FromArgs implements memdb.Indexer.
func (hostFilter) FromArgs(args ...any) ([]byte, error) { return nameArg(args) }

func hasService(h *fleet.Host) bool {
	return !h.Deleting() && slices.ContainsFunc(h.Spec.Origins, fleet.Origin.IsConsul)
}

func isDeleting(h *fleet.Host) bool { return h.Deleting() }

func hasRegions(h *fleet.Host) bool { return !h.Deleting() && len(h.Spec.Regions) > 0 }

func nameArg(args []any) ([]byte, error) {
	if len(args) == 1 {
		if s, ok := args[0].(string); ok {
			return []byte(s), nil
		}
	}
	return nil, fmt.Errorf("want a name, got %v", args)
}

// HostsBelow yields the hosts that are subdomains of h.
func (v *View) HostsBelow(h fleet.HostName) iter.Seq[fleet.Host] {
	it, err := v.txn.Get(string(Hosts), indexReversed+"_prefix", reversed(h)+".")
	if err == nil {
		v.reads.add(it.WatchCh())
	}
	return rows[fleet.Host](it, err)
}

// HostsAbove yields the hosts that are parent domains of h or wildcards that cover it.
func (v *View) HostsAbove(h fleet.HostName) iter.Seq[fleet.Host] {
	return func(yield func(fleet.Host) bool) {
		for _, above, more := strings.Cut(string(h), "."); more; _, above, more = strings.Cut(above, ".") {
			for _, name := range []fleet.HostName{fleet.HostName(above), fleet.HostName("*." + above)} {
				if found, ok := v.Host(name); ok && name != h && !yield(found) {
					return
				}
			}
		}
	}
}

// HostsWithServices lists the hosts that have a Consul service as an origin.
func (v *View) HostsWithServices() []fleet.Host { return list[fleet.Host](v, Hosts, indexConsul) }

// HostsDeleting lists the hosts that are being deleted.
func (v *View) HostsDeleting() []fleet.Host { return list[fleet.Host](v, Hosts, indexDeleting) }

// HostsInRegions lists the hosts that are restricted to regions, except those being deleted.
func (v *View) HostsInRegions() []fleet.Host { return list[fleet.Host](v, Hosts, indexRegions) }

const indexBase = "base"

// baseIndex orders claims by the reversed base of their names. The prefix baseKey(n) selects the claims for n and its
// subdomains. The prefix baseKey(n)+"\x00" excludes the subdomains.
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

// Contested reports whether h is unproven and overlaps another tenant's waiting claim. Nodes do not forward HTTP-01
// validation requests to the origin of a contested host, because the name may belong to the other tenant.
func (v *View) Contested(h fleet.Host) bool { return h.Unproven() && len(v.RivalClaims(h)) > 0 }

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
