// Package api implements the public HTTP API under /v1, used by fleetctl, the console, customers, nodes and members.
//
// It authenticates callers, authorizes them by permission and duty, enforces input limits and reports errors as RFC
// 9457 problems. Mutations are proposed to Raft, and followers forward them to the leader. Stale reads, event queries
// and node polls keep working without a leader.
package api

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/controlplane/usage"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
	"github.com/edgefleet/edgefleet/fleet/sample"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// Consensus is the API's interface to Raft.
type Consensus interface {
	// Propose commits a command. It returns ErrUnavailable on a follower.
	Propose(ctx context.Context, h command.Header, b command.Body) (any, error)
	// ReadIndex blocks until the local state includes everything committed before the call.
	ReadIndex(ctx context.Context) (uint64, error)
	// WaitCaughtUp blocks until the leader has applied everything committed before its term. It is cheap afterwards.
	WaitCaughtUp(ctx context.Context) error
	// Leader returns the leader's ID and whether it is this member.
	Leader() (id fleet.MemberID, self bool)
	// Status returns the current Raft term and index.
	Status() (term, index uint64)
	// Suffrage returns the role of each member in the Raft configuration.
	Suffrage() (map[fleet.MemberID]string, error)
	// Admit adds a nonvoter unless known returns an error. Remove removes a member from Raft after retire has removed
	// it from the state. The two are mutually exclusive.
	Admit(ctx context.Context, id fleet.MemberID, addr string, known func() error) error
	Remove(ctx context.Context, id fleet.MemberID, retire func() error) error
	// TransferLeadership transfers leadership to the given voter, or to any voter if to is empty.
	TransferLeadership(ctx context.Context, to fleet.MemberID) error
}

// Options configures the API.
type Options struct {
	Member    fleet.MemberID
	State     *state.Store
	Consensus Consensus
	// Keys and Library are nil on a member without the KEK.
	Keys    *keys.Keys
	Library *blobs.Library
	// Releases stores managed rules releases on this member's disk.
	Releases *blobs.Files
	// Replicate copies a release to the other members and fails unless a majority stores it. It is nil if there are no
	// other members.
	Replicate func(context.Context, release.File) error
	// CheckRuleset verifies that the node binary can load a release. It is nil if no node binary is available.
	CheckRuleset func(ctx context.Context, content []byte) error
	// Inspect runs a sample request through the node binary. It is nil if no node binary is available.
	Inspect func(context.Context, sample.Case) (sample.Result, error)
	// Binaries stores the files of binary releases on this member's disk.
	Binaries *blobs.Binaries
	Events   *events.Store
	// Usage holds the endpoint usage reported by nodes.
	Usage *usage.Store
	Audit *audit.Log
	// Report handles a node report received over HTTPS.
	Report func(fleet.Report)
	// SupervisorReport handles a supervisor's report about the binaries on its node.
	SupervisorReport func(fleet.NodeID, fleet.SupervisorReport)
	// OriginOutages returns the origin outages of a host by node, and the nodes that reported recently. It may be nil.
	OriginOutages func(fleet.HostName) (map[fleet.NodeID][]fleet.EjectedOrigin, []fleet.NodeID)
	// Uninspected returns the recent requests for a host that got no inspection slot; optional.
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
	Callers CallerLimits
	// Scratch is the directory for snapshot uploads. It defaults to the system's temporary directory.
	Scratch   string
	Telemetry *observability.Telemetry
	Now       func() time.Time
}

// Connection and request limits. Event streams extend the write timeout as they progress.
const (
	headerTimeout = 10 * time.Second
	bodyTimeout   = 10 * time.Second
	idleTimeout   = 2 * time.Minute
	writeTimeout  = 2 * time.Minute
	maxHeader     = 32 << 10
	// maxBody is the maximum size of a request body in bytes.
	maxBody = 1 << 20
)

