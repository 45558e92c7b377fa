package state

import (
	"fmt"
	"iter"
	"slices"

	"github.com/hashicorp/go-memdb"

	"github.com/edgefleet/edgefleet/fleet"
)

// View is an immutable view of the state. It may be retained and is safe for concurrent use. Objects are returned by
// value, but their slices and maps are shared and must not be modified. Lists are ordered by ID.
type View struct {
	txn *memdb.Txn
	gen *generation
	// reads, if not nil, records lookups by ID or index.
	reads *Reads
}

func get[T any](v *View, table Table, index string, args ...any) (T, bool) {
	var zero T
	changed, raw, err := v.txn.FirstWatch(string(table), index, args...)
	if err != nil {
		panic(fmt.Sprintf("state: get from %s: %v", table, err)) // only possible with a wrong index name
	}
	row, ok := raw.(*T)
	if !ok {
		v.reads.miss(table, index, args, changed)
		return zero, false
	}
	v.reads.add(changed)
	return *row, true
}

func must(it memdb.ResultIterator, err error) memdb.ResultIterator {
	if err != nil {
		panic(fmt.Sprintf("state: list: %v", err)) // only possible with a wrong index name
	}
	return it
}

func rows[T any](it memdb.ResultIterator, err error) iter.Seq[T] {
	it = must(it, err)
	return func(yield func(T) bool) {
		for raw := it.Next(); raw != nil; raw = it.Next() {
			row, ok := raw.(*T)
			if ok && !yield(*row) {
				return
			}
		}
	}
}

func list[T any](v *View, table Table, index string, args ...any) []T {
	it := must(v.txn.Get(string(table), index, args...))
	// Rows are large, so collect pointers first and copy each row once.
	found := make([]*T, 0, 16)
	for raw := it.Next(); raw != nil; raw = it.Next() {
		if row, ok := raw.(*T); ok {
			found = append(found, row)
		}
	}
	out := slices.Grow([]T(nil), len(found))
	for _, row := range found {
		out = append(out, *row)
	}
	switch {
	case out == nil && len(args) > 0:
		v.reads.miss(table, index, args, it.WatchCh())
	default:
		v.reads.add(it.WatchCh())
	}
	return out
}

// page returns up to limit rows whose IDs are greater than cursor and that satisfy keep.
func page[T any](v *View, table Table, cursor string, limit int, id func(T) string, keep func(T) bool) []T {
	var out []T
	for row := range rows[T](v.txn.LowerBound(string(table), indexID, cursor)) {
		if id(row) == cursor || !keep(row) {
			continue
		}
		if len(out) == limit {
			break
		}
		out = append(out, row)
	}
	return out
}

// Index returns the last log index that the view includes.
func (v *View) Index() uint64 {
	a, _ := get[applied](v, Applied, indexID, "applied")
	return a.Index
}

// Cluster returns the cluster. It reports false before the cluster is initialized.
func (v *View) Cluster() (fleet.ClusterRecord, bool) {
	for c := range rows[fleet.ClusterRecord](v.txn.Get(string(Clusters), indexID)) {
		return c, true
	}
	return fleet.ClusterRecord{}, false
}

// Member returns a member.
func (v *View) Member(id fleet.MemberID) (fleet.Member, bool) {
	return get[fleet.Member](v, Members, indexID, string(id))
}

// Members lists the members.
func (v *View) Members() []fleet.Member { return list[fleet.Member](v, Members, indexID) }

// Group returns a node group.
func (v *View) Group(n fleet.GroupName) (fleet.Group, bool) {
	return get[fleet.Group](v, Groups, indexID, string(n))
}

// Groups lists the node groups.
func (v *View) Groups() []fleet.Group { return list[fleet.Group](v, Groups, indexID) }

// Tenant returns a tenant.
func (v *View) Tenant(id fleet.TenantID) (fleet.Tenant, bool) {
	return get[fleet.Tenant](v, Tenants, indexID, string(id))
}

