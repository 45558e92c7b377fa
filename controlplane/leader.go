package controlplane

import (
	"context"
	"errors"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/leader/idempotency"
	"github.com/edgefleet/edgefleet/controlplane/leader/keys"
	"github.com/edgefleet/edgefleet/controlplane/leader/manifests"
	"github.com/edgefleet/edgefleet/controlplane/leader/rollouts"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// loopRestartDelay is the delay before a leader loop is restarted.
const loopRestartDelay = time.Second

// runLeaderLoops runs the leader loops whenever this member is the leader.
func (m *member) runLeaderLoops(ctx context.Context) error {
	err := m.node.RunLeader(ctx, func(ctx context.Context) error {
		m.tel.Logger.InfoContext(ctx, "starting leader loops", "member", m.config.Member, "term", m.node.Stats().Term)
		expiry := &idempotency.Loop{State: m.state, Proposer: m.raft, Now: utcNow}
		loops := []func(context.Context) error{m.supervise("nodes", m.nodes.Run), m.supervise("audit", m.auditLoop().Run), m.supervise("idempotency", expiry.Run), m.supervise("origins", m.originLoop().Run)}
		loops = append(loops, m.supervise("autopilot", m.autopilot), m.supervise("removals", m.completeRemovals), m.supervise("drills", m.drillLoop), m.supervise("zone", m.zoneLoop().Run), m.supervise("triggers", m.triggerLoop().Run))
		if m.library != nil {
			h := &manifests.Loop{State: m.state, Library: m.library, Proposer: m.raft, Publish: m.bus.Publish, Now: utcNow}
			r := &keys.ReencryptLoop{State: m.state, Sealer: m.keys.Sealer, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow}
			e := &keys.EpochLoop{State: m.state, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow}
			d := &hosts.DeletionLoop{State: m.state, Fetch: m.library.Blob, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow}
			loops = append(loops, m.supervise("integrations", m.integrations.Run), m.supervise("incidents", m.incidents.Run))
			loops = append(loops, m.supervise("manifests", h.Run), m.supervise("reseal", r.Run), m.supervise("epochs", e.Run), m.supervise("deletions", d.Run), m.supervise("canary", m.canary.Run), m.supervise("releases", m.releaseLoop().Run), m.supervise("rollouts", m.rollouts.Run))
		}
		if m.keys == nil {
			loops = append(loops, m.supervise("kek transfer", m.transferToKeyHolder))
		}
		if m.hosts != nil {
			loops = append(loops, m.supervise("hosts", m.hosts.Run))
		}
		if m.revocations != nil {
			loops = append(loops, m.supervise("revocations", m.revocations.Run))
		}
		if m.push != nil {
			loops = append(loops, m.supervise("dns push", m.push.Run))
		}
		if m.backups != nil {
			loops = append(loops, m.supervise("backups", m.backups.Run))
		}
		return runAll(ctx, loops...)
	})
	if errors.Is(err, fleet.ErrUnavailable) {
		return nil // consensus was closed
	}
	return err
}

// stepDown transfers leadership as the first step of shutdown. The API is still running, so it can forward in-flight
// and new requests to the next leader.
func (m *member) stepDown(ctx context.Context) error {
	m.tel.Health.Set("state", errors.New("stopping"))
	if !m.node.IsLeader() || m.raft.voters() < 2 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, stopTimeout/3)
	defer cancel()
	return m.raft.TransferLeadership(ctx, "")
}

func utcNow() time.Time { return time.Now().UTC() }

// supervise wraps a leader loop so that it restarts, for example after a loss of quorum, until leadership ends.
func (m *member) supervise(name string, run func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		for ctx.Err() == nil {
			if err := run(ctx); err != nil && ctx.Err() == nil {
				m.tel.Logger.WarnContext(ctx, "leader loop failed, restarting", "loop", name, "err", err)
			}
			select {
			case <-ctx.Done():
			case <-time.After(loopRestartDelay):
			}
		}
		return nil
	}
}

// leaderlessTimeout is how long a member stays ready without a leader. It is longer than an election.
const leaderlessTimeout = 2 * time.Second

// watchLeader maintains the "leader" readiness check.
func (m *member) watchLeader(ctx context.Context) error {
	tick := time.NewTicker(leaderlessTimeout / 4)
	defer tick.Stop()
	last := time.Now()
	for {
		if id, _ := m.raft.Leader(); id != "" {
			last = time.Now()
		}
		var err error
		if time.Since(last) > leaderlessTimeout {
			err = fleet.NewError(fleet.ErrUnavailable, "leader", "no leader: a majority of the voters is down or unreachable on the Raft port; stale reads, DNS and polls are still served")
		}
		m.tel.Health.Set("leader", err)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// releaseLoop returns the leader loop that renews the online signatures and tracks the availability of binary releases.
func (m *member) releaseLoop() *rollouts.ReleaseLoop {
	return &rollouts.ReleaseLoop{
		State: m.state, Proposer: m.raft, Logger: m.tel.Logger, Now: utcNow, Inventory: m.releases.VoterInventories,
		Sign: func(p release.Published) (release.OnlineMetadata, error) { return m.releases.SignOnline(m.keys, p) },
	}
}
