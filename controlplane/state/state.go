// Package state stores the replicated state in go-memdb tables. It provides immutable views, change notification and
// the snapshot format.
//
// The package does not validate changes. That is the job of package fsm, its only writer. It does not read the clock,
// and its only I/O is on the snapshot readers and writers passed to it.
package state

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-memdb"

	"github.com/edgefleet/edgefleet/fleet"
)

// Store holds a member's copy of the replicated state.
type Store struct {
	current     atomic.Pointer[generation]
	subscribers subscribers
}

// generation is the database between two restores.
type generation struct {
	db *memdb.MemDB
	// replaced is closed when a restore replaces this generation.
	replaced chan struct{}
	// commitMu is held from the start of a commit until all of its watch channels are closed. memdb makes a commit
	// visible before it closes them.
	commitMu sync.RWMutex
	changes  *changes
}

// applied is the row that holds the last applied log index.
type applied struct {
	ID    string `json:"id"`
	Index uint64 `json:"index"`
}

// AuditHead is the end of the audit chain.
type AuditHead struct {
	Seq  uint64 `json:"seq"`
	Hash string `json:"hash"`
}

// New returns an empty store.
func New() *Store {
	db, err := memdb.NewMemDB(schema())
	if err != nil {
		panic(fmt.Sprintf("state: schema: %v", err)) // the schema is static
	}
	s := &Store{}
	s.current.Store(&generation{db: db, replaced: make(chan struct{}), changes: newChanges()})
	return s
}

// Read returns an immutable view of the current state.
func (s *Store) Read() *View { return s.current.Load().view(false) }

// Write starts a write transaction. Only one can be open at a time, and the caller must end it with Commit or Abort.
func (s *Store) Write() *Tx {
	return &Tx{View: *s.current.Load().view(true), subscribers: &s.subscribers}
}

func (g *generation) view(write bool) *View { return &View{txn: g.db.Txn(write), gen: g} }

// Watch returns a watch set that fires when any of the tables changes or the state is restored.
func (s *Store) Watch(tables ...Table) memdb.WatchSet {
	g := s.current.Load()
	txn := g.db.Txn(false)
	defer txn.Abort()
	ws := memdb.NewWatchSet()
	ws.Add(g.replaced)
	for _, t := range tables {
		it, err := txn.Get(string(t), indexID)
		if err != nil {
			panic(fmt.Sprintf("state: watch %s: %v", t, err))
		}
		ws.Add(it.WatchCh())
	}
	return ws
}

// Table is the name of a table.
type Table string

// Core tables.
const (
	Applied         Table = "applied"
	Clusters        Table = "cluster"
	Members         Table = "members"
	Groups          Table = "groups"
	Tenants         Table = "tenants"
	Tokens          Table = "tokens"
	Hosts           Table = "hosts"
	Labels          Table = "labels"
	Rules           Table = "rules"
	JoinTokens      Table = "join_tokens"
	Nodes           Table = "nodes"
	Manifests       Table = "manifests"
	Challenges      Table = "challenges"
	Orders          Table = "orders"
	Certificates    Table = "certificates"
	Entries         Table = "entries"
	Users           Table = "users"
	Roles           Table = "roles"
	Access          Table = "access"
	Approvals       Table = "approvals"
	Audit           Table = "audit"
	IdempotencyKeys Table = "idempotency_keys"
	Origins         Table = "origins"
	// AuditSegments holds the metadata of archived segments, and AuditCheckpoints the checkpoints signed after the last
	// segment.
	AuditSegments    Table = "audit_segments"
	AuditCheckpoints Table = "audit_checkpoints"
	Incarnations     Table = "incarnations"
	Staged           Table = "staged"
	Drills           Table = "drills"
	Regions          Table = "regions"
	DNSSets          Table = "dns_sets"
)

const (
	indexID     = "id"
	indexTenant = "tenant"
	indexHost   = "host"
)

func table(t Table, id memdb.Indexer, more ...*memdb.IndexSchema) *memdb.TableSchema {
	s := &memdb.TableSchema{Name: string(t), Indexes: map[string]*memdb.IndexSchema{
		indexID: {Name: indexID, Unique: true, Indexer: id},
	}}
	for _, m := range more {
		s.Indexes[m.Name] = m
	}
	return s
}

func field(name string) memdb.Indexer { return &memdb.StringFieldIndex{Field: name} }

func fieldIndex(index, name string) *memdb.IndexSchema {
	return &memdb.IndexSchema{Name: index, Indexer: field(name), AllowMissing: true}
}

func compound(names ...string) memdb.Indexer {
	c := &memdb.CompoundIndex{}
	for _, n := range names {
		c.Indexes = append(c.Indexes, field(n))
	}
	return c
}

