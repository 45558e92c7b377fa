package consensus

import (
	"context"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"

	"github.com/edgefleet/edgefleet/fleet"
)

// KnownMember is a registered cluster member, running or not.
type KnownMember struct {
	ID      fleet.MemberID
	Address string
	// Nonvoter prevents promotion. A voter with this flag is demoted once it is not the leader.
	Nonvoter bool
}

// AutopilotOptions configures automatic promotion and removal of members. Members, Stats and Remove are required.
type AutopilotOptions struct {
	Members func() []KnownMember
	// Stats fetches the Raft statistics of another member.
	Stats func(ctx context.Context, id fleet.MemberID) (Stats, error)
	// Remove starts removing a dead member. It must not block.
	Remove func(id fleet.MemberID)
	// Stabilization is how long a new member must be healthy before it is promoted.
	Stabilization time.Duration
	// A member is healthy if its last contact with the leader is within LastContact and it trails by at most
	// MaxTrailing entries.
	LastContact time.Duration
	MaxTrailing uint64
	// DeadAfter is how long a member may be unreachable before it is removed; 0 disables removal. The timer restarts
	// with each new leader. Removal never reduces the number of voters below MinQuorum.
	DeadAfter time.Duration
	MinQuorum uint
}

const (
	// autopilotInterval is the period of health updates and reconciliation.
	autopilotInterval = 250 * time.Millisecond
	// statsTimeout limits a stats request. It exceeds autopilotInterval so that a busy member is not marked unhealthy.
	statsTimeout = time.Second
)

// RunAutopilot promotes stable, caught-up members and optionally removes dead members until ctx is done. Only the
// leader runs it.
func (n *Node) RunAutopilot(ctx context.Context, o AutopilotOptions) error {
	p := &autopilotDelegate{n: n, o: o, lastSeen: map[raft.ServerID]time.Time{}}
	ap := autopilot.New(n.raft, p, autopilot.WithLogger(newLogger(n.log)), autopilot.WithPromoter(&promoter{delegate: p}),
		autopilot.WithUpdateInterval(autopilotInterval), autopilot.WithReconcileInterval(autopilotInterval))
	ap.Start(ctx)
	<-ctx.Done()
	<-ap.Stop()
	return nil
}

// autopilotDelegate supplies cluster information to autopilot.
type autopilotDelegate struct {
	n *Node
	o AutopilotOptions

	mu sync.Mutex
	// lastSeen is when each member last responded or was first observed.
	lastSeen map[raft.ServerID]time.Time
}

// AutopilotConfig implements autopilot.ApplicationIntegration.
func (p *autopilotDelegate) AutopilotConfig() *autopilot.Config {
	return &autopilot.Config{
		CleanupDeadServers: p.o.DeadAfter > 0, LastContactThreshold: p.o.LastContact, MaxTrailingLogs: p.o.MaxTrailing,
		MinQuorum: p.o.MinQuorum, ServerStabilizationTime: p.o.Stabilization,
	}
}

// NotifyState implements autopilot.ApplicationIntegration. It is a no-op because the members API reports health.
func (*autopilotDelegate) NotifyState(*autopilot.State) {}

// KnownServers implements autopilot.ApplicationIntegration.
func (p *autopilotDelegate) KnownServers() map[raft.ServerID]*autopilot.Server {
	out := map[raft.ServerID]*autopilot.Server{}
	for _, k := range p.o.Members() {
		id := raft.ServerID(k.ID)
		s := &autopilot.Server{
			ID: id, Name: string(k.ID), Address: raft.ServerAddress(k.Address), NodeStatus: autopilot.NodeAlive,
			RaftVersion: int(raft.ProtocolVersionMax), IsLeader: k.ID == p.n.member && p.n.IsLeader(),
			NodeType: autopilot.NodeVoter,
		}
		if k.Nonvoter {
			s.NodeType = nodeNonvoter
		}
		if p.o.DeadAfter > 0 && p.unreachableFor(id) > p.o.DeadAfter {
			s.NodeStatus = autopilot.NodeFailed
		}
		out[id] = s
	}
	return out
}

// unreachableFor returns the time since the member last responded.
func (p *autopilotDelegate) unreachableFor(id raft.ServerID) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if id == raft.ServerID(p.n.member) {
		return 0
	}
	last, ok := p.lastSeen[id]
	if !ok {
		last = time.Now()
		p.lastSeen[id] = last
	}
	return time.Since(last)
}

