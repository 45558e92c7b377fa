package controlplane

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/backup"
	"github.com/edgefleet/edgefleet/controlplane/blobs"
	"github.com/edgefleet/edgefleet/controlplane/bus"
	"github.com/edgefleet/edgefleet/controlplane/delivery"
	"github.com/edgefleet/edgefleet/controlplane/discovery"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/dns/zone"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/keys/kek"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/leader/integrations"
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/controlplane/membership"
	"github.com/edgefleet/edgefleet/controlplane/peers"
	"github.com/edgefleet/edgefleet/controlplane/releases"
	"github.com/edgefleet/edgefleet/controlplane/usage"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/certstore"
	"github.com/edgefleet/edgefleet/tls/issuance"
)

// listenDNS binds the DNS server. It answers queries only after the state is available.
func (m *member) listenDNS() error {
	c, started := m.config.DNS, time.Now()
	m.zone = zone.NewSource(zone.SourceOptions{
		State: m.state, NameServers: c.nameServers(), CAA: c.CAA,
		SinceLeaderContact: func() time.Duration {
			if m.raft == nil {
				return time.Since(started)
			}
			return m.raft.SinceLeaderContact(started)
		},
	})
	secondaries, err := c.secondaries()
	if err != nil {
		return err
	}
	if m.push, err = c.Push.open(m.zone, m.tel.Logger); err != nil {
		return err
	}
	m.dns, err = dns.Listen(dns.Options{
		Listen: m.config.DNSListen, Source: m.zone, Secondaries: secondaries, RateLimitExempt: c.RateLimitExempt,
		Telemetry: m.tel,
	})
	if err != nil {
		return err
	}
	m.zone.RegisterMetrics(m.tel)
	m.components.OnStop("dns listener", func(context.Context) error { return ignoreClosed(m.dns.Close()) })
	return nil
}

// openConsul sets up the Consul integration without waiting for the agent. It is called before startConsensus, so its
// stop hook runs after this member has given up leadership. The next leader can then take over the node registrations.
func (m *member) openConsul(ctx context.Context) (err error) {
	c := m.config.Consul
	catalog := &discovery.Catalog{
		Member: m.config.Member, Zone: m.identity.Zone, State: m.state, Health: m.tel.Health,
		MemberService: c.MemberService, NodeService: c.NodeService, Tags: c.Tags, NodePort: m.config.EdgeHTTPSPort,
		Leader: func() (fleet.MemberID, bool) { return m.raft.Leader() }, // a closure, because m.raft is not set yet
	}
	if c.Address != "" {
		if m.consul, err = discovery.Open(c.options(m.tel)); err != nil {
			return err
		}
		m.registrar = discovery.NewRegistrar(m.consul, discovery.RegistrarOptions{
			Cluster: m.identity.Cluster, Member: m.config.Member, TTL: c.TTL, DeregisterAfter: c.DeregisterAfter,
			Inventory: catalog.Inventory, Changed: catalog.WaitForChange, Now: time.Now,
		})
		m.components.OnStop("registrations", func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, stopTimeout/3)
			defer cancel()
			return m.registrar.Stop(ctx, len(m.state.Read().Members()) > 1)
		})
	}
	m.seeds = &discovery.Seeds{Entries: slices.Concat(m.config.RetryJoin, m.identity.Peers)}
	if slices.Contains(m.config.RetryJoin, discovery.SeedConsul) {
		m.components.Start(ctx, "consul members", func(ctx context.Context) error {
			m.seeds.Watch(ctx, m.consul, c.MemberService)
			return nil
		})
	}
	discovery.RegisterMetrics(m.tel, m.consul, m.registrar)
	m.tel.Gauge("edgefleet_origin_services", catalog.OriginStates)
	return nil
}

func (m *member) startConsensus(ctx context.Context) (err error) {
	if m.node, err = m.config.openConsensus(m.identity, m.authorize, fsm.New(m.state), m.tel); err != nil {
		return err
	}
	m.components.OnStop("consensus", m.node.Close)
	m.raft = membership.NewRaft(membership.RaftOptions{
		Node: m.node, Member: m.config.Member, State: m.state, TLS: m.identity.RaftClientTLS(m.authorize),
	})
	m.peers = peers.New(peers.Options{
		Member: m.config.Member, State: m.state, TLS: m.identity.APIClientTLS, LocalStats: m.localStats,
	})
	announcer := &membership.Announcer{
		Self: m.config.advertised(), State: m.state, Raft: m.raft, Seeds: m.seeds.Addresses,
		TLS: m.identity.APIClientTLS, Logger: m.tel.Logger,
	}
	m.components.Start(ctx, "announce", announcer.Run)
	m.components.Start(ctx, "disconnect-removed", m.raft.DisconnectRemoved)
	return nil
}

