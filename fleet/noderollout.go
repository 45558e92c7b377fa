package fleet

import (
	"cmp"
	"slices"
	"time"
)

// NodeRollout is a release of the edge hosts' programs or of the managed rules, a change of kill switches, or a patch plan, on its way to the
// nodes of a group, wave by wave. Tenants' own changes take another way: see TenantRollout.
type NodeRollout struct {
	ID    RolloutID `json:"id"`
	Group GroupName `json:"group"`
	// To is what the nodes get.
	To ListedRelease `json:"to"`
	// Switches are the content, if that is kill switches.
	Switches SwitchChange `json:"switches,omitzero"`
	// Emergency: for a hole that must be closed now. It has fewer and shorter waves, and does not wait for a customer's window.
	Emergency bool `json:"emergency,omitempty"`
	// Policy is the group's when it started, without the waves that have no nodes.
	Policy RolloutPolicy `json:"policy"`
	// Owner is who owns the nodes' updates, and started it: the client, or the vendor if empty.
	Owner Party `json:"owner,omitempty"`
	// CreatedBy is who started it, Reason why.
	CreatedBy string `json:"by,omitempty"`
	Reason    string `json:"reason,omitempty"`
	// IgnoredFindings names the critical findings of the release that were open when it started.
	IgnoredFindings []string `json:"ignored_findings,omitempty"`
	RolloutProgress
	// NodeUpdates are the nodes in the order in which they get the release: the whole plan, made once.
	NodeUpdates []NodeUpdate `json:"node_updates"`
	// Verdicts are the last ones of each wave's gate.
	Verdicts []Verdict `json:"verdicts,omitempty"`
	// Events are the last MaxRolloutEvents, oldest first.
	Events []RolloutEvent `json:"events,omitempty"`
	Meta
}

// ListedRelease is a release by what the signed list says: its version and the digest of its manifest.
type ListedRelease struct {
	// Kind is ReleaseHostPatch for a patch plan, ReleaseRuleset for managed rules, ReleaseKillSwitch, and empty for the edge hosts' programs.
	Kind ReleaseKind `json:"kind,omitempty"`
	// Version of a patch plan is its name, of kill switches the number of the change; that of managed rules may be BuiltIn.
	Version string `json:"version"`
	Digest  Digest `json:"digest"`
}

