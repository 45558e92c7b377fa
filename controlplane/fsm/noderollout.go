package fsm

import (
	"cmp"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func rolloutObject(r fleet.NodeRollout) string { return "node_rollout/" + string(r.ID) }

func (p *processor) nodeRolloutStart(b *command.NodeRolloutStart) (any, error) {
	r := b.Rollout
	if err := r.Validate(); err != nil {
		return nil, err
	}
	if _, ok := p.tx.NodeRollout(r.ID); ok {
		return nil, fleet.NewError(fleet.ErrConflict, "id", "rollout %s already exists", r.ID)
	}
	if r.Owner = ""; p.header.Party == fleet.Client {
		r.Owner = fleet.Client
	}
	if err := p.checkOwnership(r); err != nil {
		return nil, err
	}
	ignored, err := fleet.CheckFindings(p.tx.ReleaseFindings(), r.To, b.IgnoreFindings, p.header.Reason)
	if err != nil {
		return nil, err
	}
	r.IgnoredFindings = ignored
	queue := p.rolloutQueue(r)
	if last := p.tx.SwitchRollouts()[r.Group]; r.To.Kind == fleet.ReleaseKillSwitch && !slices.Equal(r.Switches.From,
		last.ProvenSwitches()) {
		return nil, fleet.NewError(fleet.ErrConflict, "switches",
			"rollout %s advanced concurrently: see 'fleetctl rollout history'", last.ID)
	}
	if b.Supersede {
		for i, o := range queue {
			if o.State.IsTerminal() {
				continue
			}
			c := fleet.RolloutChange{RolloutProgress: o.RolloutProgress}
			c.State, c.Cause, c.Detail = fleet.NodeRolloutSuperseded, fleet.CauseOperator,
				"superseded by rollout "+string(r.ID)
			next, err := p.applyRolloutChange(o, c)
			if err != nil {
				return nil, err
			}
			queue[i] = next
		}
	}
	if err := p.reserveRolloutSlot(queue); err != nil {
		return nil, err
	}
	r.RolloutProgress = fleet.RolloutProgress{State: fleet.NodeRolloutDraft, Since: p.header.Time}
	r.CreatedBy, r.Reason, r.Meta = p.actor(), p.header.Reason, p.meta(fleet.Meta{})
	p.tx.PutNodeRollout(r)
	return r.Summary(), p.audit(b, rolloutObject(r), "", nil, r.Summary())
}

// actor returns the calling user, or the token name if there is no user.
func (p *processor) actor() string { return cmp.Or(string(p.header.User), p.header.Name) }

// checkOwnership rejects a rollout to a group whose updates are another party's responsibility.
func (p *processor) checkOwnership(r fleet.NodeRollout) error {
	g, ok := p.tx.Group(r.Group)
	if !ok {
		return fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", r.Group)
	}
	return r.Authorize(g)
}

// rolloutQueue returns the rollouts in the same queue as r, oldest first.
func (p *processor) rolloutQueue(r fleet.NodeRollout) []fleet.NodeRollout {
	all := slices.DeleteFunc(p.tx.NodeRollouts(), func(o fleet.NodeRollout) bool { return !r.SharesLane(o) })
	slices.SortFunc(all, func(a, b fleet.NodeRollout) int {
		if a.Precedes(b) {
			return -1
		}
		return 1
	})
	return all
}

// reserveRolloutSlot makes room for a new rollout, if necessary by deleting the oldest finished rollout.
func (p *processor) reserveRolloutSlot(all []fleet.NodeRollout) error {
	if len(all) < fleet.MaxNodeRollouts {
		return nil
	}
	for _, r := range all {
		if r.State.IsTerminal() && !r.IsBusy() {
			p.tx.DeleteNodeRollout(r.ID)
			return nil
		}
	}
	return fleet.NewError(fleet.ErrTooLarge, "rollout",
		"the limit of %d queued or running rollouts of the group is reached: abort some first", len(all))
}

// transientStates lists the states whose automatic entry is not audited, because the audit entry of the preceding or
// following state carries the same information.
var transientStates = []fleet.NodeRolloutState{
	fleet.NodeRolloutValidating, fleet.NodeRolloutReady, fleet.NodeRolloutRollingBack,
}

func (p *processor) nodeRolloutAdvance(b *command.NodeRolloutAdvance) (any, error) {
	before, ok := p.tx.NodeRollout(b.ID)
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta,
		"rollout "+string(b.ID)); err != nil {
		return nil, err
	}
	r, err := p.applyRolloutChange(before, b.Change)
	if err != nil {
		return nil, err
	}
	if b.Action == "" && (before.State == r.State || slices.Contains(transientStates, r.State)) {
		return r.Summary(), nil // routine progress is recorded only in the rollout
	}
	return r.Summary(), p.audit(b, rolloutObject(r), "", before.Summary(), r.Summary())
}

