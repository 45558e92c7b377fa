// Package controlplane runs one member of the control plane. It loads the configuration and the member's identity, and
// starts and stops consensus, the state store, the bus, the API, DNS, certificate issuance and the event store.
//
// Without a quorum, a member still serves DNS, node polls, event queries and stale reads.
package controlplane

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/bus"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/dns/check"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/leader/integrations"
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/controlplane/releases"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/controlplane/usage"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/keyring"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// stopTimeout limits a graceful shutdown: transferring leadership, draining requests and closing stores.
const stopTimeout = 15 * time.Second

// member is a running control plane member. Its components are set in startup order.
type member struct {
	config     Config
	tel        *observability.Telemetry
	trust      trust
	components *lifecycle.Group

	state *state.Store
	node  *consensus.Node
	raft  proposer
	keys  *keys.Keys
	kek   *keyring.KEK
	// preloadedKEK is set if this run is a restart after the KEK became available. kekWatch tracks the KEK provider.
	preloadedKEK *keyring.KEK
	kekWatch     *kekWatch
	library      *blobs.Library
	releases     *releases.Store
	edgenode     *releases.Edgenode
	// rollouts deploys releases to nodes.
	rollouts *rollouts.Loop
	// sandbox is the result of the sandbox probe at startup.
	sandbox fleet.Check
	bus     *bus.Bus
	events  *events.Store
	usage   *usage.Store
	audit   *audit.Log
	dns     *dns.Server
	zone    *zone
	// push is nil unless an external primary is configured.
	push     *dns.Push
	resolver *check.Resolver
	nodes    *nodes.Loop
	// canary is nil without the KEK.
	canary *rollouts.CanaryLoop
	consul *consulIntegration
	// hosts is nil without the KEK.
	hosts *hosts.Loop
	// revocations is nil unless a CA is configured.
	revocations *hosts.RevocationLoop
	// integrations is nil without the KEK.
	integrations *integrations.Loop
	incidents    *integrations.IncidentLoop
	forward      *http.Transport
	// forwardBlocking is the forwarding transport for blocking reads.
	forwardBlocking *http.Transport
	// backups is nil unless scheduled backups are enabled.
	backups *backup.Loop
}

// Run runs a member until ctx is done, then transfers leadership and shuts down. It writes logs to log.
func Run(ctx context.Context, c Config, log io.Writer) error {
	return RunWith(ctx, c, c.provider(), log)
}

// RunWith is like Run but loads the key-encryption key from p, for example a key management service. A nil p means that
// there is no key. If p is unavailable at startup, the member runs without the key and restarts its components once the
// key becomes available.
func RunWith(ctx context.Context, c Config, p KEKProvider, log io.Writer) error {
	return runWith(ctx, c, p, kekPollInterval, log)
}

// runWith is RunWith with a custom provider poll interval.
func runWith(ctx context.Context, c Config, p KEKProvider, pollInterval time.Duration, log io.Writer) error {
	w := &kekWatch{pollInterval: pollInterval}
	if p != nil {
		w.loader = newKEKLoader(p, min(kekTimeout, pollInterval))
	}
	var kek *keyring.KEK
	for {
		err := runOnce(ctx, c, w, kek, log)
		var found kekFoundError
		if !errors.As(err, &found) || ctx.Err() != nil {
			return err
		}
		kek = found.kek
	}
}

// runOnce starts all components and stops them when ctx is done or a component fails.
func runOnce(ctx context.Context, c Config, w *kekWatch, preloadedKEK *keyring.KEK, log io.Writer) error {
	if err := c.checkOwner(); err != nil {
		return err
	}
	ms, err := c.loadMembership()
	if err != nil {
		return err
	}
	t, err := c.loadTrust(ms)
	if err != nil {
		return err
	}
	tel, err := observability.Setup(ctx, observability.Options{
		Service: "controlplane", Instance: string(c.Member), OTLPEndpoint: c.OTLPEndpoint, LogLevel: c.LogLevel, LogFormat: c.LogFormat, Output: log,
	})
	if err != nil {
		return err
	}
	m := &member{config: c, tel: tel, trust: t, state: state.New(), kekWatch: w, preloadedKEK: preloadedKEK}
	parent := ctx
	m.components, ctx = lifecycle.New(ctx, tel.Logger)
	m.components.OnStop("telemetry", tel.Shutdown)
	if err = m.start(ctx); err == nil {
		tel.Logger.InfoContext(ctx, "member is ready", "member", c.Member, "cluster", t.Cluster, "api", c.APIListen)
		<-ctx.Done()
		err = context.Cause(ctx)
	}
	if errors.Is(err, context.Canceled) && parent.Err() != nil {
		err = nil // requested shutdown, possibly while waiting for the cluster state
	}
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	m.components.Stop(stopCtx)
	return err
}