// Tenants lists the tenants.
func (v *View) Tenants() []fleet.Tenant { return list[fleet.Tenant](v, Tenants, indexID) }

// TenantsOf yields the tenants that a node group serves.
func (v *View) TenantsOf(g fleet.GroupName) iter.Seq[fleet.Tenant] {
	return func(yield func(fleet.Tenant) bool) {
		for t := range rows[fleet.Tenant](v.txn.Get(string(Tenants), indexID)) {
			if t.Spec.Group == g && !yield(t) {
				return
			}
		}
	}
}

// TenantsAfter lists up to limit tenants whose IDs follow cursor.
func (v *View) TenantsAfter(cursor string, limit int) []fleet.Tenant {
	return page(v, Tenants, cursor, limit, func(t fleet.Tenant) string { return string(t.ID) },
		func(fleet.Tenant) bool { return true })
}

// Token returns an API token.
func (v *View) Token(id fleet.TokenID) (fleet.TokenRecord, bool) {
	return get[fleet.TokenRecord](v, Tokens, indexID, string(id))
}

// TokensAfter lists up to limit tokens whose IDs follow cursor and that satisfy the optional keep filter. The empty
// tenant selects all tenants.
func (v *View) TokensAfter(
	tenant fleet.TenantID, cursor string, limit int, keep ...func(fleet.Token) bool,
) []fleet.TokenRecord {
	return page(v, Tokens, cursor, limit, func(t fleet.TokenRecord) string { return string(t.ID) },
		func(t fleet.TokenRecord) bool {
			return (tenant == "" || t.Tenant == tenant) && (len(keep) == 0 || keep[0](t.Token))
		})
}

// Host returns a host.
func (v *View) Host(n fleet.HostName) (fleet.Host, bool) {
	return get[fleet.Host](v, Hosts, indexID, string(n))
}

// Hosts yields all hosts. A tracked view does not record this read.
func (v *View) Hosts() iter.Seq[fleet.Host] {
	return rows[fleet.Host](v.txn.Get(string(Hosts), indexID))
}

// HostsOf lists a tenant's hosts.
func (v *View) HostsOf(t fleet.TenantID) []fleet.Host {
	return list[fleet.Host](v, Hosts, indexTenant, string(t))
}

// HostsAfter lists up to limit hosts whose names follow cursor. The empty tenant selects all tenants.
func (v *View) HostsAfter(tenant fleet.TenantID, cursor string, limit int) []fleet.Host {
	return page(v, Hosts, cursor, limit, func(h fleet.Host) string { return string(h.Name) },
		func(h fleet.Host) bool { return tenant == "" || h.Tenant == tenant })
}

// Label returns an issued label.
func (v *View) Label(l string) (fleet.Label, bool) { return get[fleet.Label](v, Labels, indexID, l) }

// Rule returns a rule.
func (v *View) Rule(id fleet.RuleID) (fleet.Rule, bool) {
	return get[fleet.Rule](v, Rules, indexID, string(id))
}

// RulesOf lists a tenant's rules.
func (v *View) RulesOf(t fleet.TenantID) []fleet.Rule {
	return list[fleet.Rule](v, Rules, indexTenant, string(t))
}

// RulesAfter lists up to limit rules of a tenant whose IDs follow cursor. The empty kind selects all kinds.
func (v *View) RulesAfter(tenant fleet.TenantID, kind fleet.RuleKind, cursor string, limit int) []fleet.Rule {
	return page(v, Rules, cursor, limit, func(r fleet.Rule) string { return string(r.ID) },
		func(r fleet.Rule) bool { return r.Tenant == tenant && (kind == "" || r.Spec.Kind == kind) })
}

// JoinToken returns a join token.
func (v *View) JoinToken(id fleet.TokenID) (fleet.JoinTokenRecord, bool) {
	return get[fleet.JoinTokenRecord](v, JoinTokens, indexID, string(id))
}

