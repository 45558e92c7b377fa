package fleet

import (
	"cmp"
	"slices"
	"time"
)

// NodeRollout deploys a binary release, managed rules release, kill switch change or patch plan to a node group in
// waves. Changes made by tenants use TenantRollout instead.
type NodeRollout struct {
	// ID is the identifier of the rollout.
	ID RolloutID `json:"id"`
	// Group is the target node group.
	Group GroupName `json:"group"`
	// To is the release being deployed.
	To ListedRelease `json:"to"`
	// Switches is the content of a kill switch rollout.
	Switches SwitchChange `json:"switches,omitzero"`
	// Emergency reports whether the rollout is an urgent fix. It has fewer and shorter waves and ignores customer
	// maintenance windows.
	Emergency bool `json:"emergency,omitempty"`
	// Policy is the group's rollout policy as of the start of the rollout, without waves that have no nodes.
	Policy RolloutPolicy `json:"policy"`
	// Owner is the party that started the rollout and is responsible for updating the nodes. Empty means the vendor.
	Owner Party `json:"owner,omitempty"`
	// CreatedBy is the actor that started the rollout.
	CreatedBy string `json:"created_by,omitempty"`
	// Reason is the justification for the rollout.
	Reason string `json:"reason,omitempty"`
	// IgnoredFindings is the list of the release's critical findings that were open at the start and overridden.
	IgnoredFindings []string `json:"ignored_findings,omitempty"`
	RolloutProgress
	// NodeUpdates is the progress of each node, in the update order that was planned at the start.
	NodeUpdates []NodeUpdate `json:"node_updates"`
	// Verdicts is the latest gate verdict of each wave.
	Verdicts []Verdict `json:"verdicts,omitempty"`
	// Events is the list of the last 200 (MaxRolloutEvents) events, oldest first.
	Events []RolloutEvent `json:"events,omitempty"`
	Meta
}

// ListedRelease refers to a published release by version and digest.
type ListedRelease struct {
	// Kind is os_patch, ruleset, killswitch, or empty for a binary release.
	Kind ReleaseKind `json:"kind,omitempty"`
	// Version is the release version, the patch plan name or the number of the kill switch change. For managed rules,
	// it may be "built-in".
	Version string `json:"version"`
	// Digest is the digest of the release descriptor or content.
	Digest Digest `json:"digest"`
}

// Validate checks the invariants of r.
func (r ListedRelease) Validate() error {
	switch {
	case r.Kind == ReleaseKillSwitch:
	case r.Kind != "" && r.Kind != ReleaseOSPatch && r.Kind != ReleaseRuleset:
		return Invalid("kind", "invalid release kind %.64q: use %s or %s, or leave it empty for binaries",
			string(r.Kind), ReleaseRuleset, ReleaseOSPatch)
	case r.Kind == ReleaseRuleset && r.Version == BuiltIn:
	case r.Kind == ReleaseOSPatch:
		if err := ValidateID("plan", r.Version); err != nil {
			return err
		}
	case !validVersion(r.Version):
		return Invalid("release", "%q is not a version: use MAJOR.MINOR.PATCH, such as 1.4.2", r.Version)
	}
	return r.Digest.Validate()
}

// String returns a human-readable name for r.
func (r ListedRelease) String() string {
	if r.Kind == ReleaseOSPatch {
		return "patch plan " + r.Version
	}
	if r.Kind == ReleaseRuleset {
		return "rule set " + r.Version
	}
	if r.Kind == ReleaseKillSwitch {
		return "kill switch change " + r.Version
	}
	return "release " + r.Version
}

