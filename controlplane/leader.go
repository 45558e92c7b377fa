package controlplane

import (
	"context"
	"errors"
	"net/netip"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/drill"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	leaderaudit "github.com/edgefleet/edgefleet/controlplane/leader/audit"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/leader/idempotency"
	leaderkeys "github.com/edgefleet/edgefleet/controlplane/leader/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader/manifests"
	"github.com/edgefleet/edgefleet/controlplane/leader/nodes"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/controlplane/leader/triggers"
	"github.com/edgefleet/edgefleet/controlplane/membership"
	"github.com/edgefleet/edgefleet/controlplane/peers"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// runLeaderLoops runs the leader loops whenever this member is the leader.
func (m *member) runLeaderLoops(ctx context.Context) error {
	err := m.node.RunLeader(ctx, func(ctx context.Context) error {
		m.tel.Logger.InfoContext(ctx, "starting leader loops", "member", m.config.Member, "term", m.node.Stats().Term)
		m.leaderLoops().Run(ctx)
		return nil
	})
	if errors.Is(err, fleet.ErrUnavailable) {
		return nil // consensus was closed
	}
	return err
}

// leaderLoops returns the loops for one term of leadership.
func (m *member) leaderLoops() *leader.Loops {
	loops := &leader.Loops{Logger: m.tel.Logger}
	expiry := &idempotency.Loop{State: m.state, Proposer: m.raft, Now: utcNow}
	recordSets := &nodes.RecordSetLoop{
		State: m.state, Proposer: m.raft, Bake: m.config.DNS.Bake, Logger: m.tel.Logger, Now: utcNow,
	}
	autopilot := m.autopilot()
	loops.Add("nodes", m.nodes.Run)
	loops.Add("audit", m.auditLoop().Run)
	loops.Add("idempotency", expiry.Run)
	loops.Add("origins", m.originLoop().Run)
	loops.Add("autopilot", autopilot.Run)
	loops.Add("removals", autopilot.CompleteRemovals)
	loops.Add("drills", m.drillLoop().Run)
	loops.Add("zone", recordSets.Run)
	loops.Add("triggers", m.triggerLoop().Run)
	if m.keys != nil {
		m.addKEKLoops(loops)
	} else {
		loops.Add("kek transfer", m.kek.TransferToKeyHolder)
	}
	if m.revocations != nil {
		loops.Add("revocations", m.revocations.Run)
	}
	if m.push != nil {
		loops.Add("dns push", m.push.Run)
	}
	if m.backups != nil {
		loops.Add("backups", m.backups.Run)
	}
	return loops
}

// addKEKLoops adds the loops that require the KEK.
func (m *member) addKEKLoops(loops *leader.Loops) {
	publish := &manifests.Loop{State: m.state, Library: m.library, Proposer: m.raft, Publish: m.bus.Publish, Now: utcNow}
	reencrypt := &leaderkeys.ReencryptLoop{
		State: m.state, Sealer: m.keys.Sealer, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow,
	}
	epochs := &leaderkeys.EpochLoop{State: m.state, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow}
	deletions := &hosts.DeletionLoop{
		State: m.state, Fetch: m.library.Blob, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow,
	}
	loops.Add("integrations", m.integrations.Run)
	loops.Add("incidents", m.incidents.Run)
	loops.Add("manifests", publish.Run)
	loops.Add("reencrypt", reencrypt.Run)
	loops.Add("epochs", epochs.Run)
	loops.Add("deletions", deletions.Run)
	loops.Add("canary", m.canary.Run)
	loops.Add("releases", m.releaseLoop().Run)
	loops.Add("rollouts", m.rollouts.Run)
	loops.Add("hosts", m.hosts.Run)
}

func (m *member) autopilot() *membership.Autopilot {
	c := m.config.Autopilot
	a := &membership.Autopilot{
		State: m.state, Raft: m.raft, Peers: m.peers, Stabilization: c.Stabilization, LastContact: c.LastContact,
		MaxTrailing: uint64(c.MaxTrailing), MinQuorum: uint(c.MinQuorum), Logger: m.tel.Logger, Now: utcNow,
	}
	if c.RemoveDead {
		a.DeadAfter = c.DeadAfter
	}
	return a
}

// auditLoop returns the leader loop that maintains the audit chain.
func (m *member) auditLoop() *leaderaudit.Loop {
	o := leaderaudit.Options{
		State: m.state, Proposer: m.raft, Voters: m.raft.Voters,
		Inventory: peers.Audit{Peers: m.peers, Local: m.audit.Inventory}.Inventory, Retain: m.config.AuditRetain, Now: utcNow,
	}
	if m.keys != nil {
		o.Sign = m.keys.SignAudit
	}
	return leaderaudit.New(o)
}

// originLoop returns the leader loop that resolves Consul service origins.
func (m *member) originLoop() *hosts.OriginLoop {
	o := hosts.OriginOptions{
		State: m.state, Proposer: m.raft, Now: utcNow, Degraded: func(err error) { m.tel.Health.Degrade("origins", err) },
	}
	if m.consul != nil {
		o.Watcher = m.consul
	}
	return hosts.NewOriginLoop(o)
}

func (m *member) drillLoop() *drill.Loop {
	l := &drill.Loop{
		Self: m.config.advertised(), Dir: m.dir, State: m.state, Proposer: m.raft, Keys: m.keys,
		Snapshot: m.snapshotter().Write, RaftTimeout: m.config.RaftTimeout, Logger: m.tel.Logger, Now: utcNow,
	}
	if m.backups != nil {
		l.Backups = m.backups
	}
	return l
}

// triggerLoop returns the leader loop that evaluates triggers against the locally stored events.
func (m *member) triggerLoop() *triggers.Loop {
	notifier := &triggers.Notifier{Events: m.events, Logger: m.tel.Logger, Now: utcNow}
	if m.integrations != nil {
		notifier.Send = m.integrations.Notify
	}
	return &triggers.Loop{
		State: m.state, Proposer: m.raft, Suspects: m.events.Suspects, Notify: notifier.Notify,
		Logger: m.tel.Logger, Now: utcNow,
		Listed: func(t fleet.TenantID, a netip.Addr) (fleet.IPList, error) {
			c, err := api.LookupAddress(m.state.Read(), t, a, iplist.Place{}, utcNow())
			return c.List, err
		},
	}
}

// releaseLoop returns the leader loop that renews the online signatures and tracks the availability of releases.
func (m *member) releaseLoop() *rollouts.ReleaseLoop {
	return &rollouts.ReleaseLoop{
		State: m.state, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow, Inventory: m.releases.VoterInventories,
		Sign: func(p release.Published) (release.OnlineMetadata, error) { return m.releases.SignOnline(m.keys, p) },
	}
}