// Validate checks the invariants of r.
func (r ListedRelease) Validate() error {
	switch {
	case r.Kind == ReleaseKillSwitch:
	case r.Kind != "" && r.Kind != ReleaseOSPatch && r.Kind != ReleaseRuleset:
		return Invalid("kind", "%.64q is not a kind of releases: use %s, %s, or none for programs", string(r.Kind), ReleaseRuleset, ReleaseOSPatch)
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

// String names r for people.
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

// RolloutProgress is where a rollout stands.
type RolloutProgress struct {
	State NodeRolloutState `json:"state"`
	// Since is when the state was entered, Cause and Detail why.
	Since  time.Time    `json:"since"`
	Cause  RolloutCause `json:"cause,omitempty"`
	Detail string       `json:"detail,omitempty"`
	// Epoch counts how often people had it go on anew.
	Epoch uint64 `json:"epoch"`
	// Wave is the one that takes the release, from 0: the canary.
	Wave int `json:"wave"`
	// BakeUntil is until when the wave is watched; zero while its nodes switch.
	BakeUntil time.Time `json:"bake,omitzero"`
	// LastEvaluatedAt is when a leader last looked at the wave: time in which nobody did is added to Bake.
	LastEvaluatedAt time.Time `json:"last_evaluated_at,omitzero"`
	// ClearSince is since when nothing speaks for the hold of a frozen rollout any more.
	ClearSince time.Time `json:"clear_since,omitzero"`
	// StalledSince is since when no node of the wave may switch, because others are out of service; zero while some may.
	StalledSince time.Time `json:"stalled,omitzero"`
	// Promoted is the number of waves that people sent on without a verdict.
	Promoted int `json:"promoted,omitempty"`
	// RollbackTo is what a rollback goes to; nil before one.
	RollbackTo *ListedRelease `json:"rollback,omitempty"`
	// Baseline sums what the nodes' workers did before they got the release.
	Baseline HealthMetrics `json:"before,omitzero"`
}

// NodeRolloutState is how far a rollout is.
type NodeRolloutState string

// The states of a rollout. While it is active, its wave and Bake say more.
const (
	NodeRolloutDraft      NodeRolloutState = "draft"
	NodeRolloutValidating NodeRolloutState = "validating"
	// NodeRolloutRejected: no node was asked.
	NodeRolloutRejected NodeRolloutState = "rejected"
	// NodeRolloutReady: waits for its start: for a window, for the end of a freeze, or of the rollout before.
	NodeRolloutReady  NodeRolloutState = "ready"
	NodeRolloutActive NodeRolloutState = "active"
	// NodeRolloutPaused: people hold it. NodeRolloutFrozen: it holds itself.
	NodeRolloutPaused    NodeRolloutState = "paused"
	NodeRolloutFrozen    NodeRolloutState = "frozen"
	NodeRolloutSucceeded NodeRolloutState = "succeeded"
	// NodeRolloutHalted: the release is bad; the nodes that took it are about to go back.
	NodeRolloutHalted      NodeRolloutState = "halted"
	NodeRolloutRollingBack NodeRolloutState = "rolling_back"
	NodeRolloutRolledBack  NodeRolloutState = "rolled_back"
	// NodeRolloutStuck: some node does not go back. People have to look.
	NodeRolloutStuck NodeRolloutState = "rollback_stuck"
	// NodeRolloutFailed: it was halted, and there is no way back from what it takes to the nodes. People have to look.
	NodeRolloutFailed     NodeRolloutState = "failed"
	NodeRolloutCancelled  NodeRolloutState = "cancelled"
	NodeRolloutSuperseded NodeRolloutState = "superseded"
)

// nodeRolloutTransitions are the states that may follow each state.
var nodeRolloutTransitions = map[NodeRolloutState][]NodeRolloutState{
	NodeRolloutDraft:      {NodeRolloutValidating, NodeRolloutCancelled, NodeRolloutSuperseded},
	NodeRolloutValidating: {NodeRolloutReady, NodeRolloutRejected, NodeRolloutCancelled, NodeRolloutSuperseded},
	NodeRolloutReady:      {NodeRolloutActive, NodeRolloutRejected, NodeRolloutCancelled, NodeRolloutSuperseded},
	NodeRolloutActive:     {NodeRolloutPaused, NodeRolloutFrozen, NodeRolloutHalted, NodeRolloutSucceeded, NodeRolloutCancelled, NodeRolloutSuperseded},
	// A release shows that it is bad also while nothing goes on.
	NodeRolloutPaused:      {NodeRolloutActive, NodeRolloutHalted, NodeRolloutCancelled, NodeRolloutSuperseded},
	NodeRolloutFrozen:      {NodeRolloutActive, NodeRolloutPaused, NodeRolloutHalted, NodeRolloutCancelled, NodeRolloutSuperseded},
	NodeRolloutHalted:      {NodeRolloutRollingBack, NodeRolloutFailed},
	NodeRolloutRollingBack: {NodeRolloutRolledBack, NodeRolloutStuck},
	NodeRolloutStuck:       {NodeRolloutRollingBack, NodeRolloutCancelled, NodeRolloutSuperseded},
	// By people only, who have the nodes try again.
	NodeRolloutFailed: {NodeRolloutActive},
	// By people only, who undo it.
	NodeRolloutSucceeded: {NodeRolloutHalted},
	NodeRolloutCancelled: {NodeRolloutHalted},
}

// CanTransitionTo reports whether a rollout may go from s to next.
func (s NodeRolloutState) CanTransitionTo(next NodeRolloutState) bool {
	return s == next || slices.Contains(nodeRolloutTransitions[s], next)
}

// IsPending reports whether a rollout in state s has yet to begin.
func (s NodeRolloutState) IsPending() bool {
	return s == NodeRolloutDraft || s == NodeRolloutValidating || s == NodeRolloutReady
}

// IsTerminal reports whether nothing happens any more in state s unless people ask for it.
func (s NodeRolloutState) IsTerminal() bool { return slices.Contains(nodeRolloutTerminalStates, s) }

var nodeRolloutTerminalStates = []NodeRolloutState{NodeRolloutRejected, NodeRolloutSucceeded, NodeRolloutRolledBack, NodeRolloutStuck, NodeRolloutFailed, NodeRolloutCancelled, NodeRolloutSuperseded}

// RolloutCause is why a rollout is in its state, for programs.
type RolloutCause string

// The causes.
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

// NodeUpdate is one node's part in a rollout.
type NodeUpdate struct {
	Node NodeID `json:"node"`
	Wave int    `json:"wave"`
	// From is the release that ran before; empty is the program that the host was installed with.
	From  string          `json:"from,omitempty"`
	State NodeUpdateState `json:"state"`
	// Since is when the state was entered, Reason why, if something went wrong.
	Since  time.Time `json:"since,omitzero"`
	Reason string    `json:"reason,omitempty"`
	// Rollback: the node is on its way back, and the states are about that.
	Rollback bool `json:"rollback,omitempty"`
	// Assignment is the version of the assignment that the node is to follow, Lease until when it may begin to switch, and Leases how often
	// it was told so.
	Assignment   Version   `json:"order,omitzero"`
	LeaseExpires time.Time `json:"lease,omitzero"`
	LeaseCount   int       `json:"leases,omitempty"`
}

// NodeUpdateState is how far a node is with a rollout.
type NodeUpdateState string

// The states of a turn.
const (
	// NodeUpdateWaiting: the node was not told of the release, or was told to forget it.
	NodeUpdateWaiting NodeUpdateState = "waiting"
	// NodeUpdateAssigned: it is to fetch it.
	NodeUpdateAssigned NodeUpdateState = "assigned"
	// NodeUpdateStaged: it fetched, verified and loaded it, and runs what it ran.
	NodeUpdateStaged NodeUpdateState = "staged"
	// NodeUpdateLeased: it holds a slot, and may switch.
	NodeUpdateLeased    NodeUpdateState = "leased"
	NodeUpdateSwitching NodeUpdateState = "switching"
	NodeUpdateProbation NodeUpdateState = "probation"
	NodeUpdateCommitted NodeUpdateState = "committed"
	// NodeUpdateReverted: it runs what it ran before. TurnNacked: it never held a slot.
	NodeUpdateReverted NodeUpdateState = "reverted"
	NodeUpdateNacked   NodeUpdateState = "nacked"
	// NodeUpdateFailed: its patch plan ended halfway. It serves if it can.
	NodeUpdateFailed NodeUpdateState = "failed"
	// NodeUpdateLost: it is not heard of since it got a slot, which it keeps.
	NodeUpdateLost NodeUpdateState = "lost"
)

// nodeUpdateTransitions are the states that may follow each state; reports that went missing skip some.
var nodeUpdateTransitions = map[NodeUpdateState][]NodeUpdateState{
	NodeUpdateWaiting:   {NodeUpdateAssigned},
	NodeUpdateAssigned:  {NodeUpdateStaged, NodeUpdateNacked, NodeUpdateWaiting},
	NodeUpdateStaged:    {NodeUpdateLeased, NodeUpdateNacked, NodeUpdateWaiting},
	NodeUpdateLeased:    {NodeUpdateSwitching, NodeUpdateProbation, NodeUpdateCommitted, NodeUpdateReverted, NodeUpdateFailed, NodeUpdateLost, NodeUpdateWaiting},
	NodeUpdateSwitching: {NodeUpdateLeased, NodeUpdateProbation, NodeUpdateCommitted, NodeUpdateReverted, NodeUpdateFailed, NodeUpdateLost},
	NodeUpdateProbation: {NodeUpdateLeased, NodeUpdateCommitted, NodeUpdateReverted, NodeUpdateFailed, NodeUpdateLost},
	NodeUpdateCommitted: {NodeUpdateLeased, NodeUpdateReverted},
	NodeUpdateLost:      {NodeUpdateLeased, NodeUpdateSwitching, NodeUpdateProbation, NodeUpdateCommitted, NodeUpdateReverted, NodeUpdateFailed},
	// To committed: a node that did not go back kept the release, and is to try again.
	NodeUpdateReverted: {NodeUpdateAssigned, NodeUpdateCommitted},
	NodeUpdateNacked:   {NodeUpdateAssigned},
	NodeUpdateFailed:   {NodeUpdateAssigned},
}

// Failed reports whether the node did not take what it was to take, or did not keep it.
func (s NodeUpdateState) Failed() bool {
	return s == NodeUpdateReverted || s == NodeUpdateNacked || s == NodeUpdateFailed
}

// CanTransitionTo reports whether a turn may go from s to next.
func (s NodeUpdateState) CanTransitionTo(next NodeUpdateState) bool {
	return s == next || slices.Contains(nodeUpdateTransitions[s], next)
}

// HoldsSlot reports whether a node may be out of service by our hand.
func (t NodeUpdate) HoldsSlot() bool {
	return t.State == NodeUpdateLeased || t.State == NodeUpdateSwitching || t.State == NodeUpdateProbation || t.State == NodeUpdateLost
}

// IsInProgress reports whether the node has something to do that it did not report yet.
func (t NodeUpdate) IsInProgress() bool { return t.State == NodeUpdateAssigned || t.HoldsSlot() }

// Validate checks the invariants of a rollout that begins.
func (r NodeRollout) Validate() error {
	if err := ValidateID("rollout", r.ID); err != nil {
		return err
	}
	if len(r.Policy.Waves) > MaxWaves {
		return Invalid("waves", "%d waves; give %d at most", len(r.Policy.Waves), MaxWaves)
	}
	nodes := map[NodeID]bool{}
	for _, t := range r.NodeUpdates {
		if nodes[t.Node] || t.State != NodeUpdateWaiting || t.Wave < 0 || t.Wave >= len(r.Policy.Waves) {
			return Invalid("turns", "node %.64s is in wave %d of %d as %q: each node waits in one wave", t.Node, t.Wave, len(r.Policy.Waves), string(t.State))
		}
		nodes[t.Node] = true
	}
	return r.To.Validate()
}

// Summary is r without what is as long as the group.
func (r NodeRollout) Summary() NodeRollout {
	r.NodeUpdates, r.Verdicts, r.Events = nil, nil, nil
	return r
}

// SharesLane reports whether r and o take the same lane of one group. Kill switches have their own: they end incidents, and wait for nothing else.
func (r NodeRollout) SharesLane(o NodeRollout) bool {
	return r.Group == o.Group && (r.To.Kind == ReleaseKillSwitch) == (o.To.Kind == ReleaseKillSwitch)
}

// Authorize is ErrDenied if the updates of g are another party's than r's. Kill switches are none: who may turn one on was asked then.
func (r NodeRollout) Authorize(g Group) error {
	if r.To.Kind == ReleaseKillSwitch {
		return nil
	}
	return g.AuthorizeUpdate(cmp.Or(r.Owner, Vendor))
}

// Precedes reports whether r was asked for before o.
func (r NodeRollout) Precedes(o NodeRollout) bool {
	return r.CreatedAt.Before(o.CreatedAt) || r.CreatedAt.Equal(o.CreatedAt) && r.ID < o.ID
}

// IsBusy reports whether nodes may still be told something for the sake of r.
func (r NodeRollout) IsBusy() bool {
	return !r.State.IsTerminal() || slices.ContainsFunc(r.NodeUpdates, func(t NodeUpdate) bool {
		return t.State == NodeUpdateAssigned || t.State == NodeUpdateStaged || t.HoldsSlot() && t.State != NodeUpdateLost
	})
}

// MayRunRelease reports whether the node runs the release of the rollout, or may.
func (t NodeUpdate) MayRunRelease() bool {
	return !t.Rollback && (t.HoldsSlot() || t.State == NodeUpdateCommitted)
}

// RolloutEvent is something that happened in a rollout: to all of it, or to one node.
type RolloutEvent struct {
	At    time.Time    `json:"at"`
	Node  NodeID       `json:"node,omitempty"`
	State string       `json:"state"`
	Wave  int          `json:"wave"`
	Cause RolloutCause `json:"cause,omitempty"`
	// Detail says more to people.
	Detail string `json:"detail,omitempty"`
}

// Limits of rollouts.
const (
	// MaxRolloutEvents and MaxVerdicts bound what one keeps, MaxNodeRollouts those that are kept of a group's lane: the oldest that
	// ended go first.
	MaxRolloutEvents = 200
	MaxVerdicts      = 64
	MaxNodeRollouts  = 20
	// MaxUpdatesPerChange bounds the turns that change at one time.
	MaxUpdatesPerChange = 500
)

// RolloutChange is what a rollout becomes: decided from the revision of one state, and stored only over that.
type RolloutChange struct {
	RolloutProgress
	// NodeUpdates are those that change.
	NodeUpdates []NodeUpdate `json:"node_updates,omitempty"`
	Verdict     *Verdict     `json:"verdict,omitempty"`
	// Pace, if set, is how fast it goes from now on.
	Pace *Pace `json:"pace,omitempty"`
}

// Pace slows a rollout that goes on. What is 0 stays as it is.
type Pace struct {
	// MaxUnavailable is that of RolloutPolicy.
	MaxUnavailable int `json:"max_unavailable,omitempty"`
	// Bake is for how many seconds each wave is watched at least.
	Bake int `json:"bake_seconds,omitempty"`
}

// WithPace is p at a pace.
func (p RolloutPolicy) WithPace(pace Pace) RolloutPolicy {
	p.MaxUnavailable, p.Waves = cmp.Or(pace.MaxUnavailable, p.MaxUnavailable), slices.Clone(p.Waves)
	for i := range p.Waves {
		p.Waves[i].Bake = max(p.Waves[i].Bake, pace.Bake)
	}
	return p
}

// Apply is r after c at a time, and what the nodes are to do from then on: v is the version of these assignments. A step that no
// rollout may take is ErrConflict.
func (r NodeRollout) Apply(c RolloutChange, at time.Time, v Version) (NodeRollout, []Assignment, error) {
	if !r.State.CanTransitionTo(c.State) {
		return r, nil, NewError(ErrConflict, "state", "rollout %s is %s, which cannot become %s", r.ID, r.State, c.State)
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
			return r, nil, NewError(ErrConflict, "turn", "node %s cannot become %s in rollout %s", t.Node, t.State, r.ID)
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
			t.Assignment = Version{} // what it reported of that one is over
		}
		next.NodeUpdates[i] = t
		if t.State != old.State && (t.State.Failed() || t.State == NodeUpdateLost) {
			next.Events = append(next.Events, RolloutEvent{At: at, Node: t.Node, State: string(t.State), Wave: t.Wave, Detail: t.Reason})
		}
	}
	if before.State != next.State || before.Cause != next.Cause {
		next.Since = at
	}
	if before.State != next.State || before.Wave != next.Wave || before.BakeUntil.IsZero() != next.BakeUntil.IsZero() {
		next.Events = append(next.Events, RolloutEvent{At: at, State: next.Stage(), Wave: next.Wave, Cause: next.Cause, Detail: next.Detail})
	}
	next.Events = next.Events[max(0, len(next.Events)-MaxRolloutEvents):]
	if c.Verdict != nil {
		next.Verdicts = append(slices.DeleteFunc(slices.Clone(r.Verdicts), func(v Verdict) bool { return v.Wave == c.Verdict.Wave }), *c.Verdict)
		next.Verdicts = next.Verdicts[max(0, len(next.Verdicts)-MaxVerdicts):]
	}
	return next, assignments, nil
}

// assignmentFor is the assignment that has a node go from one turn to another, if it needs one.
func (r NodeRollout) assignmentFor(old, t NodeUpdate, v Version) (Assignment, bool) {
	a := Assignment{Node: t.Node, Version: v, Rollout: r.ID, Epoch: r.Epoch, Kind: r.To.Kind, Release: r.To.Version, Digest: r.To.Digest}
	if t.Rollback && r.RollbackTo != nil {
		a.Release, a.Digest = r.RollbackTo.Version, r.RollbackTo.Digest
	}
	switch {
	case r.To.Kind.ManifestKind() != "": // the group's head says who runs them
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
