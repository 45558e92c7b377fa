package membership

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
)

// reannounceAfter is how long a member is without a leader before it checks that it still belongs to the cluster.
const reannounceAfter = 5 * time.Second

// Announcer keeps a member's record in the cluster up to date.
type Announcer struct {
	// Self is the record to register.
	Self  fleet.Member
	State *state.Store
	Raft  *Raft
	// Seeds returns API addresses to try in addition to those of the members in the state.
	Seeds func() []string
	// TLS returns the configuration for requests to other members.
	TLS    func() *tls.Config
	Logger *slog.Logger
}

// Run sends this member's addresses to the cluster until they are registered, and again after reannounceAfter
// without a leader. A removed member receives no Raft traffic, so it learns of its removal here: Run returns
// fleet.ErrDenied, and the member exits.
func (a *Announcer) Run(ctx context.Context) error {
	lastErr := ""
	backoff := retry.NewBackoff(100*time.Millisecond, 5*time.Second)
	for {
		if a.isRegistered() {
			if err := a.awaitLeaderLoss(ctx); err != nil {
				return nil
			}
		}
		err := a.announceOnce(ctx)
		if errors.Is(err, fleet.ErrDenied) {
			return err
		}
		if errors.Is(err, fleet.ErrConflict) && err.Error() != lastErr { // retrying alone will not fix this
			lastErr = err.Error()
			a.Logger.WarnContext(ctx, "leader has not admitted this member yet", "member", a.Self.ID, "err", err)
		} else if err != nil && ctx.Err() == nil {
			a.Logger.DebugContext(ctx, "failed to announce member, retrying", "member", a.Self.ID, "err", err)
		}
		if !backoff.Wait(ctx) {
			return nil
		}
	}
}

func (a *Announcer) isRegistered() bool {
	self := a.Self
	known, ok := a.State.Read().Member(self.ID)
	suffrage, err := a.Raft.Suffrage()
	self.Meta, self.Join = known.Meta, known.Join
	return ok && err == nil && known == self && suffrage[self.ID] != ""
}

// awaitLeaderLoss blocks until there has been no leader for reannounceAfter.
func (a *Announcer) awaitLeaderLoss(ctx context.Context) error {
	tick := time.NewTicker(reannounceAfter / 5)
	defer tick.Stop()
	for last := time.Now(); time.Since(last) < reannounceAfter; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
		if id, _ := a.Raft.Leader(); id != "" {
			last = time.Now()
		}
	}
	return nil
}

func (a *Announcer) announceOnce(ctx context.Context) error {
	addrs := slices.Clone(a.Seeds())
	for _, other := range a.State.Read().Members() {
		if other.ID != a.Self.ID {
			addrs = append(addrs, other.API)
		}
	}
	if leader, _ := a.Raft.Leader(); leader == a.Self.ID {
		addrs = []string{a.Self.API}
	}
	if len(addrs) == 0 {
		return nil
	}
	// Shuffle the addresses, because any given peer may also be without a leader.
	rand.Shuffle(len(addrs), func(i, j int) { addrs[i], addrs[j] = addrs[j], addrs[i] })
	cl, err := client.New(client.Options{Addrs: addrs, TLS: a.TLS(), Timeout: 10 * time.Second})
	if err != nil {
		return err
	}
	defer cl.Close()
	return cl.Internal().Announce(ctx, a.Self)
}
