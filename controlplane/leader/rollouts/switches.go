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

// switches ends the kill switches whose time is over, and starts a rollout in each group that is to have others than it has.
func (l *Loop) switches(ctx context.Context) error {
	h := leader.Header("rollouts", l.Now())
	for _, k := range l.State.Read().KillSwitches() {
		if k.ExpiresAt.After(h.Time) {
			continue
		}
		if _, err := l.Proposer.Propose(ctx, h, command.KillSwitchDelete{ID: k.ID}); err != nil && !errors.Is(err, fleet.ErrNotFound) {
			return fmt.Errorf("end kill switch %s: %w", k.ID, err)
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
			continue // until a node is up
		}
		h.Reason = fmt.Sprintf("%.*s", fleet.MaxCommentLength, strings.Join(r.Switches.Steps(), ", "))
		if _, err := l.Proposer.Propose(ctx, h, command.NodeRolloutStart{Rollout: r, Supersede: true}); err != nil {
			l.Logger.WarnContext(ctx, "rollout of kill switches not started yet", "group", g.Name, "err", err) // other groups do not wait for it
		}
	}
	return nil
}