// RolloutProgress is the mutable status of a rollout.
type RolloutProgress struct {
	// State is the state of the rollout, such as active, paused, succeeded or rolled_back.
	State NodeRolloutState `json:"state"`
	// Since is the time of the last state change.
	Since time.Time `json:"since"`
	// Cause is the machine-readable reason for the state, such as gate_failed.
	Cause RolloutCause `json:"cause,omitempty"`
	// Detail is the human-readable reason for the state.
	Detail string `json:"detail,omitempty"`
	// Epoch is the number of times that an operator resumed, retried or rolled back the rollout.
	Epoch uint64 `json:"epoch"`
	// Wave is the index of the current wave. Wave 0 is the canary.
	Wave int `json:"wave"`
	// BakeUntil is the end of the current wave's bake. It is omitted while the wave's nodes are switching.
	BakeUntil time.Time `json:"bake_until,omitzero"`
	// LastEvaluatedAt is when a leader last evaluated the wave. Gaps in evaluation extend the bake.
	LastEvaluatedAt time.Time `json:"last_evaluated_at,omitzero"`
	// ClearSince is when the cause of a freeze cleared.
	ClearSince time.Time `json:"clear_since,omitzero"`
	// StalledSince is the time since which no node of the wave could switch because other nodes are out of service.
	StalledSince time.Time `json:"stalled_since,omitzero"`
	// Promoted is the number of waves that an operator promoted without a verdict.
	Promoted int `json:"promoted,omitempty"`
	// RollbackTo is the rollback target. It is set when a rollback starts.
	RollbackTo *ListedRelease `json:"rollback_to,omitempty"`
	// Baseline is the sum of the workers' health metrics before they received the release.
	Baseline HealthMetrics `json:"baseline,omitzero"`
}

// NodeRolloutState is the state of a rollout.
type NodeRolloutState string

// Rollout states. For an active rollout, Wave and BakeUntil give the detailed progress.
const (
	NodeRolloutDraft      NodeRolloutState = "draft"
	NodeRolloutValidating NodeRolloutState = "validating"
	// NodeRolloutRejected means that the rollout failed validation before any node was contacted.
	NodeRolloutRejected NodeRolloutState = "rejected"
	// NodeRolloutReady means that the rollout is waiting for a maintenance window, or for a freeze or an earlier
	// rollout to end.
	NodeRolloutReady  NodeRolloutState = "ready"
	NodeRolloutActive NodeRolloutState = "active"
	// NodeRolloutPaused means that the rollout waits until an operator resumes it. NodeRolloutFrozen means that it
	// resumes automatically once the cause clears.
	NodeRolloutPaused    NodeRolloutState = "paused"
	NodeRolloutFrozen    NodeRolloutState = "frozen"
	NodeRolloutSucceeded NodeRolloutState = "succeeded"
	// NodeRolloutHalted means that the release is faulty and a rollback is about to start.
	NodeRolloutHalted      NodeRolloutState = "halted"
	NodeRolloutRollingBack NodeRolloutState = "rolling_back"
	NodeRolloutRolledBack  NodeRolloutState = "rolled_back"
	// NodeRolloutStuck means that a node failed to roll back. An operator must intervene.
	NodeRolloutStuck NodeRolloutState = "rollback_stuck"
	// NodeRolloutFailed means that the rollout halted and cannot be rolled back. An operator must intervene.
	NodeRolloutFailed     NodeRolloutState = "failed"
	NodeRolloutCanceled   NodeRolloutState = "canceled"
	NodeRolloutSuperseded NodeRolloutState = "superseded"
)

// nodeRolloutTransitions maps each state to its allowed successors.
var nodeRolloutTransitions = map[NodeRolloutState][]NodeRolloutState{
	NodeRolloutDraft:      {NodeRolloutValidating, NodeRolloutCanceled, NodeRolloutSuperseded},
	NodeRolloutValidating: {NodeRolloutReady, NodeRolloutRejected, NodeRolloutCanceled, NodeRolloutSuperseded},
	NodeRolloutReady:      {NodeRolloutActive, NodeRolloutRejected, NodeRolloutCanceled, NodeRolloutSuperseded},
	NodeRolloutActive: {
		NodeRolloutPaused, NodeRolloutFrozen, NodeRolloutHalted, NodeRolloutSucceeded, NodeRolloutCanceled,
		NodeRolloutSuperseded,
	},
	// A release can also fail while the rollout is on hold.
	NodeRolloutPaused: {NodeRolloutActive, NodeRolloutHalted, NodeRolloutCanceled, NodeRolloutSuperseded},
	NodeRolloutFrozen: {
		NodeRolloutActive, NodeRolloutPaused, NodeRolloutHalted, NodeRolloutCanceled, NodeRolloutSuperseded,
	},
	NodeRolloutHalted:      {NodeRolloutRollingBack, NodeRolloutFailed},
	NodeRolloutRollingBack: {NodeRolloutRolledBack, NodeRolloutStuck},
	NodeRolloutStuck:       {NodeRolloutRollingBack, NodeRolloutCanceled, NodeRolloutSuperseded},
	// Only when an operator retries.
	NodeRolloutFailed: {NodeRolloutActive},
	// Only when an operator rolls back.
	NodeRolloutSucceeded: {NodeRolloutHalted},
	NodeRolloutCanceled:  {NodeRolloutHalted},
}

