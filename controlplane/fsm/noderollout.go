package fsm

import (
	"cmp"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// nodeRollouts applies the commands about releases of the edge hosts' programs on their way to the nodes.
func (p *processor) nodeRollouts(b command.Body) (obj any, known bool, err error) {
	switch b := b.(type) {
	case *command.NodeRolloutStart:
		obj, err = p.nodeRolloutStart(b)
	case *command.NodeRolloutAdvance:
		obj, err = p.nodeRolloutAdvance(b)
	case *command.RolloutPolicyPut:
		obj, err = p.rolloutPolicyPut(b)
	case *command.FreezePut:
		obj, err = p.freezePut(b)
	case *command.FreezeDelete:
		err = p.freezeDelete(b)
	case *command.ReleaseFindingPut:
		obj, err = p.releaseFindingPut(b)
	case *command.ReleaseFindingClose:
		obj, err = p.releaseFindingClose(b)
	case *command.IncidentOpen:
		obj, err = p.incidentOpen(b)
	case *command.IncidentAdvance:
		obj, err = p.incidentAdvance(b)
	default:
		return nil, false, nil
	}
	return obj, true, err
}

func rolloutObject(r fleet.NodeRollout) string { return "node_rollout/" + string(r.ID) }

func (p *processor) nodeRolloutStart(b *command.NodeRolloutStart) (any, error) {
	r := b.Rollout
	if err := r.Validate(); err != nil {
		return nil, err
	}
	if _, ok := p.tx.NodeRollout(r.ID); ok {
		return nil, fleet.NewError(fleet.ErrConflict, "id", "rollout %s exists already", r.ID)
	}
	if r.Owner = ""; p.header.Party == fleet.Client {
		r.Owner = fleet.Client
	}
	if err := p.owned(r); err != nil {
		return nil, err
	}
	despite, err := fleet.CheckFindings(p.tx.ReleaseFindings(), r.To, b.IgnoreFindings, p.header.Reason)
	if err != nil {
		return nil, err
	}
	r.IgnoredFindings = despite
	before := p.lane(r)
	if last := p.tx.SwitchRollouts()[r.Group]; r.To.Kind == fleet.ReleaseKillSwitch && !slices.Equal(r.Switches.From, last.ProvenSwitches()) {
		return nil, fleet.NewError(fleet.ErrConflict, "switches", "rollout %s moved on meanwhile: see 'fleetctl rollout history'", last.ID)
	}
	if b.Supersede {
		for i, o := range before {
			if o.State.IsTerminal() {
				continue
			}
			c := fleet.RolloutChange{RolloutProgress: o.RolloutProgress}
			c.State, c.Cause, c.Detail = fleet.NodeRolloutSuperseded, fleet.CauseOperator, "rollout "+string(r.ID)+" took its place"
			next, err := p.change(o, c)
			if err != nil {
				return nil, err
			}
			before[i] = next
		}
	}
	if err := p.forgetRollouts(before); err != nil {
		return nil, err
	}
	r.RolloutProgress = fleet.RolloutProgress{State: fleet.NodeRolloutDraft, Since: p.header.Time}
	r.By, r.Reason, r.Meta = p.who(), p.header.Reason, p.meta(fleet.Meta{})
	p.tx.PutNodeRollout(r)
	return r.Summary(), p.audit(b, rolloutObject(r), "", nil, r.Summary())
}

// who names the person that asks, or the token of a program.
func (p *processor) who() string { return cmp.Or(string(p.header.User), p.header.Name) }

// owned refuses a rollout to nodes whose updates are another party's.
func (p *processor) owned(r fleet.NodeRollout) error {
	g, ok := p.tx.Group(r.Group)
	if !ok {
		return fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", r.Group)
	}
	return r.Authorize(g)
}

// lane are the rollouts that share one with r, the oldest first.
func (p *processor) lane(r fleet.NodeRollout) []fleet.NodeRollout {
	all := slices.DeleteFunc(p.tx.NodeRollouts(), func(o fleet.NodeRollout) bool { return !r.SharesLane(o) })
	slices.SortFunc(all, func(a, b fleet.NodeRollout) int {
		if a.Precedes(b) {
			return -1
		}
		return 1
	})
	return all
}

// forgetRollouts makes room for one more: the oldest that ended goes.
func (p *processor) forgetRollouts(all []fleet.NodeRollout) error {
	if len(all) < fleet.MaxNodeRollouts {
		return nil
	}
	for _, r := range all {
		if r.State.IsTerminal() && !r.IsBusy() {
			p.tx.DeleteNodeRollout(r.ID)
			return nil
		}
	}
	return fleet.NewError(fleet.ErrTooLarge, "rollout", "%d rollouts of the group wait or go on, which is the limit: abort some", len(all))
}

// passing are states that say nothing that the one before or after does not say.
var passing = []fleet.NodeRolloutState{fleet.NodeRolloutValidating, fleet.NodeRolloutReady, fleet.NodeRolloutRollingBack}

func (p *processor) nodeRolloutAdvance(b *command.NodeRolloutAdvance) (any, error) {
	before, ok := p.tx.NodeRollout(b.ID)
	if err := check(command.Put{IfRevision: b.IfRevision}, ok, before.Meta, "rollout "+string(b.ID)); err != nil {
		return nil, err
	}
	r, err := p.change(before, b.Change)
	if err != nil {
		return nil, err
	}
	if b.Action == "" && (before.State == r.State || slices.Contains(passing, r.State)) {
		return r.Summary(), nil // the rollout itself says how far it and its nodes got
	}
	return r.Summary(), p.audit(b, rolloutObject(r), "", before.Summary(), r.Summary())
}

// change stores what becomes of a rollout, and what its nodes are to do.
func (p *processor) change(before fleet.NodeRollout, c fleet.RolloutChange) (fleet.NodeRollout, error) {
	cluster, _ := p.tx.Cluster()
	r, orders, err := before.Apply(c, p.header.Time, fleet.Version{Incarnation: cluster.Incarnation, Generation: p.index})
	if err != nil {
		return r, err
	}
	for _, a := range orders {
		if a.Step != fleet.StepCancel {
			if err := p.owned(r); err != nil {
				return r, err
			}
		}
		p.tx.PutAssignment(a)
	}
	if r.To.Kind == fleet.ReleaseRuleset {
		if err := p.followRuleset(before.State, r); err != nil {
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
		p.rolloutIncident(r)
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
	if err := check(command.Put{IfRevision: b.IfRevision}, true, before.Meta, "the rollout policy of node group "+string(b.Group)); err != nil {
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
	f, err := p.freeze(f)
	if err != nil {
		return nil, err
	}
	return f, p.audit(b, "freeze/"+f.ID, "", nil, f)
}

// freeze stores what holds rollouts from now on.
func (p *processor) freeze(f fleet.Freeze) (fleet.Freeze, error) {
	f.Owner, f.By = p.header.Party, p.who()
	if err := f.Validate(); err != nil {
		return f, err
	}
	if _, ok := p.tx.Group(f.Group); f.Group != "" && !ok {
		return f, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", f.Group)
	}
	if life := f.Expires.Sub(p.header.Time); life <= 0 || life > fleet.MaxFreeze {
		return f, fleet.Invalid("expires", "a freeze ends by itself: give a time within the next %d days", int(fleet.MaxFreeze.Hours()/24))
	}
	all := p.tx.Freezes()
	for _, o := range all {
		if !p.header.Time.Before(o.Expires) {
			p.tx.DeleteFreeze(o.ID)
		}
	}
	if _, ok := p.tx.Freeze(f.ID); ok {
		return f, fleet.NewError(fleet.ErrConflict, "freeze", "freeze %s exists already", f.ID)
	}
	if n := len(p.tx.Freezes()); n >= fleet.MaxFreezes {
		return f, fleet.NewError(fleet.ErrTooLarge, "freeze", "there are %d freezes, which is the limit: lift one that is not needed any more", n)
	}
	f.Meta = p.meta(fleet.Meta{})
	p.tx.PutFreeze(f)
	return f, nil
}

func (p *processor) freezeDelete(b *command.FreezeDelete) error {
	f, ok := p.tx.Freeze(b.ID)
	if !ok {
		return fleet.NewError(fleet.ErrNotFound, "freeze", "there is no freeze %.64s: see 'fleetctl freeze list'", b.ID)
	}
	if f.Owner != p.header.Party {
		return fleet.NewError(fleet.ErrDenied, "freeze", "freeze %s is the %s's, who alone lifts it", f.ID, f.Owner)
	}
	p.tx.DeleteFreeze(b.ID)
	return p.audit(b, "freeze/"+f.ID, "", f, nil)
}
