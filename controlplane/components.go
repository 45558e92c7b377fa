package controlplane

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/bus"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/dns/check"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/controlplane/releases"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/controlplane/usage"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/buildinfo"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// reannounceAfter is how long a member is without a leader before it checks that it still belongs to the cluster.
const reannounceAfter = 5 * time.Second

// announce sends this member's addresses to the cluster until they are registered, and again after a long period
// without a leader. A removed member receives no more Raft traffic, so this is how it learns of its removal and exits.
func (m *member) announce(ctx context.Context) error {
	self := m.config.advertised(buildinfo.Version)
	lastErr := ""
	for pause := 100 * time.Millisecond; ; pause = min(2*pause, 5*time.Second) {
		if m.isRegistered(self) {
			if err := m.awaitLeaderLoss(ctx); err != nil {
				return nil
			}
		}
		err := m.announceOnce(ctx, self)
		if errors.Is(err, fleet.ErrDenied) {
			return err
		}
		if errors.Is(err, fleet.ErrConflict) && err.Error() != lastErr { // retrying alone will not fix this
			lastErr = err.Error()
			m.tel.Logger.WarnContext(ctx, "leader has not admitted this member yet", "member", self.ID, "err", err)
		} else if err != nil && ctx.Err() == nil {
			m.tel.Logger.DebugContext(ctx, "failed to announce member, retrying", "member", self.ID, "err", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
	}
}

func (m *member) isRegistered(self fleet.Member) bool {
	known, ok := m.state.Read().Member(self.ID)
	suffrage, err := m.raft.Suffrage()
	self.Meta, self.Join = known.Meta, known.Join
	return ok && err == nil && known == self && suffrage[self.ID] != ""
}

// awaitLeaderLoss blocks until there has been no leader for reannounceAfter.
func (m *member) awaitLeaderLoss(ctx context.Context) error {
	tick := time.NewTicker(reannounceAfter / 5)
	defer tick.Stop()
	for last := time.Now(); time.Since(last) < reannounceAfter; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		if id, _ := m.raft.Leader(); id != "" {
			last = time.Now()
		}
	}
	return nil
}

func (m *member) announceOnce(ctx context.Context, self fleet.Member) error {
	addrs := slices.Concat(m.joinAddresses(), m.trust.Peers)
	for _, other := range m.state.Read().Members() {
		if other.ID != self.ID {
			addrs = append(addrs, other.API)
		}
	}
	if leader, _ := m.raft.Leader(); leader == self.ID {
		addrs = []string{self.API}
	}
	if len(addrs) == 0 {
		return nil
	}
	// Shuffle the addresses, because any given peer may also be without a leader.
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	cl, err := client.New(client.Options{Addrs: addrs, TLS: mtls.ClientTLS(m.trust.source, m.trust.apiCA, "", nil), Timeout: 10 * time.Second})
	if err != nil {
		return err
	}
	return cl.Do(ctx, http.MethodPost, "/v1/cluster/announce", nil, self, nil)
}

func (m *member) startBus(ctx context.Context) error {
	var err error
	m.bus, err = bus.Open(bus.Options{
		Dir: m.config.path("nats"), Cluster: m.trust.Cluster, Member: m.config.Member, Listen: m.config.NATSListen, RouteListen: m.config.NATSRouteListen,
		Source: m.trust.source, MemberCA: m.trust.memberCA, ClientCAs: m.trust.clientCAs, Routes: m.otherRoutes(), Telemetry: m.tel, Admit: m.admitNode, AdmitMember: m.allowMember,
	})
	if err != nil {
		return err
	}
	m.components.OnStop("bus", func(context.Context) error { m.bus.Close(); return nil })
	m.nodes = nodes.New(nodes.Options{State: m.state, Proposer: m.raft, ReapAfter: m.config.ReapAfter, Recheck: m.onHostVisited, Notify: m.notify, Logger: m.tel.Logger, Now: func() time.Time { return time.Now().UTC() }})
	m.components.Start(ctx, "bus routes", m.syncBusRoutes)
	m.components.Start(ctx, "bus admission", m.recheckNodeConnections)
	m.usage = usage.New(func(name fleet.HostName) (fleet.TenantID, bool) {
		h, ok := m.state.Read().Host(name)
		return h.Tenant, ok
	}, time.Now)
	m.components.Start(ctx, "usage", func(ctx context.Context) error { return m.bus.Usage(ctx, m.usage.Put) })
	return nil
}

// startNodeService serves polls and blobs to nodes. It starts after the event store, which also consumes node reports.
func (m *member) startNodeService(ctx context.Context) error {
	if m.library == nil {
		return nil // without the KEK there is nothing to serve; nodes use another member
	}
	m.components.Start(ctx, "library", func(ctx context.Context) error { return m.library.Run(ctx, m.logDeriveError) })
	m.rollouts.Sign, m.rollouts.Publish = m.keys.SignAssignment, m.bus.Publish
	m.canary = rollouts.NewCanaryLoop(rollouts.CanaryOptions{State: m.state, Proposer: m.raft, Library: m.library, RequestReport: m.requestReport, Telemetry: m.tel, Now: utcNow})
	m.components.Start(ctx, "bus answers", func(ctx context.Context) error { return m.bus.Serve(ctx, m.library, m.handleReport) })
	return nil
}

// requestReport prompts a node to report immediately by sending it an empty manifest set. A failure only delays the
// report.
func (m *member) requestReport(n fleet.NodeID) {
	_ = m.bus.Publish(n.ManifestSubject(), []byte(`{"manifests":[]}`))
}

// logDeriveError logs a failure to derive bundles. Nodes retain their current bundles.
func (m *member) logDeriveError(ctx context.Context) error {
	if err := m.library.Err(); err != nil {
		m.tel.Logger.ErrorContext(ctx, "failed to derive bundles, nodes retain their current configuration", "err", err)
	}
	return nil
}

// admitNode authorizes a node and returns its group. It reads local state so that nodes can reconnect without a quorum.
func (m *member) admitNode(id fleet.NodeID) (fleet.GroupName, error) {
	n, ok := m.state.Read().Node(id)
	if !ok {
		return "", fleet.NewError(fleet.ErrDenied, "node", "node %s is not part of this fleet", id)
	}
	return n.Spec.Group, n.CheckAccess()
}

// These constants limit how often connections are rechecked, because many reports change the node table. In large
// fleets the delay grows with the duration of a check to limit its CPU share.
const minRecheckDelay, maxRecheckDelay = time.Second, 5 * time.Second

// recheckNodeConnections closes the connections of nodes that were revoked, locked or moved to another group.
func (m *member) recheckNodeConnections(ctx context.Context) error {
	for {
		ws, start := m.state.Watch(state.Nodes), time.Now()
		if err := m.bus.Recheck(); err != nil {
			m.tel.Logger.WarnContext(ctx, "failed to recheck node connections", "err", err)
		}
		pause := min(max(minRecheckDelay, 200*time.Since(start)), maxRecheckDelay)
		if ws.WatchCtx(ctx) != nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
	}
}

// routesRetry is the delay before retrying a bus restart after a membership change.
const routesRetry = time.Second

// syncBusRoutes keeps the bus routes in sync with the member list. It retries failures, because a failed server restart
// would otherwise leave the member without a bus until the next membership change.
func (m *member) syncBusRoutes(ctx context.Context) error {
	for {
		ws := m.state.Watch(state.Members)
		err := m.bus.SetRoutes(m.otherRoutes())
		m.tel.Health.Set("bus", err)
		wait, cancel := ctx, context.CancelFunc(func() {})
		if err != nil {
			m.tel.Logger.ErrorContext(ctx, "failed to update bus routes, retrying", "err", err)
			wait, cancel = context.WithTimeout(ctx, routesRetry)
		}
		_ = ws.WatchCtx(wait)
		cancel()
		if ctx.Err() != nil {
			return nil
		}
	}
}

// otherRoutes returns the NATS route addresses of the other members.
func (m *member) otherRoutes() []string {
	var routes []string
	for _, other := range m.state.Read().Members() {
		if other.ID != m.config.Member {
			routes = append(routes, other.NATSRoute)
		}
	}
	return routes
}

// handleReport passes a node's report to all consumers.
func (m *member) handleReport(r fleet.Report) {
	if r.Validate() == nil {
		m.events.Report(r)
	}
	m.nodes.Report(r)
	if m.canary != nil {
		m.canary.Report(r)
	}
	m.rollouts.Report(r)
}

// notify sends a notice to a tenant's integrations. It is a no-op without the KEK.
func (m *member) notify(ctx context.Context, e fleet.Event) {
	if m.integrations != nil {
		m.integrations.Notify(ctx, e)
	}
}

// eventDays returns the event retention in days of tenants that override the default.
func (m *member) eventDays() map[fleet.TenantID]int {
	days := map[fleet.TenantID]int{}
	for _, t := range m.state.Read().Tenants() {
		if t.Spec.EventDays > 0 {
			days[t.ID] = t.Spec.EventDays
		}
	}
	return days
}

func (m *member) startEvents(ctx context.Context) error {
	shared, err := m.config.Events.Postgres.open()
	if err != nil {
		return err
	}
	m.events, err = events.Open(events.Options{Dir: m.config.path("events"), Postgres: shared, Telemetry: m.tel, Retention: m.config.EventRetention, Days: m.eventDays})
	if err != nil {
		return fmt.Errorf("open event store: %w", err)
	}
	m.components.OnStop("event store", func(context.Context) error { return m.events.Close() })
	m.components.Start(ctx, "event retention", m.events.Run)
	p, err := events.NewProjection(events.ProjectionOptions{
		Store: m.events, Member: m.config.Member, Voters: m.raft.voters, JetStream: m.bus.JetStream(), Publish: m.bus.Publish, Telemetry: m.tel,
	})
	if err != nil {
		return err
	}
	m.components.Start(ctx, "event projection", p.Run)
	r, err := events.NewRepair(events.RepairOptions{Store: m.events, Peers: eventPeers{m}, Telemetry: m.tel})
	if err != nil {
		return err
	}
	m.components.Start(ctx, "event repair", r.Run)
	return nil
}

func (m *member) startResolver(context.Context) (err error) {
	m.resolver = &check.Resolver{Servers: m.config.Resolvers}
	if len(m.config.Resolvers) == 0 {
		if m.resolver, err = check.System("/etc/resolv.conf"); err != nil {
			return err
		}
	}
	if m.config.EdgeHTTPSPort == 443 { // a public CA only validates on the standard ports
		m.resolver.HTTPPort, m.resolver.HTTPSPort = 80, 443
	}
	return nil
}

// startReleases starts the stores for release content and the rollout follower.
func (m *member) startReleases(ctx context.Context) error {
	if m.sandbox = releases.ProbeSandbox(); m.sandbox.State != fleet.CheckOK {
		m.tel.Logger.WarnContext(ctx, "edgenode sandbox is unavailable", "member", m.config.Member, "detail", m.sandbox.Detail)
	}
	m.releases = releases.NewStore(releases.Options{
		Member: m.config.Member, FilesDir: m.config.path("releases"), BinariesDir: m.config.path("programs"),
		State: m.state, Voters: m.raft.voterIDs, Peer: m.peer, Fetch: m.fetchFromPeers, Logger: m.tel.Logger, Now: utcNow,
	})
	m.edgenode = releases.NewEdgenode(releases.EdgenodeOptions{Path: m.config.Edgenode, State: m.state, Binaries: m.releases.Binaries})
	m.components.Start(ctx, "programs", m.releases.Binaries.Run)
	m.rollouts = &rollouts.Loop{State: m.state, Proposer: m.raft, Listed: m.releases.ListedDigest, Logger: m.tel.Logger, Now: utcNow}
	m.components.Start(ctx, "rollouts", m.rollouts.TrackWaves)
	m.components.Start(ctx, "releases", m.releases.Files.Run)
	return nil
}