// applyRolloutChange applies c to a rollout and stores the result and the nodes' assignments.
func (p *processor) applyRolloutChange(before fleet.NodeRollout, c fleet.RolloutChange) (fleet.NodeRollout, error) {
	cluster, _ := p.tx.Cluster()
	r, assignments, err := before.Apply(c, p.header.Time,
		fleet.Version{Incarnation: cluster.Incarnation, Generation: p.index})
	if err != nil {
		return r, err
	}
	for _, a := range assignments {
		if a.Step != fleet.StepCancel {
			if err := p.checkOwnership(r); err != nil {
				return r, err
			}
		}
		p.tx.PutAssignment(a)
	}
	if r.To.Kind == fleet.ReleaseRuleset {
		if err := p.syncGroupRuleset(before.State, r); err != nil {
			return r, err
		}
	}
	succeeded, halted := r.State == fleet.NodeRolloutSucceeded, r.State == fleet.NodeRolloutHalted
	if before.State != r.State && r.To.Kind == "" && (succeeded || halted) {
		u := p.tx.Updates(r.Group)
		u = u.RecordResult(r.To, succeeded)
		u.Meta = p.meta(u.Meta)
		p.tx.PutUpdates(u)
	}
	if before.State != r.State {
		p.openRolloutIncident(r)
	}
	r.Meta = p.meta(before.Meta)
	p.tx.PutNodeRollout(r)
	return r, nil
}

func (p *processor) rolloutPolicyPut(b *command.RolloutPolicyPut) (any, error) {
	if _, ok := p.tx.Group(b.Group); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", b.Group)
	}
	before := p.tx.Updates(b.Group)
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, true, before.Meta,
		"the rollout policy of node group "+string(b.Group)); err != nil {
		return nil, err
	}
	if err := b.Policy.Validate(); err != nil {
		return nil, err
	}
	u := before
	u.Policy, u.Meta = b.Policy, p.meta(before.Meta)
	p.tx.PutUpdates(u)
	return u, p.audit(b, "rollout_policy/"+string(b.Group), "", before, u)
}

func (p *processor) freezePut(b *command.FreezePut) (any, error) {
	f := b.Freeze
	f.Reason = p.header.Reason
	f, err := p.createFreeze(f)
	if err != nil {
		return nil, err
	}
	return f, p.audit(b, "freeze/"+f.ID, "", nil, f)
}

// createFreeze validates and stores a freeze, and deletes expired freezes.
func (p *processor) createFreeze(f fleet.Freeze) (fleet.Freeze, error) {
	f.Owner, f.CreatedBy = p.header.Party, p.actor()
	if err := f.Validate(); err != nil {
		return f, err
	}
	if _, ok := p.tx.Group(f.Group); f.Group != "" && !ok {
		return f, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", f.Group)
	}
	if lifetime := f.Expires.Sub(p.header.Time); lifetime <= 0 || lifetime > fleet.MaxFreeze {
		return f, fleet.Invalid("expires", "a freeze must expire within the next %d days", int(fleet.MaxFreeze.Hours()/24))
	}
	all := p.tx.Freezes()
	for _, o := range all {
		if !p.header.Time.Before(o.Expires) {
			p.tx.DeleteFreeze(o.ID)
		}
	}
	if _, ok := p.tx.Freeze(f.ID); ok {
		return f, fleet.NewError(fleet.ErrConflict, "freeze", "freeze %s already exists", f.ID)
	}
	if n := len(p.tx.Freezes()); n >= fleet.MaxFreezes {
		return f, fleet.NewError(fleet.ErrTooLarge, "freeze",
			"the limit of %d freezes is reached: lift one that is no longer needed", n)
	}
	f.Meta = p.meta(fleet.Meta{})
	p.tx.PutFreeze(f)
	return f, nil
}

func (p *processor) freezeDelete(b *command.FreezeDelete) error {
	f, ok := p.tx.Freeze(b.ID)
	if !ok {
		return fleet.NewError(fleet.ErrNotFound, "freeze", "freeze %.64s does not exist: see 'fleetctl freeze list'", b.ID)
	}
	if f.Owner != p.header.Party {
		return fleet.NewError(fleet.ErrDenied, "freeze", "freeze %s can be lifted only by its owner, the %s", f.ID, f.Owner)
	}
	p.tx.DeleteFreeze(b.ID)
	return p.audit(b, "freeze/"+f.ID, "", f, nil)
}
