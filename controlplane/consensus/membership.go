package consensus

import (
	"context"
	"fmt"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/edgefleet/edgefleet/fleet"
)

// Suffrage indicates whether a server votes.
type Suffrage string

// Suffrage values.
const (
	Voter    Suffrage = "voter"
	Nonvoter Suffrage = "nonvoter"
)

// Server is a member in the Raft configuration.
type Server struct {
	ID       fleet.MemberID
	Address  string
	Suffrage Suffrage
}

// Servers returns the latest local Raft configuration, in order. It may not be committed yet.
func (n *Node) Servers() ([]Server, error) {
	var out []Server
	for _, s := range n.configuration().Servers {
		suffrage := Nonvoter
		if s.Suffrage == raft.Voter {
			suffrage = Voter
		}
		out = append(out, Server{ID: fleet.MemberID(s.ID), Address: string(s.Address), Suffrage: suffrage})
	}
	return out, nil
}

func (n *Node) configuration() raft.Configuration {
	// GetConfiguration reads from memory and cannot fail.
	return n.raft.GetConfiguration().Configuration()
}

// AddVoter adds a voter, promotes a nonvoter, or updates a member's address. It is idempotent and returns once the
// change is committed, possibly before a new member has caught up. It must be called on the leader. Errors are as for
// Apply, plus fleet.ErrConflict if another member has the address.
func (n *Node) AddVoter(ctx context.Context, id fleet.MemberID, addr string) error {
	return n.addServer(ctx, id, addr, Voter)
}

// AddNonvoter is like AddVoter, but a new member replicates the log without voting. It never demotes a voter.
func (n *Node) AddNonvoter(ctx context.Context, id fleet.MemberID, addr string) error {
	return n.addServer(ctx, id, addr, Nonvoter)
}

func (n *Node) addServer(ctx context.Context, id fleet.MemberID, addr string, suffrage Suffrage) error {
	if err := fleet.ValidateID("member", id); err != nil {
		return err
	}
	servers, err := n.Servers()
	if err != nil {
		return err
	}
	for _, s := range servers {
		switch {
		case s.ID == id && s.Address == addr && (s.Suffrage == suffrage || suffrage == Nonvoter):
			return n.confirmCommitted(ctx, "add member")
		case s.ID != id && s.Address == addr:
			return fleet.NewError(fleet.ErrConflict, "address",
				"address %s belongs to member %s: remove that member first or use another address", addr, s.ID)
		}
	}
	return n.changeConfiguration(ctx, "add member", func() raft.Future {
		server, address := raft.ServerID(id), raft.ServerAddress(addr)
		if suffrage == Voter {
			return n.raft.AddVoter(server, address, 0, timeoutOf(ctx))
		}
		return n.raft.AddNonvoter(server, address, 0, timeoutOf(ctx))
	})
}

// Remove removes a member from the configuration, if present. Removing the last voter fails with fleet.ErrConflict. A
// leader never removes itself. It transfers leadership and returns fleet.ErrNotLeader so that the caller retries on the
// new leader, or returns the transfer error. In both cases the configuration is unchanged.
func (n *Node) Remove(ctx context.Context, id fleet.MemberID) error {
	servers, err := n.Servers()
	if err != nil {
		return err
	}
	known, voters := false, 0
	for _, s := range servers {
		known = known || s.ID == id
		if s.Suffrage == Voter && s.ID != id {
			voters++
		}
	}
	if !known {
		return n.confirmCommitted(ctx, "remove member")
	}
	if voters == 0 {
		return fleet.NewError(fleet.ErrConflict, "member",
			"member %s is the last voter: add another voter before removing it", id)
	}
	if id == n.member {
		return n.stepDownForRemoval(ctx)
	}
	return n.changeConfiguration(ctx, "remove member", func() raft.Future {
		return n.raft.RemoveServer(raft.ServerID(id), 0, timeoutOf(ctx))
	})
}

// stepDownForRemoval transfers leadership so that the next leader can remove this member. If a leader of two voters
// removed itself and crashed before replicating the entry, neither could win an election. The remaining voter's log
// would be too short, and the old leader would no longer be a voter (Raft thesis, section 4.2.2).
func (n *Node) stepDownForRemoval(ctx context.Context) error {
	if err := n.TransferLeadership(ctx, ""); err != nil {
		return fmt.Errorf("remove leader %s: %w", n.member, err)
	}
	return n.translateError("remove member", raft.ErrNotLeader)
}

// confirmCommitted commits a barrier to verify that the local view is current and committed.
func (n *Node) confirmCommitted(ctx context.Context, op string) error {
	if err := n.Barrier(ctx); err != nil {
		return fmt.Errorf("%s: %w", op, err)
	}
	return nil
}

func (n *Node) changeConfiguration(ctx context.Context, op string, start func() raft.Future) error {
	err := n.propose(ctx, start)
	if err == nil {
		return nil
	}
	// Raft has no sentinel error for an invalid configuration, which a concurrent change can cause.
	if text := err.Error(); strings.HasPrefix(text, "found duplicate") || strings.HasPrefix(text, "need at least one voter") {
		return fleet.NewError(fleet.ErrConflict, "member", "%s: %v", op, err)
	}
	return n.translateWriteError(op, err)
}
