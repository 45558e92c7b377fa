// Package rollouts is the leader's loop that takes programs, managed rules, kill switches and patch plans to the nodes, wave by wave, or back.
//
// It owns what was heard of the nodes' workers, not the decision (package rollout), nor what is stored of it (package fsm). Plan, progress
// and deadlines are in the state, so that a new leader goes on where the last one was; every member hears of the workers and follows the
// waves, so that it has evidence at once. While nobody leads, nothing new begins, and hosts finish what they were told.
package rollouts

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// Loop is the loop. Report may be called at any time, also when this member does not lead.
type Loop struct {
	State    *state.Store
	Proposer leader.Proposer
	// Listed is the digest that the signed list of releases has for a version; empty if it does not have it.
	Listed func(version string) fleet.Digest
	// Sign signs what a host is told, Publish tells it. A host that does not hear it asks.
	Sign    func(fleet.Assignment) (fleet.SignedAssignment, error)
	Publish func(subject string, data []byte) error
	Logger  *slog.Logger
	Now     func() time.Time
	// Pause is the time between two looks; default 1 s.
	Pause time.Duration

	workers workers
}

// steps bounds what becomes of one rollout at one look, so that each has its turn.
const steps = 20

// Report takes what a node says of its worker.
func (l *Loop) Report(r fleet.Report) {
	if r.Validate() == nil {
		l.workers.hear(r, l.Now())
	}
}

// Follow notes on every member where the waves begin: what is compared later is what came after that. It blocks until ctx ends.
func (l *Loop) Follow(ctx context.Context) error {
	return l.look(ctx, func() error {
		for _, r := range l.busy() {
			l.workers.follow(r)
		}
		return nil
	})
}

// Run blocks until ctx ends or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	led, told := l.Now(), map[fleet.RolloutID]bool{}
	return l.look(ctx, func() error {
		if err := l.switches(ctx); err != nil {
			return err
		}
		for _, r := range l.busy() {
			if !told[r.ID] { // the leader before may have been lost with what it was about to say
				told[r.ID] = true
				if err := l.tell(r, fleet.NodeUpdate.IsInProgress); err != nil {
					return err
				}
			}
			if err := l.advance(ctx, r.ID, led); err != nil {
				return err
			}
		}
		return nil
	})
}

// look calls at again and again, until ctx ends or that fails.
func (l *Loop) look(ctx context.Context, at func() error) error {
	tick := time.NewTicker(cmp.Or(l.Pause, time.Second))
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if err := at(); err != nil {
			return err
		}
	}
}

// busy are the rollouts that go on.
func (l *Loop) busy() []fleet.NodeRollout {
	return slices.DeleteFunc(l.State.Read().NodeRollouts(), func(r fleet.NodeRollout) bool { return !r.IsBusy() })
}

// advance takes a rollout as far as it goes now.
func (l *Loop) advance(ctx context.Context, id fleet.RolloutID, led time.Time) error {
	for range steps {
		v := l.State.Read()
		r, ok := v.NodeRollout(id)
		if !ok {
			return nil
		}
		s := rollout.NewSnapshot(v, r, l.Listed)
		s.LeaderSince, s.Observations = led, l.workers.seen(r, s.Nodes)
		c, changed := s.Advance(l.Now())
		if !changed {
			return nil
		}
		_, err := l.Proposer.Propose(ctx, leader.Header("rollouts", l.Now()), command.NodeRolloutAdvance{ID: id, IfRevision: r.Revision, Change: c})
		if errors.Is(err, fleet.ErrChanged) || errors.Is(err, fleet.ErrConflict) || errors.Is(err, fleet.ErrDenied) {
			l.Logger.DebugContext(ctx, "rollout changed meanwhile", "rollout", id, "err", err)
			return nil // people were faster; the next look sees it
		}
		if err != nil {
			return fmt.Errorf("advance rollout %s: %w", id, err)
		}
		next, _ := l.State.Read().NodeRollout(id)
		if next.State != r.State {
			l.Logger.InfoContext(ctx, "rollout moves on", "rollout", id, "release", next.To.Version, "from", r.State, "to", next.State, "cause", next.Cause, "detail", next.Detail)
		}
		if err := l.tell(next, func(t fleet.NodeUpdate) bool { return t.Assignment.Generation == next.Revision }); err != nil {
			return err
		}
	}
	return nil
}

// tell hands out the assignments of the turns that which chooses.
func (l *Loop) tell(r fleet.NodeRollout, which func(fleet.NodeUpdate) bool) error {
	v := l.State.Read()
	for _, t := range r.NodeUpdates {
		a, ok := v.Assignment(t.Node)
		if !ok || t.Assignment != a.Version || !which(t) {
			continue
		}
		signed, err := l.Sign(a)
		if err != nil {
			return err
		}
		data, err := json.Marshal(fleet.ManifestSet{Manifests: []fleet.SignedManifest{}, Incarnation: v.Statement(), Assignment: &signed})
		if err != nil {
			return fmt.Errorf("encode assignment of node %s: %w", t.Node, err)
		}
		_ = l.Publish(t.Node.ManifestSubject(), data) // the host asks for it else
	}
	return nil
}
