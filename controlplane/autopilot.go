package controlplane

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/tls/mtls"
)

func (a Autopilot) validate() error {
	switch {
	case a.Stabilization < 0 || a.Stabilization > time.Hour:
		return fleet.Invalid("autopilot.stabilization", "%s is not between 0s and 1h", a.Stabilization)
	case a.LastContact < 100*time.Millisecond || a.LastContact > time.Minute:
		return fleet.Invalid("autopilot.last_contact", "%s is not between 100ms and 1m", a.LastContact)
	case a.MaxTrailing < 1:
		return fleet.Invalid("autopilot.max_trailing", "must be at least 1, got %d", a.MaxTrailing)
	case a.MinQuorum < 1:
		return fleet.Invalid("autopilot.min_quorum", "must be at least 1, got %d", a.MinQuorum)
	case a.DeadAfter < time.Minute:
		return fleet.Invalid("autopilot.dead_after", "%s is too short for a reboot: use at least 1m", a.DeadAfter)
	}
	return nil
}

// autopilot is the leader loop that promotes and removes members.
func (m *member) autopilot(ctx context.Context) error {
	o := consensus.AutopilotOptions{
		Members: m.knownMembers, Stabilization: m.config.Autopilot.Stabilization, LastContact: m.config.Autopilot.LastContact,
		MaxTrailing: uint64(m.config.Autopilot.MaxTrailing), MinQuorum: uint(m.config.Autopilot.MinQuorum),
		Stats: func(ctx context.Context, id fleet.MemberID) (consensus.Stats, error) {
			other, ok := m.state.Read().Member(id)
			if !ok {
				return consensus.Stats{}, fleet.NewError(fleet.ErrNotFound, "member", "member %s does not exist", id)
			}
			s, err := m.stats(ctx, other)
			if err != nil {
				return consensus.Stats{}, err
			}
			out := consensus.Stats{LastIndex: s.LastIndex, LastTerm: s.LastTerm}
			if s.LastContactMS != nil {
				out.LastContact = time.Now().Add(-time.Duration(*s.LastContactMS) * time.Millisecond)
			}
			return out, nil
		},
	}
	if m.config.Autopilot.RemoveDead {
		o.DeadAfter = m.config.Autopilot.DeadAfter
	}
	dead := make(chan fleet.MemberID, 1)
	o.Remove = func(id fleet.MemberID) {
		select {
		case dead <- id:
		default: // a removal is in progress; autopilot will report this member again
		}
	}
	return runAll(ctx, func(ctx context.Context) error { return m.node.RunAutopilot(ctx, o) }, func(ctx context.Context) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case id := <-dead:
				if err := m.removeDead(ctx, id); err != nil && ctx.Err() == nil {
					m.tel.Logger.WarnContext(ctx, "failed to remove dead member", "member", id, "err", err)
				}
			}
		}
	})
}

func (m *member) knownMembers() []consensus.KnownMember {
	var out []consensus.KnownMember
	for _, other := range m.state.Read().Members() {
		out = append(out, consensus.KnownMember{ID: other.ID, Address: other.Raft, Nonvoter: other.Nonvoter})
	}
	return out
}

// removeDead removes a member that has been unreachable for too long. Autopilot only probes the API, so a member whose
// Raft port is reachable still votes and is left to the operator.
func (m *member) removeDead(ctx context.Context, id fleet.MemberID) error {
	if other, ok := m.state.Read().Member(id); ok && m.raft.probeRaft(ctx, other.Raft) == nil {
		return fleet.NewError(fleet.ErrConflict, "member", "the API of member %s at %s has been unreachable for %s, but its Raft port is reachable: inspect the member or remove it manually", id, other.API, m.config.Autopilot.DeadAfter)
	}
	m.tel.Logger.WarnContext(ctx, "removing dead member", "member", id, "silent_for", m.config.Autopilot.DeadAfter)
	return m.raft.Remove(ctx, id, func() error {
		h := leader.Header("autopilot", utcNow())
		h.Reason = "unreachable for " + m.config.Autopilot.DeadAfter.String()
		_, err := m.raft.Propose(ctx, h, command.MemberRetire{ID: id})
		return err
	})
}

