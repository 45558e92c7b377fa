package fsm

import (
	"reflect"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) canaryPolicyPut(b *command.CanaryPolicyPut) (any, error) {
	before, ok := p.tx.CanaryPolicy(b.Group)
	if ok || b.Create {
		if err := checkPreconditions(b.Put, ok, before.Meta, "the canary policy of node group "+string(b.Group)); err != nil {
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

// stageRules saves a tenant's current rules and must be called before they change. Nodes keep running the saved rules
// until the change has passed the canary. If the tenant serves no traffic or its group has no canary, nothing is saved
// and the change reaches all nodes directly.
func (p *processor) stageRules(id fleet.TenantID) {
	if r, ok := p.stageChange(id, fleet.ManifestRuleset); ok {
		p.tx.PutTenantRollout(r)
	}
}

// stageHost is like stageRules for a change to a host's spec.
func (p *processor) stageHost(before fleet.Host, spec fleet.HostSpec) {
	if !before.IsServing() || reflect.DeepEqual(before.Spec, spec) {
		return
	}
	if p.bypassesCanary(before, spec) {
		p.unstageHost(before)
		return
	}
	r, ok := p.stageChange(before.Tenant, fleet.ManifestConfig)
	if !ok {
		return
	}
	r.Stable.Hosts = addHostContent(r.Stable.Hosts, before)
	if r.Canary != nil {
		trial := *r.Canary
		trial.Hosts = addHostContent(trial.Hosts, before)
		r.Canary = &trial
	}
	p.tx.PutTenantRollout(r)
}

// bypassesCanary reports whether a change of origins must reach all nodes at once. Resolved Consul services and origin
// client certificates are stored only for the current spec, so nodes could not keep using the previous origins.
func (p *processor) bypassesCanary(before fleet.Host, spec fleet.HostSpec) bool {
	return !reflect.DeepEqual(before.Spec.Origins, spec.Origins) &&
		(slices.ContainsFunc(slices.Concat(before.Spec.Origins, spec.Origins), fleet.Origin.IsConsul) ||
			len(p.tx.OriginCertsOf(before.Name)) > 0)
}

// addHostContent adds the spec of h to hosts unless an older spec is already present.
func addHostContent(hosts []fleet.HostContent, h fleet.Host) []fleet.HostContent {
	if slices.ContainsFunc(hosts, func(c fleet.HostContent) bool { return c.Name == h.Name }) {
		return hosts
	}
	return append(slices.Clip(hosts), fleet.HostContent{Name: h.Name, Spec: h.Spec})
}

// unstageHost deletes the saved specs of a host, so that all nodes use its current spec.
func (p *processor) unstageHost(h fleet.Host) {
	r, ok := p.tx.TenantRollout(h.Tenant)
	if !ok {
		return
	}
	isHost := func(c fleet.HostContent) bool { return c.Name == h.Name }
	r.Stable.Hosts = slices.DeleteFunc(slices.Clone(r.Stable.Hosts), isHost)
	if r.Canary != nil {
		trial := *r.Canary
		trial.Hosts = slices.DeleteFunc(slices.Clone(trial.Hosts), isHost)
		r.Canary = &trial
	}
	p.tx.PutTenantRollout(r)
}

// stageChange returns the tenant's rollout, updated for a pending change of the given kind. It reports false if the
// change needs no canary.
func (p *processor) stageChange(id fleet.TenantID, kind fleet.ManifestKind) (fleet.TenantRollout, bool) {
	r, ok := p.tx.TenantRollout(id)
	if !ok {
		r = p.newTenantRollout(id)
		g, _ := p.tx.GroupOf(r)
		if c, ok := p.tx.CanaryPolicy(g); !ok || c.BakeSeconds == 0 ||
			!slices.ContainsFunc(p.tx.HostsOf(id), fleet.Host.IsServing) {
			return r, false
		}
	}
	if r.State == fleet.RolloutStopped { // the new change may fix the failure
		r = p.transition(r, fleet.RolloutStep{To: fleet.RolloutWaiting})
	}
	if !r.Affects(kind) {
		r.Kinds = append(slices.Clip(r.Kinds), kind)
	}
	r.ChangedIndex, r.Meta = p.index, p.meta(r.Meta)
	return r, true
}

// newTenantRollout returns a rollout whose stable content is the tenant's current content.
func (p *processor) newTenantRollout(id fleet.TenantID) fleet.TenantRollout {
	r := fleet.TenantRollout{Tenant: id, State: fleet.RolloutWaiting, Since: p.header.Time, Meta: p.meta(fleet.Meta{})}
	r.Stable = *p.currentContent(r)
	r.Stable.Revision = p.index - 1
	return r
}

func (p *processor) currentRules(id fleet.TenantID) []fleet.BundleRule {
	var out []fleet.BundleRule
	for _, r := range p.tx.RulesOf(id) {
		out = append(out, fleet.BundleRule{ID: r.ID, Spec: r.Spec})
	}
	return out
}

// currentContent returns the tenant's current rules and the current specs of the hosts that have pending changes.
func (p *processor) currentContent(r fleet.TenantRollout) *fleet.TenantContent {
	c := &fleet.TenantContent{Revision: p.index, Rules: p.currentRules(r.Tenant)}
	for _, saved := range r.Stable.Hosts {
		if h, ok := p.tx.Host(saved.Name); ok && h.Tenant == r.Tenant {
			c.Hosts = append(c.Hosts, fleet.HostContent{Name: h.Name, Spec: h.Spec})
		}
	}
	return c
}

// transition returns r in the target state of step s.
func (p *processor) transition(r fleet.TenantRollout, s fleet.RolloutStep) fleet.TenantRollout {
	r.State, r.Since, r.Node, r.Isolated, r.Reason, r.Canary = s.To, p.header.Time, s.Node, s.Isolated, s.Reason, nil
	r.Meta = p.meta(r.Meta)
	return r
}

func (p *processor) rolloutsAdvance(b *command.RolloutsAdvance) error {
	for _, s := range b.Steps {
		r, ok := p.tx.TenantRollout(s.Tenant)
		if !ok || r.State != s.From || r.Quarantine != nil || r.Canary != nil && r.Canary.Revision != s.Revision {
			continue // the tenant or an operator changed the rollout first
		}
		switch s.To {
		case fleet.RolloutWaiting:
			p.tx.PutTenantRollout(p.transition(r, s))
		case fleet.RolloutCanary:
			next := p.transition(r, s)
			next.Canary = p.currentContent(r)
			p.tx.PutTenantRollout(next)
			p.setCanary(r, s.Node)
		case fleet.RolloutStopped:
			next := p.transition(r, s)
			p.tx.PutTenantRollout(next)
			if s.EngineFault {
				p.openFaultIncident(next)
			}
			if err := p.audit(b, "rollout/"+string(r.Tenant), r.Tenant, r.Status(), next.Status()); err != nil {
				return err
			}
		case fleet.RolloutLive:
			p.promote(r, s)
		default:
			return fleet.Invalid("to", "%q is not a state of a tenant rollout", string(s.To))
		}
	}
	return nil
}

// setCanary records n as the canary of the rollout's group.
func (p *processor) setCanary(r fleet.TenantRollout, n fleet.NodeID) {
	g, _ := p.tx.GroupOf(r)
	if c, ok := p.tx.CanaryPolicy(g); ok && c.Node != n {
		c.Node = n
		p.tx.PutCanaryPolicy(c)
	}
}

// promote deploys the canary's content to all nodes. Any later changes of the tenant wait for the next canary run.
func (p *processor) promote(r fleet.TenantRollout, s fleet.RolloutStep) {
	if r.Canary == nil || r.ChangedIndex <= r.Canary.Revision {
		p.tx.DeleteTenantRollout(r.Tenant)
		return
	}
	r.Stable = *r.Canary
	s.To, s.Node, s.Isolated, s.Reason = fleet.RolloutWaiting, "", false, ""
	p.tx.PutTenantRollout(p.transition(r, s))
}

func (p *processor) canaryManifestsAdvance(b *command.CanaryManifestsAdvance) error {
	for _, a := range b.Manifests {
		if err := p.checkManifest(command.ManifestAdvance{Group: a.Group, Kind: a.Kind, Root: a.Root}); err != nil {
			return err
		}
		h, ok := p.tx.Manifest(a.Group, a.Kind)
		if next := h.Next(); !ok || a.Version != next {
			return fleet.NewError(fleet.ErrStale, "manifest",
				"canary manifest %s of group %s has generation %d, but the next is %d", a.Kind, a.Group,
				a.Version.Generation, next.Generation)
		}
		if _, err := p.activeNode(a.Node); err != nil {
			return err
		}
		before := h
		h.Canary = &fleet.CanaryManifest{Node: a.Node, Version: a.Version, Root: a.Root}
		p.tx.PutManifest(h)
		if err := p.audit(b, "manifest/"+string(a.Group)+"/"+string(a.Kind), "", before, h); err != nil {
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
	quarantined := ok && before.Quarantine != nil
	switch {
	case b.Lift && !quarantined:
		return nil, fleet.NewError(fleet.ErrConflict, "tenant", "tenant %s is not in quarantine", b.Tenant)
	case !b.Lift && quarantined:
		return nil, fleet.NewError(fleet.ErrConflict, "tenant", "tenant %s has been in quarantine since %s: %s",
			b.Tenant, before.Quarantine.At.UTC().Format("2006-01-02 15:04"), before.Quarantine.Reason)
	}
	r := before
	if !ok {
		r = p.newTenantRollout(b.Tenant)
	}
	r = p.transition(r, fleet.RolloutStep{To: fleet.RolloutWaiting})
	r.Quarantine = nil
	if !b.Lift {
		r.Quarantine = &fleet.Quarantine{Reason: p.header.Reason, CreatedBy: p.header.Name, At: p.header.Time}
	}
	if b.Lift && r.ChangedIndex <= r.Stable.Revision {
		p.tx.DeleteTenantRollout(b.Tenant)
	} else {
		p.tx.PutTenantRollout(r)
	}
	return r.Status(), p.audit(b, "quarantine/"+string(b.Tenant), b.Tenant, orNil(before.Status(), ok), r.Status())
}

func (p *processor) killSwitchPut(b *command.KillSwitchPut) (any, error) {
	k := fleet.KillSwitch{
		ID: fleet.KillSwitchID(b.Kind, b.Value, b.Tenant), Type: b.Kind, Value: b.Value, Tenant: b.Tenant,
		Reason: p.header.Reason, CreatedBy: p.header.Name, ExpiresAt: b.ExpiresAt,
	}
	if err := k.Validate(); err != nil {
		return nil, err
	}
	if lifetime := b.ExpiresAt.Sub(p.header.Time); lifetime <= 0 || lifetime > fleet.MaxKillSwitchLifetime {
		return nil, fleet.Invalid("expires_at", "a kill switch must expire within the next %d days",
			int(fleet.MaxKillSwitchLifetime.Hours()/24))
	}
	if _, known := p.tx.Tenant(b.Tenant); b.Tenant != "" && !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", b.Tenant)
	}
	before, active := p.tx.KillSwitch(k.ID)
	if n := len(p.tx.KillSwitches()); !active && n >= fleet.MaxKillSwitches {
		return nil, fleet.NewError(fleet.ErrTooLarge, "killswitch",
			"the limit of %d active kill switches is reached: turn off one that is no longer needed", n)
	}
	k.Meta = p.meta(before.Meta)
	p.tx.PutKillSwitch(k)
	return k, p.audit(b, "killswitch/"+k.ID, k.Tenant, orNil(before, active), k)
}

func (p *processor) killSwitchDelete(b *command.KillSwitchDelete) error {
	before, active := p.tx.KillSwitch(b.ID)
	if !active {
		return fleet.NewError(fleet.ErrNotFound, "killswitch", "kill switch %s is not active", b.ID)
	}
	p.tx.DeleteKillSwitch(b.ID)
	return p.audit(b, "killswitch/"+b.ID, before.Tenant, before, nil)
}
