// Package rollouts implements the leader loops that deploy changes to nodes in stages:
//
//   - [Loop] rolls out binaries, managed rules, kill switches and patch plans in waves, and rolls them back.
//   - [CanaryLoop] tests tenant changes on one node of a group before it promotes them to all nodes.
//   - [ReleaseLoop] maintains the metadata and availability of the published releases.
//
// The loops collect evidence from the nodes, package rollout makes the decisions, and package fsm stores them. Plans,
// progress and deadlines are in the state, so a new leader resumes a rollout. Every member collects health metrics and
// tracks the waves, so a new leader has evidence for their gates immediately. Without a leader, nodes finish their
// current assignments and nothing new starts.
package rollouts

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/leader"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// Loop drives node rollouts. Report may be called at any time, also on a follower.
type Loop struct {
	State    *state.Store
	Proposer leader.Proposer
	// Listed returns the digest of a version in the signed release list, or the empty digest if it is not listed.
	Listed func(version string) fleet.Digest
	// Sign signs an assignment and Publish sends it. A node that misses the message gets it by polling.
	Sign    func(fleet.Assignment) (fleet.SignedAssignment, error)
	Publish func(subject string, data []byte) error
	Logger  *slog.Logger
	Now     func() time.Time
	// Interval is the time between passes. The default is 1 s.
	Interval time.Duration

	tracker workerTracker
}

// maxStepsPerPass limits the steps of one rollout per pass, so that it cannot starve the others.
const maxStepsPerPass = 20

// Report records a node's worker metrics.
func (l *Loop) Report(r fleet.Report) {
	if r.Validate() == nil {
		l.tracker.record(r, l.Now())
	}
}

// TrackWaves records the workers' metrics at the start of each wave, as the baseline for later comparisons. It runs on
// every member until ctx is canceled.
func (l *Loop) TrackWaves(ctx context.Context) error {
	return l.poll(ctx, func() error {
		for _, r := range l.activeRollouts() {
			l.tracker.trackWave(r)
		}
		return nil
	})
}

// Run runs the loop until ctx is canceled or a proposal fails.
func (l *Loop) Run(ctx context.Context) error {
	leaderSince, published := l.Now(), map[fleet.RolloutID]bool{}
	return l.poll(ctx, func() error {
		if err := l.syncKillSwitches(ctx); err != nil {
			return err
		}
		for _, r := range l.activeRollouts() {
			if !published[r.ID] { // the previous leader may have failed before it published the assignments
				published[r.ID] = true
				if err := l.publishAssignments(r, fleet.NodeUpdate.IsInProgress); err != nil {
					return err
				}
			}
			if err := l.advance(ctx, r.ID, leaderSince); err != nil {
				return err
			}
		}
		return nil
	})
}

// poll calls fn at every interval until ctx is canceled or fn fails.
func (l *Loop) poll(ctx context.Context, fn func() error) error {
	tick := time.NewTicker(cmp.Or(l.Interval, time.Second))
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if err := fn(); err != nil {
			return err
		}
	}
}

// activeRollouts returns the rollouts that are in progress.
func (l *Loop) activeRollouts() []fleet.NodeRollout {
	return slices.DeleteFunc(l.State.Read().NodeRollouts(), func(r fleet.NodeRollout) bool { return !r.IsBusy() })
}

// advance applies the steps of a rollout that are due.
func (l *Loop) advance(ctx context.Context, id fleet.RolloutID, leaderSince time.Time) error {
	for range maxStepsPerPass {
		v := l.State.Read()
		r, ok := v.NodeRollout(id)
		if !ok {
			return nil
		}
		s := rollout.NewSnapshot(v, r, l.Listed)
		s.LeaderSince, s.Observations = leaderSince, l.tracker.observations(r, s.Nodes)
		c, changed := s.Advance(l.Now())
		if !changed {
			return nil
		}
		_, err := l.Proposer.Propose(ctx, leader.Header("rollouts", l.Now()),
			command.NodeRolloutAdvance{ID: id, IfRevision: r.Revision, Change: c})
		if errors.Is(err, fleet.ErrChanged) || errors.Is(err, fleet.ErrConflict) || errors.Is(err, fleet.ErrDenied) {
			l.Logger.DebugContext(ctx, "rollout changed concurrently", "rollout", id, "err", err)
			return nil // the next pass sees the operator's change
		}
		if err != nil {
			return fmt.Errorf("advance rollout %s: %w", id, err)
		}
		next, _ := l.State.Read().NodeRollout(id)
		if next.State != r.State {
			l.Logger.InfoContext(ctx, "rollout advanced", "rollout", id, "release", next.To.Version, "from", r.State,
				"to", next.State, "cause", next.Cause, "detail", next.Detail)
		}
		if err := l.publishAssignments(next, func(t fleet.NodeUpdate) bool {
			return t.Assignment.Generation == next.Revision
		}); err != nil {
			return err
		}
	}
	return nil
}

// publishAssignments sends the current assignments of the node updates that match.
func (l *Loop) publishAssignments(r fleet.NodeRollout, match func(fleet.NodeUpdate) bool) error {
	v := l.State.Read()
	for _, t := range r.NodeUpdates {
		a, ok := v.Assignment(t.Node)
		if !ok || t.Assignment != a.Version || !match(t) {
			continue
		}
		signed, err := l.Sign(a)
		if err != nil {
			return err
		}
		data, err := json.Marshal(fleet.ManifestSet{
			Manifests: []fleet.SignedManifest{}, Incarnation: v.Statement(), Assignment: &signed,
		})
		if err != nil {
			return fmt.Errorf("encode assignment of node %s: %w", t.Node, err)
		}
		_ = l.Publish(t.Node.ManifestSubject(), data) // on error, the node gets it by polling
	}
	return nil
}

// syncKillSwitches deletes expired kill switches and starts a rollout in each group whose nodes have outdated switches.
func (l *Loop) syncKillSwitches(ctx context.Context) error {
	h := leader.Header("rollouts", l.Now())
	for _, k := range l.State.Read().KillSwitches() {
		if k.ExpiresAt.After(h.Time) {
			continue
		}
		if _, err := l.Proposer.Propose(ctx, h, command.KillSwitchDelete{ID: k.ID}); err != nil && !errors.Is(err,
			fleet.ErrNotFound) {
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
