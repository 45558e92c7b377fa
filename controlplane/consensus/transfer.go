package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

// drainTimeout limits how long a leadership transfer waits for in-flight proposals.
const drainTimeout = time.Second

// probeTimeout limits the connection attempt to a transfer target.
const probeTimeout = 500 * time.Millisecond

// TransferLeadership transfers leadership to the given voter and returns once this member has stepped down. If to is
// empty, it prefers the most up-to-date voter and falls back to the others.
//
// In-flight proposals are committed first and new proposals block, so a transfer never causes ErrOutcomeUnknown.
// Blocked proposals fail with fleet.ErrNotLeader after a successful transfer and proceed after a failed transfer.
//
// It returns fleet.ErrUnavailable if this member is not the leader or no member took over, fleet.ErrNotFound if the
// target does not exist, and fleet.ErrConflict if the target cannot be the leader.
func (n *Node) TransferLeadership(ctx context.Context, to fleet.MemberID) error {
	if !n.IsLeader() {
		return n.translateError("transfer leadership", raft.ErrNotLeader)
	}
	if to == n.member {
		return nil
	}
	targets, all, err := n.transferTargets(to)
	if err != nil {
		return err
	}
	if err := n.gate.closeAndDrain(ctx, n.closing); err != nil {
		return err
	}
	defer n.gate.open()
	var attempts []func() raft.Future
	if to == "" && all {
		attempts = append(attempts, func() raft.Future { return n.raft.LeadershipTransfer() })
	}
	for _, s := range targets {
		attempts = append(attempts, func() raft.Future { return n.raft.LeadershipTransferToServer(s.ID, s.Address) })
	}
	for _, start := range attempts {
		if err = n.await(ctx, start, nil); err == nil || !n.IsLeader() || ctx.Err() != nil {
			break
		}
	}
	if err != nil && n.IsLeader() {
		return n.translateError("transfer leadership", err)
	}
	return nil
}

// transferTargets returns the eligible voters that are reachable, and whether all eligible voters are. Unreachable
// voters are skipped because Raft rejects proposals for seconds while it waits for a target.
func (n *Node) transferTargets(to fleet.MemberID) (reached []raft.Server, all bool, err error) {
	var others []raft.Server
	for _, s := range n.configuration().Servers {
		switch {
		case s.ID == raft.ServerID(n.member), to != "" && s.ID != raft.ServerID(to):
		case s.Suffrage == raft.Voter:
			others = append(others, s)
		case to != "":
			return nil, false, fleet.NewError(fleet.ErrConflict, "member",
				"member %s is a nonvoter and cannot be the leader: choose a voter", to)
		}
	}
	switch {
	case len(others) > 0:
	case to != "":
		return nil, false, fleet.NewError(fleet.ErrNotFound, "member",
			"member %s does not exist: list the members with 'fleetctl cluster members'", to)
	default:
		return nil, false, fleet.NewError(fleet.ErrConflict, "member",
			"member %s is the only voter: add another voter before transferring leadership", n.member)
	}
	if reached = n.reachable(others); len(reached) == 0 {
		return nil, false, fleet.NewError(fleet.ErrUnavailable, "member",
			"no transfer target is reachable on its Raft port: check that the members are running and that the "+
				"firewall allows the port")
	}
	return reached, len(reached) == len(others), nil
}

// reachable returns the servers that accept a connection on their Raft port.
func (n *Node) reachable(servers []raft.Server) []raft.Server {
	if n.backend.dial == nil {
		return servers
	}
	connected := make([]bool, len(servers))
	var probes sync.WaitGroup
	for i, s := range servers {
		probes.Go(func() {
			conn, err := n.backend.dial(s.Address, probeTimeout)
			if connected[i] = err == nil; connected[i] {
				_ = conn.Close() // only a probe
			}
		})
	}
	probes.Wait()
	var out []raft.Server
	for i, s := range servers {
		if connected[i] {
			out = append(out, s)
		}
	}
	return out
}

// proposalGate blocks proposals during a leadership transfer.
type proposalGate struct {
	mu       sync.Mutex
	inFlight int
	// reopened is closed when the gate reopens. It is nil while the gate is open.
	reopened chan struct{}
	// drained is closed when inFlight reaches zero. It is nil if there is no waiter.
	drained chan struct{}
}

// enter waits until the gate is open. On success, the caller must call leave.
func (g *proposalGate) enter(ctx context.Context, closing <-chan struct{}) error {
	for {
		g.mu.Lock()
		reopened := g.reopened
		if reopened == nil {
			g.inFlight++
		}
		g.mu.Unlock()
		if reopened == nil {
			return nil
		}
		select {
		case <-reopened:
		case <-ctx.Done():
			return ctx.Err()
		case <-closing:
			return raft.ErrRaftShutdown
		}
	}
}

func (g *proposalGate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inFlight--
	if g.inFlight == 0 && g.drained != nil {
		close(g.drained)
		g.drained = nil
	}
}

// closeAndDrain closes the gate and waits for in-flight proposals. It reopens the gate if they do not finish.
func (g *proposalGate) closeAndDrain(ctx context.Context, closing <-chan struct{}) error {
	g.mu.Lock()
	if g.reopened != nil {
		g.mu.Unlock()
		return fleet.NewError(fleet.ErrConflict, "member",
			"a leadership transfer is already in progress: see 'fleetctl cluster status'")
	}
	g.reopened = make(chan struct{})
	if g.inFlight == 0 {
		g.mu.Unlock()
		return nil
	}
	drained := make(chan struct{})
	g.drained = drained
	g.mu.Unlock()
	timeout := time.NewTimer(drainTimeout)
	defer timeout.Stop()
	var err error
	select {
	case <-drained:
		return nil
	case <-timeout.C:
		err = errors.New("timed out waiting for pending changes to commit")
	case <-ctx.Done():
		err = ctx.Err()
	case <-closing:
		err = errClosed
	}
	g.open()
	return fmt.Errorf("transfer leadership: %w: %w", fleet.ErrUnavailable, err)
}

func (g *proposalGate) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.reopened)
	g.reopened, g.drained = nil, nil
}