// Node returns a node.
func (v *View) Node(id fleet.NodeID) (fleet.Node, bool) {
	return get[fleet.Node](v, Nodes, indexID, string(id))
}

// Nodes lists the nodes, revoked ones included.
func (v *View) Nodes() []fleet.Node { return list[fleet.Node](v, Nodes, indexID) }

// EachNode yields all nodes. It avoids building a slice, which takes megabytes in a large fleet.
func (v *View) EachNode() iter.Seq[fleet.Node] {
	it := must(v.txn.Get(string(Nodes), indexID))
	v.reads.add(it.WatchCh())
	return rows[fleet.Node](it, nil)
}

// EachNodeOf is the iterator form of NodesOf.
func (v *View) EachNodeOf(g fleet.GroupName) iter.Seq[fleet.Node] {
	return func(yield func(fleet.Node) bool) {
		for n := range v.EachNode() {
			if inGroup(&n, g) && !yield(n) {
				return
			}
		}
	}
}

func inGroup(n *fleet.Node, g fleet.GroupName) bool {
	return n.Spec.Group == g && n.Identity.RevokedAt.IsZero()
}

// NodesOf lists the nodes of a group that are not revoked.
func (v *View) NodesOf(g fleet.GroupName) []fleet.Node {
	return slices.DeleteFunc(v.Nodes(), func(n fleet.Node) bool { return !inGroup(&n, g) })
}

// NodesAfter lists up to limit nodes whose IDs follow cursor.
func (v *View) NodesAfter(cursor string, limit int) []fleet.Node {
	return page(v, Nodes, cursor, limit, func(n fleet.Node) string { return string(n.ID) },
		func(fleet.Node) bool { return true })
}

// Manifest returns a group's manifest of one kind.
func (v *View) Manifest(g fleet.GroupName, k fleet.ManifestKind) (fleet.GroupManifest, bool) {
	return get[fleet.GroupManifest](v, Manifests, indexID, string(g), string(k))
}

// Manifests lists all manifests.
func (v *View) Manifests() []fleet.GroupManifest {
	return list[fleet.GroupManifest](v, Manifests, indexID)
}

// Challenges lists the pending challenges.
func (v *View) Challenges() []fleet.Challenge { return list[fleet.Challenge](v, Challenges, indexID) }

// Order returns an order.
func (v *View) Order(id fleet.OrderID) (fleet.OrderRecord, bool) {
	return get[fleet.OrderRecord](v, Orders, indexID, string(id))
}

// Orders lists all orders.
func (v *View) Orders() []fleet.OrderRecord { return list[fleet.OrderRecord](v, Orders, indexID) }

// OrdersOf lists a host's orders.
func (v *View) OrdersOf(h fleet.HostName) []fleet.OrderRecord {
	return list[fleet.OrderRecord](v, Orders, indexHost, string(h))
}

// Certificate returns a host's certificate.
func (v *View) Certificate(h fleet.HostName) (fleet.CertificateRecord, bool) {
	return get[fleet.CertificateRecord](v, Certificates, indexID, string(h))
}

// CertificatesOf lists a tenant's certificates, ordered by host.
func (v *View) CertificatesOf(t fleet.TenantID) []fleet.CertificateRecord {
	return list[fleet.CertificateRecord](v, Certificates, indexTenant, string(t))
}

// Certificates yields all certificates. A tracked view does not record this read.
func (v *View) Certificates() iter.Seq[fleet.CertificateRecord] {
	return rows[fleet.CertificateRecord](v.txn.Get(string(Certificates), indexID))
}

// Entry returns a key-value entry.
func (v *View) Entry(key string) (fleet.Entry, bool) {
	return get[fleet.Entry](v, Entries, indexID, key)
}

// EntriesBelow lists the entries whose keys start with prefix.
func (v *View) EntriesBelow(prefix string) []fleet.Entry {
	return list[fleet.Entry](v, Entries, indexID+"_prefix", prefix)
}
