// Package controlplane runs one member of the control plane. It loads the configuration and the member's identity, and
// constructs, starts and stops the components, which live in the subpackages and never import this package. [Init],
// [Join], [Recover] and [InitFromSnapshot] prepare a data directory for [Run].
//
// Without a quorum, a member still serves DNS, node polls, event queries and stale reads.
package controlplane

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/bus"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/datadir"
	"github.com/edgefleet/edgefleet/controlplane/discovery"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/dns/check"
	"github.com/edgefleet/edgefleet/controlplane/dns/zone"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/keys"
	"github.com/edgefleet/edgefleet/controlplane/keys/kek"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/leader/integrations"
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/controlplane/membership"
	"github.com/edgefleet/edgefleet/controlplane/peers"
	"github.com/edgefleet/edgefleet/controlplane/releases"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/controlplane/usage"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// stopTimeout limits a graceful shutdown: transferring leadership, draining requests and closing stores.
const stopTimeout = 15 * time.Second

// member is a running control plane member. Its components are set in startup order.
type member struct {
	config   Config
	dir      datadir.Dir
	identity datadir.Identity
	// authorize admits the other members to this member's Raft and bus ports.
	authorize  mtls.Allow
	tel        *observability.Telemetry
	components *lifecycle.Group
	state      *state.Store
	kekSource  *kek.Source

	zone *zone.Source
	// push is nil unless an external primary is configured.
	push *dns.Push
	dns  *dns.Server
	// consul and registrar are nil unless Consul is configured.
	consul    *discovery.Consul
	registrar *discovery.Registrar
	seeds     *discovery.Seeds
	node      *consensus.Node
	raft      *membership.Raft
	peers     *peers.Peers
	// sandbox is the result of the sandbox probe at startup.
	sandbox   fleet.Check
	releases  *releases.Store
	edgenode  *releases.Edgenode
	rollouts  *rollouts.Loop
	kek       *kek.Manager
	audit     *audit.Log
	bus       *bus.Bus
	nodes     *nodes.Loop
	usage     *usage.Store
	events    *events.Store
	resolver  *check.Resolver
	incidents *integrations.IncidentLoop

	// The remaining components are nil without the KEK.
	keys    *keys.Keys
	library *blobs.Library
	canary  *rollouts.CanaryLoop
	hosts   *hosts.Loop
	// revocations is also nil unless a CA is configured.
	revocations *hosts.RevocationLoop
	// backups is also nil unless backups are scheduled.
	backups      *backup.Loop
	integrations *integrations.Loop
}

// Run runs a member until ctx is done, then transfers leadership and shuts down. It writes logs to log.
func Run(ctx context.Context, c Config, log io.Writer) error {
	return RunWith(ctx, c, kek.NewSource(kek.FileProvider(c.KEKFile), kek.PollInterval), log)
}

// RunWith is like Run but loads the key-encryption key from source, for example a key management service. If the
// key is unavailable at startup, the member runs without it and restarts its components once it becomes available.
func RunWith(ctx context.Context, c Config, source *kek.Source, log io.Writer) error {
	for {
		if err := runOnce(ctx, c, source, log); !errors.Is(err, kek.ErrAvailable) || ctx.Err() != nil {
			return err
		}
	}
}

// runOnce starts all components and stops them when ctx is done or a component fails.
func runOnce(ctx context.Context, c Config, source *kek.Source, log io.Writer) error {
	dir := c.dir()
	if err := dir.CheckOwner(); err != nil {
		return err
	}
	identity, err := dir.OpenIdentity()
	if err != nil {
		return err
	}
	tel, err := observability.Setup(ctx, observability.Options{
		Service: "controlplane", Instance: string(c.Member), OTLPEndpoint: c.OTLPEndpoint, LogLevel: c.LogLevel,
		LogFormat: c.LogFormat, Output: log,
	})
	if err != nil {
		return err
	}
	m := &member{config: c, dir: dir, identity: identity, tel: tel, state: state.New(), kekSource: source}
	m.authorize = membership.Authorize(identity.Cluster, m.state)
	parent := ctx
	m.components, ctx = lifecycle.New(ctx, tel.Logger)
	m.components.OnStop("telemetry", tel.Shutdown)
	if err = m.start(ctx); err == nil {
		tel.Logger.InfoContext(ctx, "member is ready", "member", c.Member, "cluster", identity.Cluster, "api", c.APIListen)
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

// start starts the components. They stop in reverse order.
func (m *member) start(ctx context.Context) error {
	m.tel.Health.Set("state", errors.New("waiting for the cluster state"))
	apiLn, err := listen("api_listen", m.config.APIListen)
	if err != nil {
		return err
	}
	m.components.OnStop("api listener", func(context.Context) error { return ignoreClosed(apiLn.Close()) })
	if err := m.dir.RemoveTempFiles(); err != nil { // free disk space before opening the log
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
	for _, part := range []func(context.Context) error{
		m.startReleases, m.openKeys, m.startAudit, m.startBus, m.startEvents, m.startNodeService, m.openResolver,
		m.openHosts, m.openBackups,
	} {
		if err := part(ctx); err != nil {
			return err
		}
	}
	m.openIntegrations()
	m.components.Start(ctx, "dns", m.dns.Run)
	m.startAPI(ctx, apiLn)
	if m.registrar != nil {
		m.components.Start(ctx, "registration", m.registrar.Run)
	}
	m.components.Start(ctx, "leader", m.runLeaderLoops)
	m.components.Start(ctx, "leader check", func(ctx context.Context) error { return m.raft.WatchLeader(ctx, m.tel.Health) })
	renewer := &datadir.Renewer{
		Dir: m.dir, Identity: m.identity, Keys: m.keys, Logger: m.tel.Logger,
		CloseIdleConnections: m.peers.Transport().CloseIdleConnections,
	}
	m.components.Start(ctx, "certificates", renewer.Run)
	m.components.Start(ctx, "key-encryption key", m.kek.Run)
	m.components.OnStop("leadership", m.stepDown)
	m.tel.Health.Set("state", nil)
	return nil
}

// awaitState blocks until the local state contains the cluster record. This is immediate after a restart, and follows
// replication after a join.
func (m *member) awaitState(ctx context.Context) error {
	for {
		ws := m.state.Watch(state.Clusters)
		if c, ok := m.state.Read().Cluster(); ok {
			if c.ID != m.identity.Cluster {
				return fleet.NewError(fleet.ErrConflict, "data_dir",
					"the log in %s belongs to cluster %s, but the identity belongs to cluster %s: the data "+
						"directories of two clusters were mixed", m.config.DataDir, c.ID, m.identity.Cluster)
			}
			return nil
		}
		if err := ws.WatchCtx(ctx); err != nil {
			return context.Cause(ctx)
		}
	}
}

// stepDown transfers leadership as the first step of shutdown. The API is still running, so it can forward in-flight
// and new requests to the next leader.
func (m *member) stepDown(ctx context.Context) error {
	m.tel.Health.Set("state", errors.New("stopping"))
	if !m.node.IsLeader() || m.raft.VoterCount() < 2 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, stopTimeout/3)
	defer cancel()
	return m.raft.TransferLeadership(ctx, "")
}

func utcNow() time.Time { return time.Now().UTC() }