// startReleases starts the store of release files and the rollout follower.
func (m *member) startReleases(ctx context.Context) error {
	if m.sandbox = releases.ProbeSandbox(); m.sandbox.State != fleet.CheckOK {
		m.tel.Logger.WarnContext(ctx, "edgenode sandbox is unavailable", "member", m.config.Member, "detail",
			m.sandbox.Detail)
	}
	m.releases = releases.NewStore(releases.Options{
		Member: m.config.Member, Dir: m.dir.Path("releases"),
		State: m.state, Voters: m.raft.Voters, Peer: m.peers.Client, Logger: m.tel.Logger, Now: utcNow,
	})
	m.edgenode = releases.NewEdgenode(releases.EdgenodeOptions{
		Path: m.config.Edgenode, State: m.state, Files: m.releases.Files,
	})
	m.components.Start(ctx, "releases", m.releases.Files.Run)
	m.rollouts = &rollouts.Loop{
		State: m.state, Proposer: m.raft, Listed: m.releases.ListedDigest, Logger: m.tel.Logger, Now: utcNow,
	}
	m.components.Start(ctx, "rollouts", m.rollouts.TrackWaves)
	return nil
}

func (m *member) openKeys(ctx context.Context) (err error) {
	m.kek = kek.NewManager(kek.Options{
		Member: m.config.Member, Source: m.kekSource, State: m.state, Raft: m.raft, Peers: m.peers, Telemetry: m.tel,
	})
	if m.keys, err = m.kek.Open(ctx); err != nil || m.keys == nil {
		return err
	}
	m.library = blobs.New(m.state, m.keys).WithFiles(m.releases.Files)
	return nil
}

func (m *member) startAudit(ctx context.Context) error {
	var err error
	m.audit, err = audit.Open(audit.Options{
		Dir: m.dir.Path("audit"), State: m.state, Fetch: m.peers.AuditSegment, Telemetry: m.tel,
	})
	if err != nil {
		return err
	}
	m.components.Start(ctx, "audit segments", m.audit.Run)
	return nil
}

func (m *member) startBus(ctx context.Context) error {
	var err error
	syncer := &bus.StateSync{Member: m.config.Member, State: m.state, Logger: m.tel.Logger, Health: m.tel.Health}
	m.bus, err = bus.Open(bus.Options{
		Dir: m.dir.Path("nats"), Cluster: m.identity.Cluster, Member: m.config.Member, Listen: m.config.NATSListen,
		RouteListen: m.config.NATSRouteListen,
		Source:      m.identity.Source, MemberCA: m.identity.MemberRoots, ClientCAs: m.identity.ClientRoots,
		Routes: syncer.Routes(), Telemetry: m.tel, Admit: syncer.AdmitNode, AdmitMember: m.authorize,
	})
	if err != nil {
		return err
	}
	m.components.OnStop("bus", func(context.Context) error { m.bus.Close(); return nil })
	m.nodes = nodes.New(nodes.Options{
		State: m.state, Proposer: m.raft, ReapAfter: m.config.ReapAfter, Recheck: m.onHostVisited, Notify: m.notify,
		Logger: m.tel.Logger, Now: utcNow,
	})
	m.components.Start(ctx, "bus routes", func(ctx context.Context) error { return syncer.SyncRoutes(ctx, m.bus) })
	m.components.Start(ctx, "bus admission", func(ctx context.Context) error { return syncer.RecheckNodes(ctx, m.bus) })
	m.usage = usage.New(func(name fleet.HostName) (fleet.TenantID, bool) {
		h, ok := m.state.Read().Host(name)
		return h.Tenant, ok
	}, time.Now)
	m.components.Start(ctx, "usage", func(ctx context.Context) error { return m.bus.Usage(ctx, m.usage.Put) })
	return nil
}

func (m *member) startEvents(ctx context.Context) error {
	shared, err := m.config.Events.Postgres.open()
	if err != nil {
		return err
	}
	m.events, err = events.Open(events.Options{
		Dir: m.dir.Path("events"), Postgres: shared, Telemetry: m.tel, Retention: m.config.EventRetention, Days: m.eventDays,
	})
	if err != nil {
		return fmt.Errorf("open event store: %w", err)
	}
	m.components.OnStop("event store", func(context.Context) error { return m.events.Close() })
	m.components.Start(ctx, "event retention", m.events.Run)
	p, err := events.NewProjection(events.ProjectionOptions{
		Store: m.events, Member: m.config.Member, Voters: m.raft.VoterCount, JetStream: m.bus.JetStream(),
		Publish: m.bus.Publish, Telemetry: m.tel,
	})
	if err != nil {
		return err
	}
	m.components.Start(ctx, "event projection", p.Run)
	r, err := events.NewRepair(events.RepairOptions{Store: m.events, Peers: m.peers, Telemetry: m.tel})
	if err != nil {
		return err
	}
	m.components.Start(ctx, "event repair", r.Run)
	return nil
}

// startNodeService serves polls and blobs to nodes. It must start after the event store, because it passes node reports
// to that store.
func (m *member) startNodeService(ctx context.Context) error {
	if m.library == nil {
		return nil // without the KEK there is nothing to serve; nodes use another member
	}
	m.components.Start(ctx, "library", func(ctx context.Context) error { return m.library.Run(ctx, m.logDeriveError) })
	m.rollouts.Sign, m.rollouts.Publish = m.keys.SignAssignment, m.bus.Publish
	m.canary = rollouts.NewCanaryLoop(rollouts.CanaryOptions{
		State: m.state, Proposer: m.raft, Library: m.library, RequestReport: m.bus.RequestReport,
		Telemetry: m.tel, Now: utcNow,
	})
	m.components.Start(ctx, "bus answers", func(ctx context.Context) error {
		return m.bus.Serve(ctx, m.library, m.handleReport)
	})
	return nil
}