// CanTransitionTo reports whether a rollout may move from s to next.
func (s NodeRolloutState) CanTransitionTo(next NodeRolloutState) bool {
	return s == next || slices.Contains(nodeRolloutTransitions[s], next)
}

// IsPending reports whether a rollout in state s has not started yet.
func (s NodeRolloutState) IsPending() bool {
	return s == NodeRolloutDraft || s == NodeRolloutValidating || s == NodeRolloutReady
}

// IsTerminal reports whether a rollout stays in state s until an operator intervenes.
func (s NodeRolloutState) IsTerminal() bool { return slices.Contains(nodeRolloutTerminalStates, s) }

var nodeRolloutTerminalStates = []NodeRolloutState{
	NodeRolloutRejected, NodeRolloutSucceeded, NodeRolloutRolledBack, NodeRolloutStuck, NodeRolloutFailed,
	NodeRolloutCanceled, NodeRolloutSuperseded,
}

// RolloutCause is the machine-readable reason for a rollout's state.
type RolloutCause string

// Rollout causes.
const (
	CauseOperator           RolloutCause = "operator"
	CauseNotListed          RolloutCause = "not_listed"
	CauseClientOwned        RolloutCause = "client_owned"
	CauseNoNodes            RolloutCause = "no_nodes"
	CauseCanaryFailed       RolloutCause = "canary_failed"
	CauseNodesFailed        RolloutCause = "nodes_failed"
	CauseGateFailed         RolloutCause = "gate_failed"
	CauseInconclusive       RolloutCause = "inconclusive"
	CauseNodesLost          RolloutCause = "nodes_lost"
	CauseUnreachable        RolloutCause = "unreachable"
	CauseBudget             RolloutCause = "budget_exhausted"
	CauseFreeze             RolloutCause = "freeze"
	CauseHoldTimeout        RolloutCause = "hold_timeout"
	CauseNoRollbackTarget   RolloutCause = "no_rollback_target"
	CauseRollbackIncomplete RolloutCause = "rollback_incomplete"
)

// NodeUpdate is the progress of one node in a rollout.
type NodeUpdate struct {
	// Node is the node being updated.
	Node NodeID `json:"node"`
	// Wave is the index of the node's wave.
	Wave int `json:"wave"`
	// From is the release that the node ran before. Empty means its originally installed binary.
	From string `json:"from,omitempty"`
	// State is waiting, assigned, staged, leased, switching, probation, committed, reverted, nacked, failed or lost.
	State NodeUpdateState `json:"state"`
	// Since is the time of the last state change.
	Since time.Time `json:"since,omitzero"`
	// Reason is the cause of a failure.
	Reason string `json:"reason,omitempty"`
	// Rollback reports whether the node is rolling back. If so, the state describes the rollback.
	Rollback bool `json:"rollback,omitempty"`
	// Assignment is the version of the node's current assignment.
	Assignment Version `json:"assignment,omitzero"`
	// LeaseExpires is the deadline for the node to start switching.
	LeaseExpires time.Time `json:"lease_expires,omitzero"`
	// LeaseCount is the number of leases granted to the node.
	LeaseCount int `json:"lease_count,omitempty"`
}

// NodeUpdateState is the state of a node update.
type NodeUpdateState string

