package fsm

import (
	"reflect"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// rollouts applies the commands that are about how tenants' own changes reach nodes; known is false for others.
func (p *processor) rollouts(b command.Body) (obj any, known bool, err error) {
	switch b := b.(type) {
	case *command.CanaryPolicyPut:
		obj, err = p.canaryPolicyPut(b)
	case *command.RolloutsAdvance:
		err = p.rolloutsAdvance(b)
	case *command.CanaryManifestsAdvance:
		err = p.canaryHeadsAdvance(b)
	case *command.TenantQuarantine:
		obj, err = p.tenantQuarantine(b)
	case *command.KillSwitchPut:
		obj, err = p.killSwitchPut(b)
	case *command.KillSwitchDelete:
		err = p.killSwitchDelete(b)
	default:
		return nil, false, nil
	}
	return obj, true, err
}

func (p *processor) canaryPolicyPut(b *command.CanaryPolicyPut) (any, error) {
	before, ok := p.tx.CanaryPolicy(b.Group)
	if ok || b.Create {
		if err := check(b.Put, ok, before.Meta, "the canary policy of node group "+string(b.Group)); err != nil {
			return nil, err
		}
	}
	if _, known := p.tx.Group(b.Group); !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", b.Group)
	}
	c := fleet.CanaryPolicy{Group: b.Group, BakeSeconds: b.BakeSeconds, Node: before.Node, Meta: p.meta(before.Meta)}
	if err := c.Validate(); err != nil {
		return nil, err
	}
	p.tx.PutCanaryPolicy(c)
	return c, p.audit(b, "canary/"+string(c.Group), "", orNil(before, ok), c)
}

// stageRules is called before rules of a tenant change: what they were is kept until a canary has shown that the new ones
// are good. Where no visitor can come to harm, or the group has no canary, nothing is kept: every node gets the change.
func (p *processor) stageRules(id fleet.TenantID) {
	if r, ok := p.stage(id, fleet.ManifestRuleset); ok {
		p.tx.PutTenantRollout(r)
	}
}

// stageHost is called before a host's spec changes.
func (p *processor) stageHost(before fleet.Host, spec fleet.HostSpec) {
	if !before.IsServing() || reflect.DeepEqual(before.Spec, spec) {
		return
	}
	if p.bound(before, spec) {
		p.unstageHost(before)
		return
	}
	r, ok := p.stage(before.Tenant, fleet.ManifestConfig)
	if !ok {
		return
	}
	r.Stable.Hosts = keep(r.Stable.Hosts, before)
	if r.Candidate != nil {
		trial := *r.Candidate
		trial.Hosts = keep(trial.Hosts, before)
		r.Candidate = &trial
	}
	p.tx.PutTenantRollout(r)
}

// bound reports whether a change of origins reaches all nodes at once: what Consul services stand for, and the certificates
// that origins demand, follow the spec, and would be gone from under the origins of before.
func (p *processor) bound(before fleet.Host, spec fleet.HostSpec) bool {
	return !reflect.DeepEqual(before.Spec.Origins, spec.Origins) &&
		(slices.ContainsFunc(slices.Concat(before.Spec.Origins, spec.Origins), fleet.Origin.IsConsul) || len(p.tx.OriginCertsOf(before.Name)) > 0)
}

// keep adds the spec of a host unless an older one is there.
func keep(hosts []fleet.HostContent, h fleet.Host) []fleet.HostContent {
	if slices.ContainsFunc(hosts, func(c fleet.HostContent) bool { return c.Name == h.Name }) {
		return hosts
	}
	return append(slices.Clip(hosts), fleet.HostContent{Name: h.Name, Spec: h.Spec})
}

// unstageHost forgets what a host was: the name is claimed anew.
func (p *processor) unstageHost(h fleet.Host) {
	r, ok := p.tx.TenantRollout(h.Tenant)
	if !ok {
		return
	}
	named := func(c fleet.HostContent) bool { return c.Name == h.Name }
	r.Stable.Hosts = slices.DeleteFunc(slices.Clone(r.Stable.Hosts), named)
	if r.Candidate != nil {
		trial := *r.Candidate
		trial.Hosts = slices.DeleteFunc(slices.Clone(trial.Hosts), named)
		r.Candidate = &trial
	}
	p.tx.PutTenantRollout(r)
}

// stage is the tenant's rollout with one more change to come; false when there is none to be.
func (p *processor) stage(id fleet.TenantID, kind fleet.ManifestKind) (fleet.TenantRollout, bool) {
	r, ok := p.tx.TenantRollout(id)
	if !ok {
		r = p.settled(id)
		g, _ := p.tx.GroupOf(r)
		if c, ok := p.tx.CanaryPolicy(g); !ok || c.BakeSeconds == 0 || !slices.ContainsFunc(p.tx.HostsOf(id), fleet.Host.IsServing) {
			return r, false
		}
	}
	if r.State == fleet.RolloutStopped { // the tenant mends it
		r = p.enter(r, fleet.RolloutStep{To: fleet.RolloutWaiting})
	}
	if !r.Affects(kind) {
		r.Kinds = append(slices.Clip(r.Kinds), kind)
	}
	r.ChangedIndex, r.Meta = p.index, p.meta(r.Meta)
	return r, true
}

// settled is the rollout of a tenant whose changes every node runs.
func (p *processor) settled(id fleet.TenantID) fleet.TenantRollout {
	r := fleet.TenantRollout{Tenant: id, State: fleet.RolloutWaiting, Since: p.header.Time, Meta: p.meta(fleet.Meta{})}
	r.Stable = *p.trial(r)
	r.Stable.Revision = p.index - 1
	return r
}