func (m *member) openResolver(context.Context) (err error) {
	m.resolver, err = m.config.resolver()
	return err
}

// openHosts creates the leader loop that provisions hosts, which requires the KEK. Without an ACME directory, only
// uploaded certificates are served.
func (m *member) openHosts(ctx context.Context) error {
	if m.keys == nil {
		return nil
	}
	if m.config.ACME.Directory == "" {
		m.tel.Logger.WarnContext(ctx, "acme.directory is not set, serving only uploaded certificates", "member",
			m.config.Member)
	}
	edgeRoots, err := loadRoots("trusted_edge_roots_file", m.config.TrustedEdgeRootsFile)
	if err != nil {
		return err
	}
	challenges := &hosts.Challenges{
		State: m.state, Proposer: m.raft, Fetch: m.library.Blob, Now: utcNow, Logger: m.tel.Logger,
		Servers: m.config.DNS.externalServers(),
	}
	cas, err := m.configuredCAs(challenges)
	if err != nil {
		return err
	}
	if len(cas) > 0 {
		m.revocations = &hosts.RevocationLoop{
			State: m.state, Proposer: m.raft, Revoker: hosts.Revokers(cas), Logger: m.tel.Logger, Now: utcNow,
		}
	}
	m.hosts, err = hosts.New(hosts.Options{
		State: m.state, Proposer: m.raft, Fetch: m.library.Blob, Resolver: m.resolver, CAs: cas, Challenges: challenges,
		Sealer: m.keys.Sealer, Handshake: hosts.NewHandshake(edgeRoots, m.config.EdgeHTTPSPort), Roots: edgeRoots,
		Telemetry: m.tel,
	})
	return err
}

// configuredCAs returns the primary and fallback CAs, if configured.
func (m *member) configuredCAs(challenges *hosts.Challenges) ([]hosts.CA, error) {
	if m.config.ACME.Directory == "" {
		return nil, nil
	}
	primary, err := m.newCA(m.config.ACME, "acme", challenges)
	if err != nil || m.config.ACMEFallback.Directory == "" {
		return []hosts.CA{primary}, err
	}
	fallback, err := m.newCA(m.config.ACMEFallback, "acme_fallback", challenges)
	return []hosts.CA{primary, fallback}, err
}

// newCA creates the ACME client for one CA.
func (m *member) newCA(a ACME, field string, challenges *hosts.Challenges) (hosts.CA, error) {
	caRoots, err := loadRoots(field+".ca_file", a.CAFile)
	if err != nil {
		return hosts.CA{}, err
	}
	account, err := a.externalAccount(field)
	if err != nil {
		return hosts.CA{}, err
	}
	issuer, err := issuance.New(issuance.Options{
		Directory: a.Directory, Email: a.Email, Roots: caRoots, Profile: a.Profile, CAA: a.CAA,
		Storage:    certstore.New(&hosts.Accounts{State: m.state, Proposer: m.raft, Now: utcNow}, m.keys.Sealer),
		Challenges: challenges, ExternalAccount: account, Telemetry: m.tel,
	})
	return hosts.CA{Directory: a.Directory, Issuer: issuer, Identity: issuer.Identity, Limits: a.limits()}, err
}

// openBackups creates the leader loop for scheduled backups, if a destination and the KEK are available.
func (m *member) openBackups(context.Context) error {
	if m.config.Backup.Destination == "" || m.keys == nil {
		return nil
	}
	target, err := m.config.Backup.location().Open()
	if err != nil {
		return err
	}
	m.backups = backup.NewLoop(backup.LoopOptions{
		Target: target, Destination: m.config.Backup.Destination, Cluster: m.identity.Cluster, Member: m.config.Member,
		Interval: m.config.Backup.Interval, Retain: m.config.Backup.Retain,
		Take: m.snapshotter().WriteThrottled, Scratch: m.config.DataDir, Telemetry: m.tel, Now: utcNow,
	})
	return nil
}

func (m *member) snapshotter() *backup.Snapshotter {
	return &backup.Snapshotter{Dir: m.dir, State: m.state, Keys: m.keys, Term: func() uint64 { return m.node.Stats().Term }}
}

func (m *member) openIntegrations() {
	if m.keys != nil {
		m.integrations = integrations.New(integrations.Options{
			State: m.state, Proposer: m.raft, Events: m.events, Sealer: m.keys.Sealer, Send: delivery.Send,
			Telemetry: m.tel, Now: utcNow,
		})
	}
	m.incidents = integrations.NewIncidentLoop(integrations.IncidentOptions{
		State: m.state, VendorTenant: m.config.IncidentTenant, Notify: m.notify, Telemetry: m.tel, Now: utcNow,
	})
}