func schema() *memdb.DBSchema {
	s := &memdb.DBSchema{Tables: map[string]*memdb.TableSchema{}}
	for _, t := range []*memdb.TableSchema{
		table(Applied, field("ID")),
		table(Clusters, field("ID")),
		table(Members, field("ID")),
		table(Groups, field("Name")),
		table(Tenants, field("ID")),
		table(Tokens, field("ID"), fieldIndex(indexTenant, "Tenant")),
		hostsTable(),
		claimsTable(),
		table(Labels, field("Label")),
		table(Rules, field("ID"), fieldIndex(indexTenant, "Tenant")),
		table(JoinTokens, field("ID")),
		nodesTable(),
		table(Manifests, compound("Group", "Kind")),
		table(Challenges, compound("Host", "Type", "Token")),
		table(Orders, field("ID"), fieldIndex(indexHost, "Host")),
		certificatesTable(),
		table(Entries, field("Key")),
		table(Users, field("ID"), fieldIndex(indexTenant, "Tenant")),
		table(Roles, field("Key"), fieldIndex(indexTenant, "Tenant")),
		table(Access, field("ID")),
		table(Approvals, field("ID")),
		idempotencyTable(),
		table(Origins, field("Host")),
		table(Audit, &memdb.UintFieldIndex{Field: "Seq"}, auditTenantIndex),
		table(AuditSegments, &memdb.UintFieldIndex{Field: "From"}),
		table(AuditCheckpoints, &memdb.UintFieldIndex{Field: "Seq"}),
		table(Incarnations, &memdb.UintFieldIndex{Field: "Number"}),
		table(Staged, &memdb.UintFieldIndex{Field: "Seq"}),
		table(Drills, field("ID")),
		table(RemovedMembers, field("Key")),
		table(Epochs, field("Group")),
		table(StorageLocks, field("Name")),
		table(Regions, field("Name")),
		table(DNSSets, field("Key")),
		table(CAs, field("Directory")),
		originCertsTable(),
		table(Releases, compound("Kind", "Version")),
		table(Revocations, field("ID"), fieldIndex(indexHost, "Host")),
		table(CanaryPolicies, field("Group")),
		table(TenantRollouts, field("Tenant")),
		table(ListEntries, compound("Tenant", "Target"), fieldIndex(indexTenant, "Tenant")),
		table(Feeds, compound("Tenant", "Name"), fieldIndex(indexTenant, "Tenant")),
		table(FeedChunks, compound("Tenant", "Feed", "Digest"), fieldIndex(indexTenant, "Tenant")),
		table(Triggers, field("ID"), fieldIndex(indexTenant, "Tenant")),
		table(Integrations, compound("Tenant", "ID"), fieldIndex(indexTenant, "Tenant")),
		table(IntegrationProgress, compound("Tenant", "ID"), fieldIndex(indexTenant, "Tenant")),
		table(KillSwitches, field("ID")),
		table(NodeReleases, field("ID")),
		table(NodeRollouts, field("ID")),
		table(Assignments, field("Node")),
		table(Updates, field("Group")),
		table(Freezes, field("ID")),
		table(ReleaseFindings, field("ID")),
		table(Incidents, field("ID")),
	} {
		s.Tables[t.Name] = t
	}
	return s
}

// Tx is a write transaction that covers one or more log entries. Reads through it see its uncommitted writes.
type Tx struct {
	View
	writes  int
	written map[Table]bool
	// hosts is the set of changed hosts, which is sent to subscribers on commit.
	hosts       map[fleet.HostName]struct{}
	subscribers *subscribers
}

// Writes returns the number of inserts and deletes so far.
func (t *Tx) Writes() int { return t.writes }

// Commit atomically makes the writes visible.
func (t *Tx) Commit() {
	t.gen.commitMu.Lock()
	defer t.gen.commitMu.Unlock()
	t.recordChanges()
	t.txn.Commit()
	if t.subscribers != nil {
		t.subscribers.notify(t.hosts, false)
	}
}

// Abort discards the writes.
func (t *Tx) Abort() { t.txn.Abort() }

// SetIndex records the last log index that the transaction applies.
func (t *Tx) SetIndex(i uint64) { put(t, Applied, applied{ID: "applied", Index: i}) }

func put[T any](t *Tx, table Table, v T) {
	t.markWritten(table)
	if err := t.txn.Insert(string(table), &v); err != nil {
		panic(fmt.Sprintf("state: insert into %s: %v", table, err)) // rows are validated first, so this is a bug
	}
}

func del(t *Tx, table Table, index string, args ...any) {
	t.markWritten(table)
	if _, err := t.txn.DeleteAll(string(table), index, args...); err != nil {
		panic(fmt.Sprintf("state: delete from %s: %v", table, err))
	}
}