func (m *member) start(ctx context.Context) error {
	m.tel.Health.Set("state", errors.New("waiting for the cluster state"))
	apiLn, err := listen("api_listen", m.config.APIListen)
	if err != nil {
		return err
	}
	m.components.OnStop("api listener", func(context.Context) error { return ignoreClosed(apiLn.Close()) })
	if err := m.config.removeTempFiles(); err != nil { // free disk space before opening the log
		return err
	}
	if err := m.startAdmin(ctx); err != nil {
		return err
	}
	if err := m.listenDNS(); err != nil {
		return err
	}
	if err := m.openConsul(ctx); err != nil {
		return err
	}
	if err := m.startConsensus(ctx); err != nil {
		return err
	}
	if err := m.awaitState(ctx); err != nil {
		return err
	}
	for _, part := range []func(context.Context) error{m.startReleases, m.openKeys, m.startAudit, m.startBus, m.startEvents, m.startNodeService, m.startResolver, m.openHosts, m.openBackups} {
		if err := part(ctx); err != nil {
			return err
		}
	}
	if m.keys != nil {
		m.integrations = integrations.New(integrations.Options{State: m.state, Proposer: m.raft, Events: m.events, Sealer: m.keys.Sealer, Send: delivery.Send, Telemetry: m.tel, Now: utcNow})
	}
	m.incidents = integrations.NewIncidentLoop(integrations.IncidentOptions{State: m.state, VendorTenant: m.config.IncidentTenant, Notify: m.notify, Telemetry: m.tel, Now: utcNow})
	m.components.Start(ctx, "dns", m.dns.Run)
	m.startAPI(ctx, apiLn)
	m.startRegistration(ctx)
	m.components.Start(ctx, "leader", m.runLeaderLoops)
	m.components.Start(ctx, "leader check", m.watchLeader)
	m.components.Start(ctx, "certificates", m.renew)
	m.components.Start(ctx, "key-encryption key", m.watchKEK)
	m.components.OnStop("leadership", m.stepDown)
	m.tel.Health.Set("state", nil)
	return nil
}

// listen binds addr and turns common failures into actionable errors.
func listen(field, addr string) (net.Listener, error) {
	ln, err := net.Listen("tcp", addr)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fleet.NewError(fleet.ErrConflict, field, "%s: address %s is in use by another process: stop it or change %s", field, addr, field)
	case errors.Is(err, syscall.EACCES):
		return nil, fleet.NewError(fleet.ErrDenied, field, "%s: no permission to listen on %s: use a port above 1023 or grant CAP_NET_BIND_SERVICE", field, addr)
	case err != nil:
		return nil, fmt.Errorf("%s: listen: %w", field, err)
	}
	return ln, nil
}

func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

func (m *member) startAdmin(ctx context.Context) error {
	ln, err := listen("admin_listen", m.config.AdminListen)
	if err != nil {
		return err
	}
	m.serve(ctx, "admin", ln, &http.Server{Handler: m.tel.Handler(), ReadHeaderTimeout: 5 * time.Second})
	return nil
}

// serve runs an HTTP server as a lifecycle component.
func (m *member) serve(ctx context.Context, name string, ln net.Listener, srv *http.Server) {
	srv.ErrorLog = slog.NewLogLogger(m.tel.Logger.Handler(), slog.LevelDebug) // mostly failed handshakes from unknown clients
	m.components.Start(ctx, name, func(ctx context.Context) error {
		drained := make(chan struct{})
		stop := context.AfterFunc(ctx, func() {
			defer close(drained)
			stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout/3)
			defer cancel()
			if srv.Shutdown(stopCtx) != nil {
				_ = srv.Close() // terminate long-lived streams
			}
		})
		defer stop()
		var err error
		if srv.TLSConfig != nil {
			err = srv.ServeTLS(ln, "", "")
		} else {
			err = srv.Serve(ln)
		}
		if errors.Is(err, http.ErrServerClosed) {
			<-drained // in-flight requests depend on the components that stop next
			return nil
		}
		return err
	})
}

