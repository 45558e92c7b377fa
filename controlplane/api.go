package controlplane

import (
	"context"
	"net"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/checks"
	"github.com/edgefleet/edgefleet/controlplane/discovery"
	"github.com/edgefleet/edgefleet/controlplane/dns/zone"
	"github.com/edgefleet/edgefleet/controlplane/drill"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/fleet"
)

// startAPI serves the API on ln.
func (m *member) startAPI(ctx context.Context, ln net.Listener) {
	inspector := &zone.Inspector{
		Member: m.config.Member, Source: m.zone, Server: m.dns, Push: m.push, Resolver: m.resolver,
		Secondaries: m.config.DNS.secondaryAddresses(), Leader: m.raft.Leader,
	}
	budget := m.certBudget()
	var crash func()
	if m.config.Drills {
		crash = drill.Crash
	}
	a := api.New(api.Options{
		Member: m.config.Member, State: m.state, Consensus: m.raft, Keys: m.keys, Library: m.library, Events: m.events,
		Usage: m.usage, Audit: m.audit,
		Report: m.handleReport, SupervisorReport: m.nodes.ReportSupervisor, Files: m.releases.Files,
		CheckRuleset: m.edgenode.CheckRuleset, Inspect: m.edgenode.Inspect, OriginOutages: m.nodes.UnhealthyOrigins,
		Uninspected: m.nodes.Uninspected, Checks: m.checker(inspector, budget).Run, PointsToEdge: inspector.PointsToEdge,
		Callers: m.config.callerLimits(), ReservedNames: m.config.ReservedDomains, Scratch: m.config.DataDir,
		Forward: m.peers.Transport(), ForwardBlocking: m.peers.BlockingTransport(), ClientCAs: m.identity.ClientRoots,
		Telemetry: m.tel, Now: time.Now,
		Recheck: m.recheck, Zone: inspector.Describe, CheckZone: inspector.Check, CertBudget: budget.Usage,
		Consul: m.consul != nil, Backups: m.backupStatus, Crash: crash, OwnStats: m.localStats, Stats: m.peers.Stats,
		HealthThresholds: api.HealthThresholds{
			LastContact: m.config.Autopilot.LastContact, MaxTrailing: uint64(m.config.Autopilot.MaxTrailing),
		},
	})
	m.serve(ctx, "api", ln, a.HTTPServer(m.identity.APISource))
	m.components.Start(ctx, "api access", a.Run)
}

// certBudget returns the rate limit report for the configured CAs.
func (m *member) certBudget() *hosts.Budget {
	b := &hosts.Budget{State: m.state, Now: utcNow}
	for _, a := range []ACME{m.config.ACME, m.config.ACMEFallback} {
		if a.Directory != "" {
			b.CAs = append(b.CAs, hosts.CA{Directory: a.Directory, Limits: a.limits()})
		}
	}
	return b
}

// checker collects the checks of all components.
func (m *member) checker(inspector *zone.Inspector, budget *hosts.Budget) *checks.Checker {
	c := &checks.Checker{
		Member: m.config.Member, State: m.state, Health: m.tel.Health, Peers: m.peers, Zone: inspector,
		KEK: m.kek.Check, Disk: m.dir.CheckSpace, CAs: budget.Check, Releases: m.releases.Check,
		Consul: func() []fleet.Check { return discovery.Check(m.tel.Health, m.config.Consul.Address) },
	}
	if m.backups != nil {
		c.Backups = m.backups.Check
	}
	return c
}