// API serves the public API on a member.
type API struct {
	o               Options
	huma            huma.API
	mux             *http.ServeMux
	ops             map[string]operation // keyed by mux pattern
	metrics         metrics
	authLimiter     *authLimiter
	callerLimiter   *callerLimiter
	nodeLimiter     *nodeLimiter
	blockingLimiter *blockingLimiter
	streams         *streamRegistry
	// sessions tracks the reads to cancel when their token is revoked.
	sessions   *sessions
	tokenUsage *tokenUsage
	// settleTimeout limits the wait for other members to confirm a revocation.
	settleTimeout time.Duration
	// bodyTimeout limits the time to receive a request body.
	bodyTimeout time.Duration
}

// New returns an API with all operations registered.
func New(o Options) *API {
	a := newAPI(o)
	spec := sync.OnceValues(a.document)
	a.route(operation{id: "openapi", method: http.MethodGet, path: "/v1/openapi.json", scope: public, permission: fleet.PermPublic, duty: fleet.DutyConsole}.locally(), func(w http.ResponseWriter, r *http.Request) {
		b, err := spec()
		if err != nil {
			writeProblem(w, problem(err, callerOf(r.Context())))
			return
		}
		w.Header().Set("Content-Type", "application/openapi+json")
		_, _ = w.Write(b) // fails only if the client disconnected
	})
	a.registerDocs(sync.OnceValues(a.docs))
	return a
}

func newAPI(o Options) *API {
	if o.ForwardBlocking == nil {
		o.ForwardBlocking = o.Forward
	}
	a := &API{o: o, mux: http.NewServeMux(), ops: map[string]operation{}, authLimiter: newAuthLimiter(), callerLimiter: newCallerLimiter(o.Callers), nodeLimiter: newNodeLimiter(o.Callers.Nodes), blockingLimiter: newBlockingLimiter(), metrics: newMetrics(o.Telemetry), streams: newStreamRegistry(), sessions: newSessions(), tokenUsage: &tokenUsage{seen: map[fleet.TokenID]time.Time{}}, settleTimeout: settleTimeout, bodyTimeout: bodyTimeout}
	if o.Consensus != nil {
		a.o.Consensus = trackedConsensus{o.Consensus, a.checkTokenActive}
	}
	a.huma = humago.New(a.mux, humaConfig())
	for _, register := range []func(){
		a.registerCluster, a.registerSnapshots, a.registerBackups, a.registerDrills, a.registerMembers, a.registerTenants, a.registerHosts, a.registerCerts, a.registerOrigins, a.registerRules, a.registerNodes, a.registerNodeUnlock, a.registerEvents, a.registerEdge, a.registerAudit,
		a.registerSettle, a.registerZone, a.registerCertBudget, a.registerUsers, a.registerApprovals, a.registerManagedRules, a.registerNodeReleases, a.registerNodeRollouts, a.registerIncidents, a.registerIntegrations,
	} {
		register()
	}
	// huma registers these schemas for its own errors, which transformError replaces.
	delete(a.huma.OpenAPI().Components.Schemas.Map(), "ErrorModel")
	delete(a.huma.OpenAPI().Components.Schemas.Map(), "ErrorDetail")
	return a
}

// route adds an endpoint that is omitted from the OpenAPI document.
func (a *API) route(op operation, h http.HandlerFunc) {
	a.ops[op.pattern()] = op
	a.mux.HandleFunc(op.pattern(), h)
}

// Server returns an HTTP server that presents the certificate from source and verifies optional client certificates
// against ClientCAs. Its Shutdown ends event streams and blocking queries immediately.
func (a *API) Server(source *mtls.Source) *http.Server {
	s := &http.Server{
		Handler: a, ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, WriteTimeout: writeTimeout, MaxHeaderBytes: maxHeader,
		TLSConfig: &tls.Config{
			MinVersion: tls.VersionTLS13, ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: a.o.ClientCAs,
			SessionTicketsDisabled: true, // verify the client certificate on every connection
			GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return source.Certificate(), nil },
		},
	}
	s.RegisterOnShutdown(a.streams.stop)
	return s
}
