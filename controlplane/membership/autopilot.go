package membership

import (
	"context"
	"log/slog"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/consensus"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// StatsSource provides the Raft statistics of any member.
type StatsSource interface {
	Stats(ctx context.Context, m fleet.Member) (apiv1.RaftStats, error)
}

// Autopilot provides the leader loops that maintain the Raft configuration.
type Autopilot struct {
	State *state.Store
	Raft  *Raft
	Peers StatsSource
	// Stabilization, LastContact, MaxTrailing and MinQuorum are described by [consensus.AutopilotOptions].
	Stabilization, LastContact time.Duration
	MaxTrailing                uint64
	MinQuorum                  uint
	// DeadAfter is how long a member must be unreachable before it is removed. Zero disables removal.
	DeadAfter time.Duration
	Logger    *slog.Logger
	Now       func() time.Time
}

// Run promotes and removes members until ctx is done.
func (a *Autopilot) Run(ctx context.Context) error {
	o := consensus.AutopilotOptions{
		Members: a.knownMembers, Stabilization: a.Stabilization, LastContact: a.LastContact,
		MaxTrailing: a.MaxTrailing, MinQuorum: a.MinQuorum, DeadAfter: a.DeadAfter,
		Stats: func(ctx context.Context, id fleet.MemberID) (consensus.Stats, error) {
			other, ok := a.State.Read().Member(id)
			if !ok {
				return consensus.Stats{}, fleet.NewError(fleet.ErrNotFound, "member", "member %s does not exist", id)
			}
			s, err := a.Peers.Stats(ctx, other)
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
	dead := make(chan fleet.MemberID, 1)
	o.Remove = func(id fleet.MemberID) {
		select {
		case dead <- id:
		default: // a removal is in progress; autopilot will report this member again
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return a.Raft.opts.Node.RunAutopilot(ctx, o) })
	g.Go(func() error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case id := <-dead:
				if err := a.removeDead(ctx, id); err != nil && ctx.Err() == nil {
					a.Logger.WarnContext(ctx, "failed to remove dead member", "member", id, "err", err)
				}
			}
		}
	})
	return g.Wait()
}

func (a *Autopilot) knownMembers() []consensus.KnownMember {
	var out []consensus.KnownMember
	for _, other := range a.State.Read().Members() {
		out = append(out, consensus.KnownMember{ID: other.ID, Address: other.Raft, Nonvoter: other.Nonvoter})
	}
	return out
}

// removeDead removes a member that has been unreachable for too long. Autopilot only probes the API. If the member's
// Raft port is reachable, it may still vote, so removeDead returns an error and leaves the decision to the operator.
func (a *Autopilot) removeDead(ctx context.Context, id fleet.MemberID) error {
	if other, ok := a.State.Read().Member(id); ok && a.Raft.probeRaft(ctx, other.Raft) == nil {
		return fleet.NewError(fleet.ErrConflict, "member",
			"the API of member %s at %s has been unreachable for %s, but its Raft port is reachable: inspect the "+
				"member or remove it manually", id, other.API, a.DeadAfter)
	}
	a.Logger.WarnContext(ctx, "removing dead member", "member", id, "unreachable_for", a.DeadAfter)
	return a.Raft.Remove(ctx, id, func() error {
		h := leader.Header("autopilot", a.Now())
		h.Reason = "unreachable for " + a.DeadAfter.String()
		_, err := a.Raft.Propose(ctx, h, command.MemberRetire{ID: id})
		return err
	})
}

// CompleteRemovals removes members from Raft that were already removed from the state, in case a previous leader
// crashed between the two steps.
func (a *Autopilot) CompleteRemovals(ctx context.Context) error {
	for {
		ws := a.State.Watch(state.Members, state.RemovedMembers)
		v := a.State.Read()
		removed := map[fleet.MemberID]bool{}
		for _, r := range v.RemovedMembers() {
			_, rejoined := v.Member(r.ID)
			removed[r.ID] = !rejoined
		}
		suffrage, err := a.Raft.Suffrage()
		if err != nil {
			return err
		}
		for id := range suffrage {
			if removed[id] {
				if err := a.Raft.Remove(ctx, id, nil); err != nil {
					return err
				}
			}
		}
		if err := ws.WatchCtx(ctx); err != nil {
			return nil
		}
	}
}
