package controlplane

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

func (c Config) openConsensus(t trust, allow mtls.Allow, machine raft.FSM, tel *observability.Telemetry) (*consensus.Node, error) {
	return consensus.Open(consensus.Options{
		Dir: c.path("raft"), Member: c.Member, Bind: c.RaftListen, Advertise: c.advertised("").Raft,
		ServerTLS: mtls.ServerTLS(t.source, t.memberCA, allow),
		ClientTLS: t.raftTLS(allow),
		FSM:       machine, Telemetry: tel, ElectionTimeout: c.RaftTimeout, HeartbeatTimeout: c.RaftTimeout, SnapshotBytes: int64(c.SnapshotBytes),
	})
}

// raftTLS returns the TLS configuration for dialing other members' Raft ports.
func (t trust) raftTLS(allow mtls.Allow) *tls.Config {
	return mtls.ClientTLS(t.source, t.memberCA, mtls.MemberServerName(t.Cluster), allow)
}

// proposer adapts the Raft node for the API and the leader loops.
type proposer struct {
	node   *consensus.Node
	member fleet.MemberID
	// state provides the member list. It is nil during bootstrap.
	state *state.Store
	// raftTLS authenticates this member to other members' Raft ports.
	raftTLS *tls.Config
	// membership serializes admission and removal, so that an in-flight announcement cannot re-add a removed member.
	membership *sync.Mutex
}

// Propose commits a command and returns the state machine's result.
func (p proposer) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	if err := command.CheckSupported(b.Type(), p.members); err != nil {
		return nil, err
	}
	entry, err := command.Encode(h, b)
	if err != nil {
		return nil, err
	}
	result, _, err := p.node.Apply(ctx, entry)
	if err != nil {
		return nil, err
	}
	r, ok := result.(fsm.Result)
	if !ok {
		return nil, fmt.Errorf("apply %s: unexpected result %T", b.Type(), result)
	}
	if r.Err != nil {
		return nil, r.Err
	}
	return r.Object, nil
}

// members returns the members that must be able to decode a proposed command.
func (p proposer) members() []fleet.Member {
	if p.state == nil {
		return nil // no other members yet
	}
	return p.state.Read().Members()
}

// ReadIndex waits until the local state includes everything committed before the call.
func (p proposer) ReadIndex(ctx context.Context) (uint64, error) { return p.node.ReadIndex(ctx) }

// WaitCaughtUp waits until the leader has applied all entries committed in earlier terms.
func (p proposer) WaitCaughtUp(ctx context.Context) error { return p.node.WaitCaughtUp(ctx) }

// Leader returns the ID of the leader and whether it is this member.
func (p proposer) Leader() (fleet.MemberID, bool) {
	id, _, ok := p.node.Leader()
	if !ok {
		return "", false
	}
	return id, id == p.member && p.node.IsLeader()
}

// Status returns the Raft term and last log index.
func (p proposer) Status() (term, index uint64) {
	s := p.node.Stats()
	return s.Term, s.LastIndex
}

// Suffrage returns the suffrage of each member in the Raft configuration.
func (p proposer) Suffrage() (map[fleet.MemberID]string, error) {
	servers, err := p.node.Servers()
	if err != nil {
		return nil, err
	}
	m := map[fleet.MemberID]string{}
	for _, s := range servers {
		m[s.ID] = string(s.Suffrage)
	}
	return m, nil
}

// voters returns the number of voters.
func (p proposer) voters() int {
	n := 0
	servers, _ := p.node.Servers() // an error yields zero voters, so no events are acknowledged
	for _, s := range servers {
		if s.Suffrage == consensus.Voter {
			n++
		}
	}
	return n
}

// Admit adds a member to the Raft configuration as a nonvoter or updates its address, provided that validate succeeds.
// It rejects an unreachable member, which would otherwise silently never be promoted. Autopilot promotes the member
// later.
func (p proposer) Admit(ctx context.Context, id fleet.MemberID, addr string, validate func() error) error {
	p.membership.Lock()
	defer p.membership.Unlock()
	if err := validate(); err != nil {
		return err
	}
	servers, err := p.node.Servers()
	if err != nil {
		return err
	}
	for _, s := range servers {
		if s.ID == id && s.Address == addr {
			return p.node.AddNonvoter(ctx, id, addr) // confirms that the configuration is committed
		}
	}
	if err := p.probeRaft(ctx, addr); err != nil {
		return fleet.NewError(fleet.ErrConflict, "raft", "the Raft port of member %s at %s cannot be reached from leader %s: open the port between all members (%v)", id, addr, p.member, err)
	}
	return p.node.AddNonvoter(ctx, id, addr)
}

// TransferLeadership transfers leadership to the given voter, or to any voter if to is empty.
func (p proposer) TransferLeadership(ctx context.Context, to fleet.MemberID) error {
	return p.node.TransferLeadership(ctx, to)
}

// probeRaft completes a TLS handshake with another member's Raft port.
func (p proposer) probeRaft(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := (&tls.Dialer{Config: p.raftTLS}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return conn.Close()
}

// Remove removes a member from the cluster. It requires a majority of the remaining voters to be reachable, because the
// cluster would otherwise lose quorum irreversibly. retire, if not nil, first removes the member from the state. From
// then on the member cannot rejoin, and any later leader completes the removal.
func (p proposer) Remove(ctx context.Context, id fleet.MemberID, retire func() error) error {
	p.membership.Lock()
	defer p.membership.Unlock()
	servers, err := p.node.Servers()
	if err != nil {
		return err
	}
	found, remaining, unreachable := false, 0, []string{}
	for _, s := range servers {
		found = found || s.ID == id
	}
	for _, s := range servers {
		if !found || s.ID == id || s.Suffrage != consensus.Voter {
			continue
		}
		remaining++
		if s.ID != p.member && p.probeRaft(ctx, s.Address) != nil {
			unreachable = append(unreachable, string(s.ID))
		}
	}
	if len(unreachable) > 0 && 2*len(unreachable) >= remaining {
		return fleet.NewError(fleet.ErrConflict, "member", "removing member %s would leave %d voters, and %s cannot be reached: start or remove the unreachable "+
			"members first to avoid losing quorum", id, remaining, strings.Join(unreachable, ", "))
	}
	if found && remaining == 0 {
		return fleet.NewError(fleet.ErrConflict, "member", "member %s is the last voter: add another voter before removing it", id)
	}
	if retire != nil {
		if err := retire(); err != nil {
			return err
		}
	}
	return p.node.Remove(ctx, id)
}