// Node update states.
const (
	// NodeUpdateWaiting means that the node has no assignment or its assignment was canceled.
	NodeUpdateWaiting NodeUpdateState = "waiting"
	// NodeUpdateAssigned means that the node was instructed to stage the release.
	NodeUpdateAssigned NodeUpdateState = "assigned"
	// NodeUpdateStaged means that the node has staged the release and still runs the old version.
	NodeUpdateStaged NodeUpdateState = "staged"
	// NodeUpdateLeased means that the node holds an update slot and may switch.
	NodeUpdateLeased    NodeUpdateState = "leased"
	NodeUpdateSwitching NodeUpdateState = "switching"
	NodeUpdateProbation NodeUpdateState = "probation"
	NodeUpdateCommitted NodeUpdateState = "committed"
	// NodeUpdateReverted means that the node runs its previous release again. NodeUpdateNacked means that the node
	// rejected the release before it got an update slot.
	NodeUpdateReverted NodeUpdateState = "reverted"
	NodeUpdateNacked   NodeUpdateState = "nacked"
	// NodeUpdateFailed means that the patch plan was only partly applied. The node serves traffic if it can.
	NodeUpdateFailed NodeUpdateState = "failed"
	// NodeUpdateLost means that the node has been unreachable since it got a slot. The slot stays occupied.
	NodeUpdateLost NodeUpdateState = "lost"
)

// nodeUpdateTransitions maps each state to its allowed successors. States can be skipped because reports can be lost.
var nodeUpdateTransitions = map[NodeUpdateState][]NodeUpdateState{
	NodeUpdateWaiting:  {NodeUpdateAssigned},
	NodeUpdateAssigned: {NodeUpdateStaged, NodeUpdateNacked, NodeUpdateWaiting},
	NodeUpdateStaged:   {NodeUpdateLeased, NodeUpdateNacked, NodeUpdateWaiting},
	NodeUpdateLeased: {
		NodeUpdateSwitching, NodeUpdateProbation, NodeUpdateCommitted, NodeUpdateReverted, NodeUpdateFailed,
		NodeUpdateLost, NodeUpdateWaiting,
	},
	NodeUpdateSwitching: {
		NodeUpdateLeased, NodeUpdateProbation, NodeUpdateCommitted, NodeUpdateReverted, NodeUpdateFailed, NodeUpdateLost,
	},
	NodeUpdateProbation: {NodeUpdateLeased, NodeUpdateCommitted, NodeUpdateReverted, NodeUpdateFailed, NodeUpdateLost},
	NodeUpdateCommitted: {NodeUpdateLeased, NodeUpdateReverted},
	NodeUpdateLost: {
		NodeUpdateLeased, NodeUpdateSwitching, NodeUpdateProbation, NodeUpdateCommitted, NodeUpdateReverted, NodeUpdateFailed,
	},
	// A node whose rollback failed still runs the release, so it returns to committed for a retry.
	NodeUpdateReverted: {NodeUpdateAssigned, NodeUpdateCommitted},
	NodeUpdateNacked:   {NodeUpdateAssigned},
	NodeUpdateFailed:   {NodeUpdateAssigned},
}

// Failed reports whether the node rejected, reverted or failed the update.
func (s NodeUpdateState) Failed() bool {
	return s == NodeUpdateReverted || s == NodeUpdateNacked || s == NodeUpdateFailed
}

// CanTransitionTo reports whether a node update may move from s to next.
func (s NodeUpdateState) CanTransitionTo(next NodeUpdateState) bool {
	return s == next || slices.Contains(nodeUpdateTransitions[s], next)
}

// HoldsSlot reports whether the node holds an update slot and so may be out of service.
func (t NodeUpdate) HoldsSlot() bool {
	return t.State == NodeUpdateLeased || t.State == NodeUpdateSwitching || t.State == NodeUpdateProbation ||
		t.State == NodeUpdateLost
}

// IsInProgress reports whether the rollout is waiting for a report from the node.
func (t NodeUpdate) IsInProgress() bool { return t.State == NodeUpdateAssigned || t.HoldsSlot() }

// Validate checks the invariants of a new rollout.
func (r NodeRollout) Validate() error {
	if err := ValidateID("rollout", r.ID); err != nil {
		return err
	}
	if len(r.Policy.Waves) > MaxWaves {
		return Invalid("waves", "%d waves; the limit is %d", len(r.Policy.Waves), MaxWaves)
	}
	nodes := map[NodeID]bool{}
	for _, t := range r.NodeUpdates {
		if nodes[t.Node] || t.State != NodeUpdateWaiting || t.Wave < 0 || t.Wave >= len(r.Policy.Waves) {
			return Invalid("node_updates",
				"node %.64s is in wave %d of %d with state %q: each node must be waiting in exactly one wave", t.Node,
				t.Wave, len(r.Policy.Waves), string(t.State))
		}
		nodes[t.Node] = true
	}
	return r.To.Validate()
}

