// Package api implements the public HTTP API under /v1, used by fleetctl, the console, customers, nodes and members.
//
// Each file declares the operations on a resource and implements their handlers. Package server does the rest:
// authentication, authorization, limits and forwarding to the leader. Mutations are proposed to Raft. Stale reads,
// event queries and node polls keep working without a leader.
package api

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/controlplane/usage"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sample"
	"github.com/edgefleet/edgefleet/observability"
)

// Options configures the API.
type Options struct {
	Member    fleet.MemberID
	State     *state.Store
	Consensus server.Consensus
	// Keys and Library are nil on a member without the KEK.
	Keys    *keys.Keys
	Library *blobs.Library
	// CheckRuleset verifies that the node binary can load a release. It is nil if no node binary is available.
	CheckRuleset func(ctx context.Context, content []byte) error
	// Inspect runs a sample request through the node binary. It is nil if no node binary is available.
	Inspect func(context.Context, sample.Case) (sample.Result, error)
	// Files stores the release files on this member's disk.
	Files  *blobs.Files
	Events *events.Store
	// Usage holds the endpoint usage reported by nodes.
	Usage *usage.Store
	Audit *audit.Log
	// Report handles a node report received over HTTPS.
	Report func(fleet.Report)
	// SupervisorReport handles a supervisor's report about the binaries on its node.
	SupervisorReport func(fleet.NodeID, fleet.SupervisorReport)
	// OriginOutages returns the origin outages of a host by node, and the nodes that reported recently. It may be nil.
	OriginOutages func(fleet.HostName) (map[fleet.NodeID][]fleet.EjectedOrigin, []fleet.NodeID)
	// Uninspected counts a host's recent requests that overloaded nodes did not inspect. It may be nil.
	Uninspected func(fleet.Host) fleet.Uninspected
	// Checks runs the cluster's readiness checks.
	Checks func(ctx context.Context) []fleet.Check
	// PointsToEdge reports whether a host's DNS still resolves to the edge, which blocks its deletion.
	PointsToEdge func(ctx context.Context, h fleet.Host) (bool, error)
	// Consul reports whether the cluster watches Consul, so that hosts may use services as origins.
	Consul bool
	// OwnStats returns this member's Raft status, and Stats fetches that of any member.
	OwnStats         func() apiv1.RaftStats
	Stats            func(ctx context.Context, m fleet.Member) (apiv1.RaftStats, error)
	HealthThresholds HealthThresholds
	// Zone returns the edge zone as served by this member. CheckZone queries every name server for it.
	Zone      func() apiv1.Zone
	CheckZone func(ctx context.Context) []fleet.Check
	// CertBudget returns the usage of the CAs' rate limits.
	CertBudget func() apiv1.CertBudget
	// Recheck makes the leader reconcile a host immediately.
	Recheck func(fleet.HostName)
	// Forward is the transport to other members, authenticated with this member's certificate.
	Forward http.RoundTripper
	// ForwardBlocking is the transport for blocking queries, which may take minutes. It defaults to Forward.
	ForwardBlocking http.RoundTripper
	// ClientCAs verifies the client certificates of nodes and members.
	ClientCAs *x509.CertPool
	// Crash kills this process. It is nil if drills are disabled on this member.
	Crash func()
	// Backups returns the status of scheduled backups on this member.
	Backups func() fleet.BackupStatus
	// ReservedNames are the operator's domains. Tenants cannot add them or their subdomains.
	ReservedNames []fleet.HostName
	// Callers limits the requests of each caller.
	Callers server.Limits
	// Scratch is the directory for snapshot uploads. It defaults to the system's temporary directory.
	Scratch   string
	Telemetry *observability.Telemetry
	Now       func() time.Time
}

// API serves the public API on a member.
type API struct {
	*server.Server
	o          Options
	streams    *streamRegistry
	tokenUsage *tokenUsage
	// settleTimeout limits the wait for other members to confirm a revocation.
	settleTimeout time.Duration
}

// New returns an API with all operations registered.
func New(o Options) *API { return newAPI(o, false) }

func newAPI(o Options, omitInternal bool) *API {
	a := &API{
		o: o, streams: newStreamRegistry(), tokenUsage: &tokenUsage{seen: map[fleet.TokenID]time.Time{}},
		settleTimeout: settleTimeout,
	}
	a.Server = server.New(server.Options{
		Member: o.Member, State: o.State, Consensus: o.Consensus, OwnStats: o.OwnStats,
		Forward: o.Forward, ForwardBlocking: o.ForwardBlocking, ClientCAs: o.ClientCAs, Limits: o.Callers,
		TokenUsed: a.tokenUsage.record, Replay: a.restore, Telemetry: o.Telemetry, Now: o.Now,
		OmitInternal: omitInternal,
	})
	a.o.Consensus = a.Consensus()
	a.registerCluster()
	a.registerSnapshots()
	a.registerBackups()
	a.registerDrills()
	a.registerMembers()
	a.registerTenants()
	a.registerHosts()
	a.registerCerts()
	a.registerOrigins()
	a.registerRules()
	a.registerNodes()
	a.registerNodeUnlock()
	a.registerEvents()
	a.registerEdge()
	a.registerAudit()
	a.registerSettle()
	a.registerZone()
	a.registerCertBudget()
	a.registerUsers()
	a.registerApprovals()
	a.registerManagedRules()
	a.registerNodeReleases()
	a.registerNodeRollouts()
	a.registerIncidents()
	a.registerIntegrations()
	a.registerDocs()
	return a
}

func (a *API) view() *state.View { return a.o.State.Read() }

// propose commits a command as the caller and returns the resulting object, if it is a T.
func propose[T any](ctx context.Context, a *API, b command.Body) (T, error) {
	obj, err := a.Propose(ctx, b)
	t, _ := obj.(T)
	return t, err
}

// newID returns a random ID with the given prefix.
func newID(prefix string) string {
	b := make([]byte, 8)
	_, _ = rand.Read(b) // crypto/rand.Read never fails
	return prefix + "-" + hex.EncodeToString(b)
}