// completeRemovals removes members from Raft that were already removed from the state, in case a previous leader
// crashed between the two steps.
func (m *member) completeRemovals(ctx context.Context) error {
	for {
		ws := m.state.Watch(state.Members, state.RemovedMembers)
		v := m.state.Read()
		removed := map[fleet.MemberID]bool{}
		for _, r := range v.RemovedMembers() {
			_, rejoined := v.Member(r.ID)
			removed[r.ID] = !rejoined
		}
		suffrage, err := m.raft.Suffrage()
		if err != nil {
			return err
		}
		for id := range suffrage {
			if removed[id] {
				if err := m.raft.Remove(ctx, id, nil); err != nil {
					return err
				}
			}
		}
		if err := ws.WatchCtx(ctx); err != nil {
			return nil
		}
	}
}

// disconnectRemoved closes the Raft connections of removed members.
func (m *member) disconnectRemoved(ctx context.Context) error {
	for {
		ws := m.state.Watch(state.RemovedMembers)
		m.node.Recheck()
		if err := ws.WatchCtx(ctx); err != nil {
			return nil
		}
	}
}

// allowMember authorizes any member of this cluster that is not known to be removed. Unknown members are allowed
// because, after a long outage, this member may have to catch up from members that joined in the meantime.
func (m *member) allowMember(id fleet.Identity) error {
	if err := mtls.MembersOnly(m.trust.Cluster)(id); err != nil {
		return err
	}
	if _, removed := m.state.Read().RemovedMember(id.Member, id.Join); removed {
		return fleet.NewError(fleet.ErrDenied, "identity", "member %s was removed from cluster %s", id.Member, id.Cluster)
	}
	return nil
}

// maxStatsBytes limits the size of a stats response.
const maxStatsBytes = 4 << 10

// stats returns the Raft statistics of a member, using its API unless it is this member.
func (m *member) stats(ctx context.Context, other fleet.Member) (apiv1.RaftStats, error) {
	if other.ID == m.config.Member {
		return m.localStats(), nil
	}
	var s apiv1.RaftStats
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+other.API+"/v1/cluster/stats", http.NoBody)
	if err != nil {
		return s, fleet.Invalid("api", "invalid address of member %s: %v", other.ID, err)
	}
	res, err := m.forward.RoundTrip(req)
	if err != nil {
		return s, fleet.NewError(fleet.ErrUnavailable, "api", "the API of member %s at %s is unreachable: %v", other.ID, other.API, err)
	}
	defer func() { _ = res.Body.Close() }() // read-only body
	if res.StatusCode != http.StatusOK {
		return s, fleet.NewError(fleet.ErrUnavailable, "api", "the API of member %s at %s returned %s", other.ID, other.API, res.Status)
	}
	if err := json.NewDecoder(io.LimitReader(res.Body, maxStatsBytes)).Decode(&s); err != nil {
		return s, fleet.NewError(fleet.ErrUnavailable, "api", "invalid response from member %s: %v", other.ID, err)
	}
	return s, nil
}

func (m *member) localStats() apiv1.RaftStats {
	s := m.node.Stats()
	out := apiv1.RaftStats{
		Member: m.config.Member, State: s.State, Term: s.Term, LastTerm: s.LastTerm, LastIndex: s.LastIndex, Commit: s.Commit, Applied: s.Applied,
		Sandbox: m.sandbox,
	}
	if m.kek != nil {
		out.KEKs = m.kek.Names()
	}
	if !s.LastContact.IsZero() {
		ms := time.Since(s.LastContact).Milliseconds()
		out.LastContactMS = &ms
	}
	return out
}