// Summary returns r without its node updates, verdicts and events.
func (r NodeRollout) Summary() NodeRollout {
	r.NodeUpdates, r.Verdicts, r.Events = nil, nil, nil
	return r
}

// SharesLane reports whether r and o are in the same lane, which is a queue of rollouts for one group. Kill switches
// have a separate lane, because they mitigate incidents and must not wait for other rollouts.
func (r NodeRollout) SharesLane(o NodeRollout) bool {
	return r.Group == o.Group && (r.To.Kind == ReleaseKillSwitch) == (o.To.Kind == ReleaseKillSwitch)
}

// Authorize returns ErrDenied unless the owner of r may update the nodes of g. Kill switch rollouts are exempt because
// they were authorized when the switch was activated.
func (r NodeRollout) Authorize(g Group) error {
	if r.To.Kind == ReleaseKillSwitch {
		return nil
	}
	return g.AuthorizeUpdate(cmp.Or(r.Owner, Vendor))
}

// Precedes reports whether r was created before o. The ID breaks ties.
func (r NodeRollout) Precedes(o NodeRollout) bool {
	return r.CreatedAt.Before(o.CreatedAt) || r.CreatedAt.Equal(o.CreatedAt) && r.ID < o.ID
}

// IsBusy reports whether r may still send assignments to nodes.
func (r NodeRollout) IsBusy() bool {
	return !r.State.IsTerminal() || slices.ContainsFunc(r.NodeUpdates, func(t NodeUpdate) bool {
		return t.State == NodeUpdateAssigned || t.State == NodeUpdateStaged || t.HoldsSlot() && t.State != NodeUpdateLost
	})
}

// MayRunRelease reports whether the node runs the rollout's release or holds a slot to switch to it.
func (t NodeUpdate) MayRunRelease() bool {
	return !t.Rollback && (t.HoldsSlot() || t.State == NodeUpdateCommitted)
}

// RolloutEvent is an entry in the history of a rollout.
type RolloutEvent struct {
	// At is the time of the event.
	At time.Time `json:"at"`
	// Node is the affected node. It is empty for events of the whole rollout.
	Node NodeID `json:"node,omitempty"`
	// State is the new state of the node, or the new stage of the rollout.
	State string `json:"state"`
	// Wave is the index of the wave.
	Wave int `json:"wave"`
	// Cause is the machine-readable reason.
	Cause RolloutCause `json:"cause,omitempty"`
	// Detail is the human-readable reason.
	Detail string `json:"detail,omitempty"`
}

// Rollout limits.
const (
	// MaxRolloutEvents and MaxVerdicts limit the history of a rollout. MaxNodeRollouts limits the stored rollouts per
	// group and lane. The oldest finished rollouts are evicted first.
	MaxRolloutEvents = 200
	MaxVerdicts      = 64
	MaxNodeRollouts  = 20
	// MaxUpdatesPerChange is the maximum number of node updates in a RolloutChange.
	MaxUpdatesPerChange = 500
)

// RolloutChange is an update to a rollout. It is computed from one revision of the rollout and applies only to that
// revision.
type RolloutChange struct {
	RolloutProgress
	// NodeUpdates is the list of node updates that changed.
	NodeUpdates []NodeUpdate `json:"node_updates,omitempty"`
	// Verdict is the new gate verdict, if any.
	Verdict *Verdict `json:"verdict,omitempty"`
	// Pace is the new throttle setting, if any.
	Pace *Pace `json:"pace,omitempty"`
}

// Pace throttles a running rollout. Zero fields leave the policy unchanged.
type Pace struct {
	// MaxUnavailable is the new maximum number of nodes per region that may be out of service at once.
	MaxUnavailable int `json:"max_unavailable,omitempty"`
	// Bake is the minimum bake time of each wave in seconds.
	Bake int `json:"bake_seconds,omitempty"`
}

// WithPace returns p throttled by pace.
func (p RolloutPolicy) WithPace(pace Pace) RolloutPolicy {
	p.MaxUnavailable, p.Waves = cmp.Or(pace.MaxUnavailable, p.MaxUnavailable), slices.Clone(p.Waves)
	for i := range p.Waves {
		p.Waves[i].Bake = max(p.Waves[i].Bake, pace.Bake)
	}
	return p
}