// FetchServerStats implements autopilot.ApplicationIntegration. A member that does not respond is reported as unhealthy
// immediately, regardless of its earlier stats.
func (p *autopilotDelegate) FetchServerStats(
	ctx context.Context, servers map[raft.ServerID]*autopilot.Server,
) map[raft.ServerID]*autopilot.ServerStats {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), statsTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	out := map[raft.ServerID]*autopilot.ServerStats{}
	for id := range servers {
		wg.Go(func() {
			s := p.fetchStats(ctx, id)
			mu.Lock()
			defer mu.Unlock()
			out[id] = s
		})
	}
	wg.Wait()
	return out
}

func (p *autopilotDelegate) fetchStats(ctx context.Context, id raft.ServerID) *autopilot.ServerStats {
	if id == raft.ServerID(p.n.member) {
		s := p.n.Stats()
		return &autopilot.ServerStats{LastTerm: s.LastTerm, LastIndex: s.LastIndex}
	}
	s, err := p.o.Stats(ctx, fleet.MemberID(id))
	if err != nil || s.LastContact.IsZero() {
		return &autopilot.ServerStats{LastContact: p.o.LastContact + p.unreachableFor(id) + 1}
	}
	p.mu.Lock()
	p.lastSeen[id] = time.Now()
	p.mu.Unlock()
	return &autopilot.ServerStats{
		LastContact: max(0, time.Since(s.LastContact)), LastTerm: s.LastTerm, LastIndex: s.LastIndex,
	}
}

// RemoveFailedServer implements autopilot.ApplicationIntegration.
func (p *autopilotDelegate) RemoveFailedServer(s *autopilot.Server) { p.o.Remove(fleet.MemberID(s.ID)) }

// nodeNonvoter is the node type of a permanent nonvoter.
const nodeNonvoter autopilot.NodeType = "nonvoter"

// promoter extends autopilot.StablePromoter with permanent nonvoters.
type promoter struct {
	autopilot.StablePromoter
	delegate *autopilotDelegate
}

// GetNodeTypes implements autopilot.Promoter.
func (p *promoter) GetNodeTypes(_ *autopilot.Config, s *autopilot.State) map[raft.ServerID]autopilot.NodeType {
	types := map[raft.ServerID]autopilot.NodeType{}
	known := p.delegate.KnownServers()
	for id := range s.Servers {
		types[id] = nodeNonvoter // unknown members are never promoted
		if k, ok := known[id]; ok {
			types[id] = k.NodeType
		}
	}
	return types
}

// CalculatePromotionsAndDemotions implements autopilot.Promoter. Autopilot treats every member as stable until it has
// itself run for the stabilization time. Stability is checked again here so that a new leader does not promote a
// flapping member, whose failure could block writes.
func (p *promoter) CalculatePromotionsAndDemotions(c *autopilot.Config, s *autopilot.State) autopilot.RaftChanges {
	var changes autopilot.RaftChanges
	for _, id := range p.StablePromoter.CalculatePromotionsAndDemotions(c, s).Promotions {
		srv := s.Servers[id]
		if srv.Server.NodeType == autopilot.NodeVoter && srv.Health.IsStable(time.Now(), c.ServerStabilizationTime) {
			changes.Promotions = append(changes.Promotions, id)
		}
	}
	for _, k := range p.delegate.o.Members() {
		id := raft.ServerID(k.ID)
		if srv, ok := s.Servers[id]; ok && k.Nonvoter && srv.State == autopilot.RaftVoter {
			changes.Demotions = append(changes.Demotions, id)
		}
	}
	return changes
}

// FilterFailedServerRemovals implements autopilot.Promoter. It retains servers that are in the Raft configuration but
// not in the member list. They are joining or leaving, and the leader completes those operations.
func (*promoter) FilterFailedServerRemovals(
	_ *autopilot.Config, _ *autopilot.State, failed *autopilot.FailedServers,
) *autopilot.FailedServers {
	failed.StaleVoters, failed.StaleNonVoters = nil, nil
	return failed
}

// IsPotentialVoter implements autopilot.Promoter.
func (*promoter) IsPotentialVoter(t autopilot.NodeType) bool { return t == autopilot.NodeVoter }

// lastTerm returns the term of the last log entry.
func lastTerm(stats map[string]string) uint64 {
	t, _ := strconv.ParseUint(stats["last_log_term"], 10, 64) // 0 if missing or malformed
	return t
}
