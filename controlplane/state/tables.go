package state

import (
	"github.com/hashicorp/go-memdb"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// Table is the name of a table.
type Table string

// Table names. Each has a descriptor in descriptors.
const (
	// Applied holds the last applied log index.
	Applied Table = "applied"
	// Clusters holds the cluster, in a single row.
	Clusters Table = "cluster"
	Members  Table = "members"
	Groups   Table = "groups"
	Tenants  Table = "tenants"
	Tokens   Table = "tokens"
	Hosts    Table = "hosts"
	// Labels holds every DNS label that was ever issued.
	Labels       Table = "labels"
	Rules        Table = "rules"
	JoinTokens   Table = "join_tokens"
	Nodes        Table = "nodes"
	Manifests    Table = "manifests"
	Challenges   Table = "challenges"
	Orders       Table = "orders"
	Certificates Table = "certificates"
	// Entries holds the ACME client's storage.
	Entries Table = "entries"
	// Audit holds the recent audit entries. Older entries are only in segment files.
	Audit           Table = "audit"
	IdempotencyKeys Table = "idempotency_keys"
	// Origins holds the resolved instances of Consul origins.
	Origins Table = "origins"
	// AuditSegments holds the metadata of archived audit segments.
	AuditSegments Table = "audit_segments"
	// AuditCheckpoints holds the checkpoints signed after the last segment.
	AuditCheckpoints Table = "audit_checkpoints"
	Users            Table = "users"
	Roles            Table = "roles"
	// Access holds the access policy, in a single row.
	Access       Table = "access"
	Approvals    Table = "approvals"
	Incarnations Table = "incarnations"
	// Staged holds the parts of a snapshot that is being uploaded for a restore.
	Staged Table = "staged"
	Drills Table = "drills"
	// RemovedMembers holds the tombstones of removed members.
	RemovedMembers Table = "removed_members"
	// Epochs holds the current key epoch of each node group that has been rekeyed.
	Epochs Table = "epochs"
	// StorageLocks holds the ACME client's locks, including expired ones.
	StorageLocks Table = "storage_locks"
	Regions      Table = "regions"
	DNSSets      Table = "dns_sets"
	// CAs holds the status of every CA that has been contacted.
	CAs Table = "authorities"
	// Revocations holds pending and completed revocations, until the certificates expire.
	Revocations Table = "revocations"
	// OriginCerts holds the client certificates that nodes present to origins.
	OriginCerts Table = "origin_certificates"
	// CanaryPolicies holds each node group's canary policy for tenant changes.
	CanaryPolicies Table = "canary_policies"
	// TenantRollouts holds a row per tenant whose changes have not reached all nodes.
	TenantRollouts Table = "tenant_rollouts"
	ListEntries    Table = "ip_list_entries"
	Feeds          Table = "ip_feeds"
	// FeedChunks holds the content of feeds.
	FeedChunks          Table = "ip_feed_chunks"
	Triggers            Table = "triggers"
	Integrations        Table = "integrations"
	IntegrationProgress Table = "integration_progress"
	KillSwitches        Table = "kill_switches"
	// NodeReleases holds the published TUF metadata, in a single row.
	NodeReleases Table = "node_releases"
	// NodeRollouts holds active, queued and recently finished rollouts.
	NodeRollouts Table = "node_rollouts"
	// Assignments holds the current release assignment of each node.
	Assignments Table = "assignments"
	// Updates holds the rollout policy and stable releases of each node group.
	Updates Table = "updates"
	Freezes Table = "freezes"
	// ReleaseFindings holds the known vulnerabilities of releases.
	ReleaseFindings Table = "release_findings"
	Incidents       Table = "incidents"
	// Claims holds the waiting claims: hosts that overlap another tenant's row in Hosts. They are not sent to nodes,
	// served in DNS or submitted to a CA.
	Claims Table = "claims"
)

// descriptors describes every table, in snapshot order. The schema, the snapshot encoding, a cluster restore and the
// deletion of a tenant are all derived from it.
var descriptors = []descriptor{
	describe[applied](Applied, preserved, field("ID")),
	describe[fleet.ClusterRecord](Clusters, preserved, field("ID")),
	describe[fleet.Member](Members, preserved, field("ID")),
	describe[fleet.Group](Groups, restored, field("Name")),
	describe[fleet.Tenant](Tenants, restored, field("ID")),
	describe[fleet.TokenRecord](Tokens, preserved|tenantOwned, field("ID"), byTenant()),
	describe[fleet.Host](Hosts, restored, field("Name"), byTenant(),
		uniqueIndex(indexReversed, reversedName{}),
		partialIndex(indexConsul, hostFilter(hasService)),
		partialIndex(indexDeleting, hostFilter(isDeleting)),
		partialIndex(indexRegions, hostFilter(hasRegions))),
	describe[fleet.Label](Labels, preserved, field("Label")),
	describe[fleet.Rule](Rules, restored|tenantOwned, field("ID"), byTenant()),
	describe[fleet.JoinTokenRecord](JoinTokens, preserved, field("ID")),
	describe[fleet.Node](Nodes, preserved, field("ID"),
		&memdb.IndexSchema{Name: indexAddress, AllowMissing: true, Indexer: addressIndex{}}),
	describe[fleet.GroupManifest](Manifests, preserved, compound("Group", "Kind")),
	describe[fleet.Challenge](Challenges, restored, compound("Host", "Type", "Token")),
	describe[fleet.OrderRecord](Orders, restored, field("ID"), byHost()),
	describe[fleet.CertificateRecord](Certificates, restored, field("Host"), byTenant(),
		uniqueIndex(indexExpiry, expiryIndex{})),
	describe[fleet.Entry](Entries, preserved, field("Key")),
	describe[fleet.AuditEntry](Audit, preserved, uintField("Seq"), auditTenantIndex),
	describe[fleet.IdempotencyRecord](IdempotencyKeys, preserved, compound("Caller", "Key"),
		uniqueIndex(indexCaller, &memdb.CompoundIndex{Indexes: []memdb.Indexer{field("Caller"), uintField("Seq")}}),
		uniqueIndex(indexLog, uintField("Index")),
	),
	describe[fleet.HostOrigins](Origins, restored, field("Host")),
	describe[fleet.AuditSegment](AuditSegments, preserved, uintField("From")),
	describe[fleet.AuditCheckpoint](AuditCheckpoints, preserved, uintField("Seq")),
	describe[fleet.User](Users, preserved|tenantOwned, field("ID"), byTenant()),
	describe[fleet.CustomRole](Roles, preserved|tenantOwned, field("Key"), byTenant()),
	describe[fleet.AccessPolicy](Access, preserved, field("ID")),
	describe[fleet.Approval](Approvals, preserved, field("ID")),
	describe[fleet.IncarnationRecord](Incarnations, preserved, uintField("Number")),
	describe[StagedPart](Staged, preserved, uintField("Seq")),
	describe[fleet.Drill](Drills, preserved, field("ID")),
	describe[fleet.RemovedMember](RemovedMembers, preserved, field("Key")),
	describe[fleet.GroupEpoch](Epochs, preserved, field("Group")),
	describe[fleet.StorageLock](StorageLocks, preserved, field("Name")),
	describe[fleet.Region](Regions, preserved, field("Name")),
	describe[fleet.DNSSet](DNSSets, preserved, field("Key")),
	describe[fleet.CAState](CAs, preserved, field("Directory")),
	describe[fleet.RevocationRecord](Revocations, preserved, field("ID"), byHost()),
	describe[fleet.OriginCertRecord](OriginCerts, restored, compound("Host", "Origin"), byHost(), byTenant()),
	describe[fleet.CanaryPolicy](CanaryPolicies, restored, field("Group")),
	describe[fleet.TenantRollout](TenantRollouts, restored, field("Tenant")),
	describe[fleet.ListEntry](ListEntries, restored|tenantOwned, compound("Tenant", "Target"), byTenant()),
	describe[fleet.Feed](Feeds, restored|tenantOwned, compound("Tenant", "Name"), byTenant()),
	describe[fleet.FeedChunk](FeedChunks, restored|tenantOwned, compound("Tenant", "Feed", "Digest"), byTenant()),
	describe[fleet.Trigger](Triggers, restored|tenantOwned, field("ID"), byTenant()),
	describe[fleet.IntegrationRecord](Integrations, restored|tenantOwned, compound("Tenant", "ID"), byTenant()),
	describe[fleet.IntegrationProgress](IntegrationProgress, preserved|tenantOwned, compound("Tenant", "ID"), byTenant()),
	describe[fleet.KillSwitch](KillSwitches, restored, field("ID")),
	describe[release.Published](NodeReleases, preserved, field("ID")),
	describe[fleet.NodeRollout](NodeRollouts, preserved, field("ID")),
	describe[fleet.Assignment](Assignments, preserved, field("Node")),
	describe[fleet.GroupUpdates](Updates, preserved, field("Group")),
	describe[fleet.Freeze](Freezes, preserved, field("ID")),
	describe[fleet.ReleaseFinding](ReleaseFindings, preserved, field("ID")),
	describe[fleet.Incident](Incidents, preserved, field("ID")),
	describe[fleet.Host](Claims, restored, compound("Tenant", "Name"), byTenant(), fieldIndex(indexHost, "Name"),
		uniqueIndex(indexBase, baseIndex{})),
}

// lifecycle is a set of flags that determine when the rows of a table are replaced or deleted.
type lifecycle uint8

const (
	// preserved tables keep their rows in a cluster restore. The state machine merges some of them with the snapshot.
	preserved lifecycle = 1 << iota
	// restored tables hold desired state, which a cluster restore replaces with that of the snapshot.
	restored
	// tenantOwned tables lose a tenant's rows when the tenant is deleted. They must have a tenant index.
	tenantOwned
)

// descriptor describes a table.
type descriptor struct {
	name      Table
	lifecycle lifecycle
	schema    *memdb.TableSchema
	// newRow returns a pointer to a zero row.
	newRow func() any
}

// describe returns the descriptor of a table with rows of type T, a primary key and secondary indexes.
func describe[T any](name Table, l lifecycle, id memdb.Indexer, indexes ...*memdb.IndexSchema) descriptor {
	s := &memdb.TableSchema{Name: string(name), Indexes: map[string]*memdb.IndexSchema{indexID: uniqueIndex(indexID, id)}}
	for _, index := range indexes {
		s.Indexes[index.Name] = index
	}
	return descriptor{name: name, lifecycle: l, schema: s, newRow: func() any { return new(T) }}
}

func schema() *memdb.DBSchema {
	s := &memdb.DBSchema{Tables: map[string]*memdb.TableSchema{}}
	for _, d := range descriptors {
		s.Tables[string(d.name)] = d.schema
	}
	return s
}

const (
	indexID     = "id"
	indexTenant = "tenant"
	indexHost   = "host"
)

func byTenant() *memdb.IndexSchema { return fieldIndex(indexTenant, "Tenant") }

func byHost() *memdb.IndexSchema { return fieldIndex(indexHost, "Host") }

func uniqueIndex(name string, indexer memdb.Indexer) *memdb.IndexSchema {
	return &memdb.IndexSchema{Name: name, Unique: true, Indexer: indexer}
}

// partialIndex returns a unique index that omits the rows for which indexer has no value.
func partialIndex(name string, indexer memdb.Indexer) *memdb.IndexSchema {
	return &memdb.IndexSchema{Name: name, Unique: true, AllowMissing: true, Indexer: indexer}
}

func uintField(name string) memdb.Indexer { return &memdb.UintFieldIndex{Field: name} }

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
