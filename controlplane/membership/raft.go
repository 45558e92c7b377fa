// Package membership manages a member's place in the Raft cluster.
//
//   - [Raft] proposes commands, and admits and removes members.
//   - [Announcer] registers the member's addresses with the leader.
//   - [Autopilot] runs on the leader. It promotes new members and removes dead ones.
//
// The member list in the replicated state is authoritative. A member is removed from the state first and from the Raft
// configuration second, so any later leader can complete the removal.
package membership

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/fsm"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

// probeTimeout limits one probe of a member's Raft port.
const probeTimeout = 3 * time.Second

// RaftOptions configures a [Raft].
type RaftOptions struct {
	Node   *consensus.Node
	Member fleet.MemberID
	// State provides the member list. It may be nil in a single-member cluster.
	State *state.Store
	// TLS authenticates this member to other members' Raft ports.
	TLS *tls.Config
}

// Raft is a member's interface to its consensus node. It proposes commands and changes the Raft configuration.
type Raft struct {
	opts RaftOptions
	// mu serializes admission and removal, so that an in-flight announcement cannot re-add a removed member.
	mu sync.Mutex
}

// NewRaft returns a Raft.
func NewRaft(o RaftOptions) *Raft { return &Raft{opts: o} }

// Propose commits a command and returns the state machine's result.
func (r *Raft) Propose(ctx context.Context, h command.Header, b command.Body) (any, error) {
	if err := command.CheckSupported(b.Type(), r.members); err != nil {
		return nil, err
	}
	entry, err := command.Encode(h, b)
	if err != nil {
		return nil, err
	}
	result, _, err := r.opts.Node.Apply(ctx, entry)
	if err != nil {
		return nil, err
	}
	applied, ok := result.(fsm.Result)
	if !ok {
		return nil, fmt.Errorf("apply %s: unexpected result %T", b.Type(), result)
	}
	if applied.Err != nil {
		return nil, applied.Err
	}
	return applied.Object, nil
}

// members returns the members that must be able to decode a proposed command.
func (r *Raft) members() []fleet.Member {
	if r.opts.State == nil {
		return nil // no other members yet
	}
	return r.opts.State.Read().Members()
}

// ReadIndex waits until the local state includes everything committed before the call.
func (r *Raft) ReadIndex(ctx context.Context) (uint64, error) { return r.opts.Node.ReadIndex(ctx) }

// WaitCaughtUp waits until the leader has applied all entries committed in earlier terms.
func (r *Raft) WaitCaughtUp(ctx context.Context) error { return r.opts.Node.WaitCaughtUp(ctx) }

// Leader returns the ID of the leader and whether it is this member.
func (r *Raft) Leader() (fleet.MemberID, bool) {
	id, _, ok := r.opts.Node.Leader()
	if !ok {
		return "", false
	}
	return id, id == r.opts.Member && r.opts.Node.IsLeader()
}

// Status returns the Raft term and last log index.
func (r *Raft) Status() (term, index uint64) {
	s := r.opts.Node.Stats()
	return s.Term, s.LastIndex
}

// Suffrage returns the suffrage of each member in the Raft configuration.
func (r *Raft) Suffrage() (map[fleet.MemberID]string, error) {
	servers, err := r.opts.Node.Servers()
	if err != nil {
		return nil, err
	}
	m := map[fleet.MemberID]string{}
	for _, s := range servers {
		m[s.ID] = string(s.Suffrage)
	}
	return m, nil
}

// VoterCount returns the number of voters.
func (r *Raft) VoterCount() int {
	n := 0
	servers, _ := r.opts.Node.Servers() // an error yields zero voters, so no events are acknowledged
	for _, s := range servers {
		if s.Suffrage == consensus.Voter {
			n++
		}
	}
	return n
}

// Admit adds a member to the Raft configuration as a nonvoter or updates its address, provided that validate succeeds.
// Autopilot promotes the member later. Admit rejects a member whose Raft port is unreachable, because it would never be
// promoted and the operator would see no error.
func (r *Raft) Admit(ctx context.Context, id fleet.MemberID, addr string, validate func() error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := validate(); err != nil {
		return err
	}
	servers, err := r.opts.Node.Servers()
	if err != nil {
		return err
	}
	for _, s := range servers {
		if s.ID == id && s.Address == addr {
			return r.opts.Node.AddNonvoter(ctx, id, addr) // confirms that the configuration is committed
		}
	}
	if err := r.probeRaft(ctx, addr); err != nil {
		return fleet.NewError(fleet.ErrConflict, "raft",
			"the Raft port of member %s at %s cannot be reached from leader %s: open the port between all members (%v)",
			id, addr, r.opts.Member, err)
	}
	return r.opts.Node.AddNonvoter(ctx, id, addr)
}

