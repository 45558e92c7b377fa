package rollouts

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// syncKillSwitches deletes expired kill switches and starts a rollout in each group whose nodes have outdated switches.
func (l *Loop) syncKillSwitches(ctx context.Context) error {
	h := leader.Header("rollouts", l.Now())
	for _, k := range l.State.Read().KillSwitches() {
		if k.ExpiresAt.After(h.Time) {
			continue
		}
		if _, err := l.Proposer.Propose(ctx, h, command.KillSwitchDelete{ID: k.ID}); err != nil && !errors.Is(err, fleet.ErrNotFound) {
			return fmt.Errorf("delete expired kill switch %s: %w", k.ID, err)
		}
	}
	v := l.State.Read()
	last := v.SwitchRollouts()
	for _, g := range v.Groups() {
		if !rollout.SwitchesDue(last[g.Name], v.Switches(g.Name), h.Time) {
			continue
		}
		r := rollout.PlanSwitches(v, g, last[g.Name])
		if len(r.NodeUpdates) == 0 {
			continue // wait until a node is up
		}
		h.Reason = fmt.Sprintf("%.*s", fleet.MaxCommentLength, strings.Join(r.Switches.Steps(), ", "))
		if _, err := l.Proposer.Propose(ctx, h, command.NodeRolloutStart{Rollout: r, Supersede: true}); err != nil {
			// continue with the other groups
			l.Logger.WarnContext(ctx, "failed to start kill switch rollout", "group", g.Name, "err", err)
		}
	}
	return nil
}
