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

// DeleteTenant deletes a tenant, its rollout and its rows in all tenant-owned tables, and removes it from incidents.
func (t *Tx) DeleteTenant(id fleet.TenantID) {
	del(t, Tenants, indexID, string(id))
	t.DeleteTenantRollout(id)
	for _, d := range descriptors {
		if d.lifecycle&tenantOwned != 0 {
			del(t, d.name, indexTenant, string(id))
		}
	}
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