// TransferLeadership transfers leadership to the given voter, or to any voter if to is empty.
func (r *Raft) TransferLeadership(ctx context.Context, to fleet.MemberID) error {
	return r.opts.Node.TransferLeadership(ctx, to)
}

// probeRaft completes a TLS handshake with another member's Raft port.
func (r *Raft) probeRaft(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := (&tls.Dialer{Config: r.opts.TLS}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	return conn.Close()
}

// Remove removes a member from the cluster. It requires a majority of the remaining voters to be reachable, because the
// cluster would otherwise lose quorum irreversibly. retire, if not nil, first removes the member from the state. From
// then on the member cannot rejoin, and any later leader completes the removal.
func (r *Raft) Remove(ctx context.Context, id fleet.MemberID, retire func() error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	servers, err := r.opts.Node.Servers()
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
		if s.ID != r.opts.Member && r.probeRaft(ctx, s.Address) != nil {
			unreachable = append(unreachable, string(s.ID))
		}
	}
	if len(unreachable) > 0 && 2*len(unreachable) >= remaining {
		return fleet.NewError(fleet.ErrConflict, "member",
			"removing member %s would leave %d voters, and %s cannot be reached: start or remove the unreachable "+
				"members first to avoid losing quorum", id, remaining, strings.Join(unreachable, ", "))
	}
	if found && remaining == 0 {
		return fleet.NewError(fleet.ErrConflict, "member",
			"member %s is the last voter: add another voter before removing it", id)
	}
	if retire != nil {
		if err := retire(); err != nil {
			return err
		}
	}
	return r.opts.Node.Remove(ctx, id)
}

// Voters returns the sorted IDs of the voters, or nil if the configuration cannot be read.
func (r *Raft) Voters() []fleet.MemberID {
	suffrage, err := r.Suffrage()
	var ids []fleet.MemberID
	for id, s := range suffrage {
		if s == "voter" {
			ids = append(ids, id)
		}
	}
	if err != nil {
		return nil
	}
	slices.Sort(ids)
	return ids
}

// Stats returns the Raft statistics of this member. The fields that do not come from Raft are empty.
func (r *Raft) Stats() apiv1.RaftStats {
	s := r.opts.Node.Stats()
	out := apiv1.RaftStats{
		Member: r.opts.Member, State: s.State, Term: s.Term, LastTerm: s.LastTerm, LastIndex: s.LastIndex,
		Commit: s.Commit, Applied: s.Applied,
	}
	if !s.LastContact.IsZero() {
		ms := time.Since(s.LastContact).Milliseconds()
		out.LastContactMS = &ms
	}
	return out
}

// SinceLeaderContact returns the time since the last contact with a leader. It is 0 on the leader, and counts from
// started until the first contact.
func (r *Raft) SinceLeaderContact(started time.Time) time.Duration {
	switch s := r.opts.Node.Stats(); {
	case s.State == "leader":
		return 0
	case s.LastContact.IsZero():
		return time.Since(started)
	default:
		return time.Since(s.LastContact)
	}
}

// leaderlessTimeout is how long a member stays ready without a leader. It is longer than an election.
const leaderlessTimeout = 2 * time.Second

// WatchLeader maintains the "leader" readiness check until ctx is done.
func (r *Raft) WatchLeader(ctx context.Context, health *observability.Health) error {
	tick := time.NewTicker(leaderlessTimeout / 4)
	defer tick.Stop()
	last := time.Now()
	for {
		if id, _ := r.Leader(); id != "" {
			last = time.Now()
		}
		var err error
		if time.Since(last) > leaderlessTimeout {
			err = fleet.NewError(fleet.ErrUnavailable, "leader",
				"no leader: a majority of the voters is down or unreachable on the Raft port; stale reads, DNS and "+
					"polls are still served")
		}
		health.Set("leader", err)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// DisconnectRemoved closes the Raft connections of removed members.
func (r *Raft) DisconnectRemoved(ctx context.Context) error {
	for {
		ws := r.opts.State.Watch(state.RemovedMembers)
		r.opts.Node.Recheck()
		if err := ws.WatchCtx(ctx); err != nil {
			return nil
		}
	}
}

// Authorize admits any member of the cluster that is not known to be removed. Unknown members are allowed because,
// after a long outage, this member may have to catch up from members that joined in the meantime.
func Authorize(cluster fleet.ClusterID, s *state.Store) mtls.Allow {
	return func(id fleet.Identity) error {
		if err := mtls.MembersOnly(cluster)(id); err != nil {
			return err
		}
		if _, removed := s.Read().RemovedMember(id.Member, id.Join); removed {
			return fleet.NewError(fleet.ErrDenied, "identity", "member %s was removed from cluster %s", id.Member, id.Cluster)
		}
		return nil
	}
}