func (p *processor) rulesNow(id fleet.TenantID) []fleet.BundleRule {
	var out []fleet.BundleRule
	for _, r := range p.tx.RulesOf(id) {
		out = append(out, fleet.BundleRule{ID: r.ID, Spec: r.Spec})
	}
	return out
}

// trial is what a tenant has now, as far as it differs from what every node runs.
func (p *processor) trial(r fleet.TenantRollout) *fleet.TenantContent {
	c := &fleet.TenantContent{Revision: p.index, Rules: p.rulesNow(r.Tenant)}
	for _, was := range r.Stable.Hosts {
		if h, ok := p.tx.Host(was.Name); ok && h.Tenant == r.Tenant {
			c.Hosts = append(c.Hosts, fleet.HostContent{Name: h.Name, Spec: h.Spec})
		}
	}
	return c
}

// enter is r in the state that a step leads to.
func (p *processor) enter(r fleet.TenantRollout, s fleet.RolloutStep) fleet.TenantRollout {
	r.State, r.Since, r.Node, r.Isolated, r.Reason, r.Candidate = s.To, p.header.Time, s.Node, s.Isolated, s.Reason, nil
	r.Meta = p.meta(r.Meta)
	return r
}

func (p *processor) rolloutsAdvance(b *command.RolloutsAdvance) error {
	for _, s := range b.Steps {
		r, ok := p.tx.TenantRollout(s.Tenant)
		if !ok || r.State != s.From || r.Quarantine != nil || r.Candidate != nil && r.Candidate.Revision != s.Revision {
			continue // the tenant, or an operator, was faster
		}
		switch s.To {
		case fleet.RolloutWaiting:
			p.tx.PutTenantRollout(p.enter(r, s))
		case fleet.RolloutCanary:
			next := p.enter(r, s)
			next.Candidate = p.trial(r)
			p.tx.PutTenantRollout(next)
			p.canary(r, s.Node)
		case fleet.RolloutStopped:
			next := p.enter(r, s)
			p.tx.PutTenantRollout(next)
			if s.Defect {
				p.defectIncident(next)
			}
			if err := p.audit(b, "rollout/"+string(r.Tenant), r.Tenant, r.Status(), next.Status()); err != nil {
				return err
			}
		case fleet.RolloutLive:
			p.live(r, s)
		default:
			return fleet.Invalid("to", "%q is no state of a tenant's rollout", string(s.To))
		}
	}
	return nil
}

// canary notes which node of a group runs changes first.
func (p *processor) canary(r fleet.TenantRollout, n fleet.NodeID) {
	g, _ := p.tx.GroupOf(r)
	if c, ok := p.tx.CanaryPolicy(g); ok && c.Node != n {
		c.Node = n
		p.tx.PutCanaryPolicy(c)
	}
}

// live gives what the canary ran to every node; what the tenant changed since waits for the canary.
func (p *processor) live(r fleet.TenantRollout, s fleet.RolloutStep) {
	if r.Candidate == nil || r.ChangedIndex <= r.Candidate.Revision {
		p.tx.DeleteTenantRollout(r.Tenant)
		return
	}
	r.Stable = *r.Candidate
	s.To, s.Node, s.Isolated, s.Reason = fleet.RolloutWaiting, "", false, ""
	p.tx.PutTenantRollout(p.enter(r, s))
}

func (p *processor) canaryHeadsAdvance(b *command.CanaryManifestsAdvance) error {
	for _, a := range b.Manifests {
		if err := p.checkHead(command.ManifestAdvance{Group: a.Group, Kind: a.Kind, Root: a.Root}); err != nil {
			return err
		}
		h, ok := p.tx.Manifest(a.Group, a.Kind)
		if next := h.Next(); !ok || a.Version != next {
			return fleet.NewError(fleet.ErrStale, "head", "head %s of the canary of group %s would be generation %d, the next is %d", a.Kind, a.Group, a.Version.Generation, next.Generation)
		}
		if _, err := p.enrolled(a.Node); err != nil {
			return err
		}
		before := h
		h.Canary = &fleet.CanaryManifest{Node: a.Node, Version: a.Version, Root: a.Root}
		p.tx.PutManifest(h)
		if err := p.audit(b, "head/"+string(a.Group)+"/"+string(a.Kind), "", before, h); err != nil {
			return err
		}
	}
	return nil
}

func (p *processor) tenantQuarantine(b *command.TenantQuarantine) (any, error) {
	if _, ok := p.tx.Tenant(b.Tenant); !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", b.Tenant)
	}
	before, ok := p.tx.TenantRollout(b.Tenant)
	held := ok && before.Quarantine != nil
	switch {
	case b.Lift && !held:
		return nil, fleet.NewError(fleet.ErrConflict, "tenant", "tenant %s is not in quarantine", b.Tenant)
	case !b.Lift && held:
		return nil, fleet.NewError(fleet.ErrConflict, "tenant", "tenant %s is in quarantine since %s: %s", b.Tenant, before.Quarantine.At.UTC().Format("2006-01-02 15:04"), before.Quarantine.Reason)
	}
	r := before
	if !ok {
		r = p.settled(b.Tenant)
	}
	r = p.enter(r, fleet.RolloutStep{To: fleet.RolloutWaiting})
	r.Quarantine = nil
	if !b.Lift {
		r.Quarantine = &fleet.Quarantine{Reason: p.header.Reason, By: p.header.Name, At: p.header.Time}
	}
	if b.Lift && r.ChangedIndex <= r.Stable.Revision {
		p.tx.DeleteTenantRollout(b.Tenant)
	} else {
		p.tx.PutTenantRollout(r)
	}
	return r.Status(), p.audit(b, "quarantine/"+string(b.Tenant), b.Tenant, orNil(before.Status(), ok), r.Status())
}