// The Put methods insert or replace an object without validating it.

// PutCluster stores the cluster.
func (t *Tx) PutCluster(c fleet.ClusterRecord) { put(t, Clusters, c) }

// PutMember stores a member.
func (t *Tx) PutMember(m fleet.Member) { put(t, Members, m) }

// PutGroup stores a node group.
func (t *Tx) PutGroup(g fleet.Group) { put(t, Groups, g) }

// PutTenant stores a tenant.
func (t *Tx) PutTenant(v fleet.Tenant) { put(t, Tenants, v) }

// PutToken stores an API token.
func (t *Tx) PutToken(v fleet.TokenRecord) { put(t, Tokens, v) }

// PutHost stores a host.
func (t *Tx) PutHost(h fleet.Host) {
	t.touch(h.Name)
	put(t, Hosts, h)
}

// PutLabel stores an issued label.
func (t *Tx) PutLabel(l fleet.Label) { put(t, Labels, l) }

// PutRule stores a rule.
func (t *Tx) PutRule(r fleet.Rule) { put(t, Rules, r) }

// PutJoinToken stores a join token.
func (t *Tx) PutJoinToken(j fleet.JoinTokenRecord) { put(t, JoinTokens, j) }

// PutNode stores a node.
func (t *Tx) PutNode(n fleet.Node) { put(t, Nodes, n) }

// PutManifest stores a group's manifest.
func (t *Tx) PutManifest(h fleet.GroupManifest) { put(t, Manifests, h) }

// PutChallenge stores a pending challenge.
func (t *Tx) PutChallenge(c fleet.Challenge) {
	t.touch(c.Host)
	put(t, Challenges, c)
}

// PutOrder stores an order.
func (t *Tx) PutOrder(o fleet.OrderRecord) {
	t.touch(o.Host)
	put(t, Orders, o)
}

// PutCertificate stores a host's certificate.
func (t *Tx) PutCertificate(c fleet.CertificateRecord) {
	t.touch(c.Host)
	put(t, Certificates, c)
}

// PutEntry stores a key-value entry.
func (t *Tx) PutEntry(e fleet.Entry) { put(t, Entries, e) }

// DeleteMember removes a member.
func (t *Tx) DeleteMember(id fleet.MemberID) { del(t, Members, indexID, string(id)) }

// DeleteTenant deletes a tenant and its tokens, rules, users, roles, IP lists, triggers and integrations.
func (t *Tx) DeleteTenant(id fleet.TenantID) {
	del(t, Tenants, indexID, string(id))
	del(t, Tokens, indexTenant, string(id))
	del(t, Rules, indexTenant, string(id))
	del(t, Users, indexTenant, string(id))
	del(t, Roles, indexTenant, string(id))
	t.DeleteTenantRollout(id)
	for _, lists := range []Table{ListEntries, Feeds, FeedChunks, Triggers} {
		del(t, lists, indexTenant, string(id))
	}
	del(t, Integrations, indexTenant, string(id))
	del(t, IntegrationProgress, indexTenant, string(id))
	t.removeFromIncidents(id)
}

// DeleteToken removes an API token.
func (t *Tx) DeleteToken(id fleet.TokenID) { del(t, Tokens, indexID, string(id)) }

// DeleteHost deletes a host and its certificates, orders, challenges and resolved origins.
func (t *Tx) DeleteHost(name fleet.HostName) {
	t.touch(name)
	del(t, Hosts, indexID, string(name))
	del(t, Certificates, indexID, string(name))
	del(t, Orders, indexHost, string(name))
	t.DeleteOrigins(name)
	for _, c := range t.OriginCertsOf(name) {
		t.DeleteOriginCert(name, c.Origin)
	}
	for _, c := range t.Challenges() {
		if c.Host == name {
			t.DeleteChallenge(c.Host, c.Type, c.Token)
		}
	}
}

// DeleteRule removes a rule.
func (t *Tx) DeleteRule(id fleet.RuleID) { del(t, Rules, indexID, string(id)) }

// DeleteChallenge removes a pending challenge.
func (t *Tx) DeleteChallenge(h fleet.HostName, ty fleet.ChallengeType, token string) {
	t.touch(h)
	del(t, Challenges, indexID, string(h), string(ty), token)
}

// DeleteOrder removes an order.
func (t *Tx) DeleteOrder(id fleet.OrderID) {
	if o, ok := t.Order(id); ok {
		t.touch(o.Host)
	}
	del(t, Orders, indexID, string(id))
}

// DeleteEntry deletes the entry at key and all entries whose keys start with key+"/".
func (t *Tx) DeleteEntry(key string) {
	del(t, Entries, indexID, key)
	del(t, Entries, indexID+"_prefix", key+"/")
}