func (m *member) startConsensus(ctx context.Context) error {
	node, err := m.config.openConsensus(m.trust, m.allowMember, fsm.New(m.state), m.tel)
	if err != nil {
		return err
	}
	m.node, m.raft = node, proposer{node: node, member: m.config.Member, state: m.state, raftTLS: m.trust.raftTLS(m.allowMember), membership: &sync.Mutex{}}
	m.components.OnStop("consensus", node.Close)
	m.forward = &http.Transport{
		TLSClientConfig: mtls.ClientTLS(m.trust.source, m.trust.apiCA, "", nil), ForceAttemptHTTP2: true,
		TLSHandshakeTimeout: 3 * time.Second, ResponseHeaderTimeout: 15 * time.Second, MaxIdleConnsPerHost: 16,
		DialContext: (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
	}
	m.forwardBlocking = m.forward.Clone()
	m.forwardBlocking.ResponseHeaderTimeout = 0
	// a connection that is never idle would outlive its certificate
	m.forwardBlocking.DisableKeepAlives = true
	m.forwardBlocking.HTTP2 = &http.HTTP2Config{SendPingTimeout: 5 * time.Second, PingTimeout: 5 * time.Second} // detect dead peers
	m.components.Start(ctx, "announce", m.announce)
	m.components.Start(ctx, "expulsion", m.disconnectRemoved)
	return nil
}

// awaitState blocks until the local state contains the cluster record. This is immediate after a restart, and follows
// replication after a join.
func (m *member) awaitState(ctx context.Context) error {
	for {
		ws := m.state.Watch(state.Clusters)
		if c, ok := m.state.Read().Cluster(); ok {
			if c.ID != m.trust.Cluster {
				return fleet.NewError(fleet.ErrConflict, "data_dir", "the log in %s belongs to cluster %s, but the identity belongs to cluster %s: the data directories of two clusters were mixed", m.config.DataDir, c.ID, m.trust.Cluster)
			}
			return nil
		}
		if err := ws.WatchCtx(ctx); err != nil {
			return context.Cause(ctx)
		}
	}
}

func (m *member) openKeys(ctx context.Context) error {
	kek, err := m.loadKEK(ctx)
	if err != nil || kek == nil {
		return err
	}
	kek.Use(func() string {
		c, _ := m.state.Read().Cluster()
		return c.KEK()
	})
	if m.keys, err = m.decryptSecrets(ctx, kek); err != nil {
		return err
	}
	m.kek = kek
	m.kekWatch.set(nil, true)
	m.library = blobs.New(m.state, m.keys).With(m.releases.Files)
	return nil
}

func (m *member) startAPI(ctx context.Context, ln net.Listener) {
	a := api.New(api.Options{
		Member: m.config.Member, State: m.state, Consensus: m.raft, Keys: m.keys, Library: m.library, Events: m.events, Usage: m.usage, Audit: m.audit,
		Report: m.handleReport, SupervisorReport: m.nodes.ReportSupervisor, Releases: m.releases.Files, Binaries: m.releases.Binaries, Replicate: m.releases.Replicate, CheckRuleset: m.edgenode.CheckRuleset, Inspect: m.edgenode.Inspect, OriginOutages: m.nodes.UnhealthyOrigins, Uninspected: m.nodes.Uninspected, Checks: m.checks, PointsToEdge: m.pointsToEdge,
		Callers: m.config.callerLimits(), ReservedNames: m.config.ReservedDomains, Scratch: m.config.DataDir, Forward: m.forward, ForwardBlocking: m.forwardBlocking, ClientCAs: m.trust.clientCAs, Telemetry: m.tel, Now: time.Now,
		Recheck: m.recheck, Zone: m.showZone, CheckZone: m.checkZone, CertBudget: m.certBudget, Consul: m.consul.Consul != nil, Backups: m.backupStatus, Crash: m.crasher(), OwnStats: m.localStats, Stats: m.stats,
		HealthThresholds: api.HealthThresholds{LastContact: m.config.Autopilot.LastContact, MaxTrailing: uint64(m.config.Autopilot.MaxTrailing)},
	})
	m.serve(ctx, "api", ln, a.HTTPServer(m.trust.apiSource))
	m.components.Start(ctx, "api access", a.Run)
}

// runAll runs fs concurrently and waits for them. The first error cancels the others.
func runAll(ctx context.Context, fs ...func(context.Context) error) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, f := range fs {
		g.Go(func() error { return f(ctx) })
	}
	return g.Wait()
}