// Apply returns r with c applied at the given time. It also returns the resulting assignments, which get version v. It
// returns ErrConflict for an invalid transition.
func (r NodeRollout) Apply(c RolloutChange, at time.Time, v Version) (NodeRollout, []Assignment, error) {
	if !r.State.CanTransitionTo(c.State) {
		return r, nil, NewError(ErrConflict, "state", "rollout %s is %s and cannot become %s", r.ID, r.State, c.State)
	}
	next, before := r, r.RolloutProgress
	next.RolloutProgress = c.RolloutProgress
	next.NodeUpdates, next.Events = slices.Clone(r.NodeUpdates), slices.Clone(r.Events)
	if c.Pace != nil {
		next.Policy = r.Policy.WithPace(*c.Pace)
	}
	var assignments []Assignment
	index := make(map[NodeID]int, len(r.NodeUpdates))
	for i, t := range r.NodeUpdates {
		index[t.Node] = i
	}
	for _, t := range c.NodeUpdates {
		i, ok := index[t.Node]
		if !ok || !r.NodeUpdates[i].State.CanTransitionTo(t.State) {
			return r, nil, NewError(ErrConflict, "node_updates", "node %s cannot become %s in rollout %s",
				t.Node, t.State, r.ID)
		}
		old := r.NodeUpdates[i]
		t.Assignment = old.Assignment
		if t.State != old.State || t.Rollback != old.Rollback {
			t.Since = at
		}
		if a, ok := next.assignmentFor(old, t, v); ok {
			t.Assignment = v
			assignments = append(assignments, a)
		} else if old.State == NodeUpdateReverted && t.State == NodeUpdateCommitted {
			t.Assignment = Version{} // ignore further reports about the old assignment
		}
		next.NodeUpdates[i] = t
		if t.State != old.State && (t.State.Failed() || t.State == NodeUpdateLost) {
			next.Events = append(next.Events,
				RolloutEvent{At: at, Node: t.Node, State: string(t.State), Wave: t.Wave, Detail: t.Reason})
		}
	}
	if before.State != next.State || before.Cause != next.Cause {
		next.Since = at
	}
	if before.State != next.State || before.Wave != next.Wave || before.BakeUntil.IsZero() != next.BakeUntil.IsZero() {
		next.Events = append(next.Events, RolloutEvent{
			At: at, State: next.Stage(), Wave: next.Wave, Cause: next.Cause, Detail: next.Detail,
		})
	}
	next.Events = next.Events[max(0, len(next.Events)-MaxRolloutEvents):]
	if c.Verdict != nil {
		next.Verdicts = append(slices.DeleteFunc(slices.Clone(r.Verdicts), func(v Verdict) bool {
			return v.Wave == c.Verdict.Wave
		}), *c.Verdict)
		next.Verdicts = next.Verdicts[max(0, len(next.Verdicts)-MaxVerdicts):]
	}
	return next, assignments, nil
}

// assignmentFor returns the assignment that moves a node from old to t, if the transition needs one.
func (r NodeRollout) assignmentFor(old, t NodeUpdate, v Version) (Assignment, bool) {
	a := Assignment{
		Node: t.Node, Version: v, Rollout: r.ID, Epoch: r.Epoch, Kind: r.To.Kind, Release: r.To.Version, Digest: r.To.Digest,
	}
	if t.Rollback && r.RollbackTo != nil {
		a.Release, a.Digest = r.RollbackTo.Version, r.RollbackTo.Digest
	}
	switch {
	case r.To.Kind.ManifestKind() != "": // distributed by the group's manifest instead
		return a, false
	case t.State == NodeUpdateAssigned && old.State != NodeUpdateAssigned:
		a.Step = StepStage
	case t.State == NodeUpdateLeased && (t.Rollback != old.Rollback || !t.LeaseExpires.Equal(old.LeaseExpires)):
		a.Step, a.Expires, a.Probation = StepSwitch, t.LeaseExpires, r.Policy.Probation
	case t.State == NodeUpdateWaiting && old.State != NodeUpdateWaiting:
		a.Step = StepCancel
	default:
		return a, false
	}
	return a, true
}
