package fsm

import (
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (p *processor) tenantPut(b *command.TenantPut) (any, error) {
	before, ok := p.tx.Tenant(b.ID)
	if err := checkPreconditions(b.Put, ok, before.Meta, "tenant "+string(b.ID)); err != nil {
		return nil, err
	}
	t := fleet.Tenant{ID: b.ID, Spec: b.Spec, Meta: p.meta(before.Meta)}
	if err := t.Validate(); err != nil {
		return nil, err
	}
	if err := p.placeTenant(t); err != nil {
		return nil, err
	}
	if ok && t.Spec.Group != before.Spec.Group && len(p.tx.TenantHosts(t.ID)) > 0 {
		return nil, fleet.NewError(fleet.ErrConflict, "group",
			"tenant %s has hosts, and moving it to node group %s would interrupt their traffic: delete them first",
			t.ID, t.Spec.Group)
	}
	p.tx.PutTenant(t)
	return t, p.audit(b, "tenant/"+string(t.ID), t.ID, orNil(before, ok), t)
}

func (p *processor) tenantDelete(b *command.TenantDelete) error {
	before, ok := p.tx.Tenant(b.ID)
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta, "tenant "+string(b.ID)); err != nil {
		return err
	}
	if n := len(p.tx.TenantHosts(b.ID)); n > 0 {
		return fleet.NewError(fleet.ErrConflict, "tenant", "tenant %s still has %d hosts: delete them first", b.ID, n)
	}
	p.tx.DeleteTenant(b.ID)
	return p.audit(b, "tenant/"+string(b.ID), b.ID, before, nil)
}

func checkToken(t fleet.TokenRecord) error {
	if err := t.Validate(); err != nil {
		return err
	}
	if len(t.Hash) != fleet.HashBytes {
		return fleet.Invalid("hash", "a token hash must have %d bytes", fleet.HashBytes)
	}
	return nil
}

func (p *processor) tokenDelete(b *command.TokenDelete) error {
	before, ok := p.tx.Token(b.ID)
	if !ok || (b.Tenant != "" && before.Tenant != b.Tenant) {
		return fleet.NewError(fleet.ErrNotFound, "token", "token %s does not exist", b.ID)
	}
	if err := p.preventLockout(func() { p.tx.DeleteToken(b.ID) }); err != nil {
		return err
	}
	return p.audit(b, "token/"+string(b.ID), before.Tenant, before.Token, nil)
}

func (p *processor) rulePut(b *command.RulePut) (any, error) {
	before, ok := p.tx.Rule(b.ID)
	ok = ok && before.Tenant == b.Tenant
	if err := checkPreconditions(b.Put, ok, before.Meta, "rule "+string(b.ID)); err != nil {
		return nil, err
	}
	if !ok {
		before = fleet.Rule{}
		if _, taken := p.tx.Rule(b.ID); taken {
			return nil, fleet.NewError(fleet.ErrConflict, "id", "rule ID %s is in use: omit it to have one generated", b.ID)
		}
	}
	if _, known := p.tx.Tenant(b.Tenant); !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", b.Tenant)
	}
	if n := len(p.tx.RulesOf(b.Tenant)); !ok && n >= fleet.MaxRulesPerTenant {
		return nil, fleet.NewError(fleet.ErrTooLarge, "rules", "tenant %s has %d rules; the limit is %d", b.Tenant, n,
			fleet.MaxRulesPerTenant)
	}
	r := fleet.Rule{ID: b.ID, Tenant: b.Tenant, Spec: b.Spec, Meta: p.meta(before.Meta)}
	if err := r.Validate(); err != nil {
		return nil, err
	}
	p.stageRules(r.Tenant)
	p.tx.PutRule(r)
	return r, p.audit(b, "rule/"+string(r.ID), r.Tenant, orNil(before, ok), r)
}

func (p *processor) ruleDelete(b *command.RuleDelete) error {
	before, ok := p.tx.Rule(b.ID)
	ok = ok && before.Tenant == b.Tenant
	if err := checkPreconditions(command.Put{IfRevision: b.IfRevision}, ok, before.Meta, "rule "+string(b.ID)); err != nil {
		return err
	}
	p.stageRules(b.Tenant)
	p.tx.DeleteRule(b.ID)
	return p.audit(b, "rule/"+string(b.ID), b.Tenant, before, nil)
}

// orNil returns v if ok is true and nil otherwise. It keeps a zero "before" value out of the audit entry of a new
// object.
func orNil[T any](v T, ok bool) any {
	if !ok {
		return nil
	}
	return v
}

func (p *processor) groupPut(b *command.GroupPut) (any, error) {
	before, ok := p.tx.Group(b.Name)
	if err := checkPreconditions(b.Put, ok, before.Meta, "node group "+string(b.Name)); err != nil {
		return nil, err
	}
	g := fleet.Group{Name: b.Name, Spec: b.Spec, Owner: before.Owner, Ruleset: before.Ruleset, Meta: p.meta(before.Meta)}
	if err := g.Validate(); err != nil {
		return nil, err
	}
	if ok && g.Spec.Form != before.Spec.Form && p.groupInUse(before) {
		return nil, fleet.NewError(fleet.ErrConflict, "form",
			"node group %s has an owner, tenants, nodes or unused join tokens, so its form cannot change: create "+
				"another group with 'fleetctl group add NAME --form %s'", g.Name, g.Spec.Form)
	}
	p.tx.PutGroup(g)
	return g, p.audit(b, "group/"+string(g.Name), g.Owner, orNil(before, ok), g)
}

// groupInUse reports whether any tenant, node or join token depends on the form of g.
func (p *processor) groupInUse(g fleet.Group) bool {
	canJoin := func(t fleet.JoinTokenRecord) bool {
		return t.Group == g.Name && t.UsedBy == "" && !p.header.Time.After(t.ExpiresAt)
	}
	return g.Owner != "" || len(slices.Collect(p.tx.TenantsOf(g.Name))) > 0 || len(p.tx.NodesOf(g.Name)) > 0 ||
		slices.ContainsFunc(p.tx.JoinTokens(), canJoin)
}

// placeTenant checks that t's group may serve it. The first tenant in a client-owned group becomes its owner.
func (p *processor) placeTenant(t fleet.Tenant) error {
	g, ok := p.tx.Group(t.Spec.Group)
	if !ok {
		return fleet.NewError(fleet.ErrNotFound, "group", "node group %s does not exist", t.Spec.Group)
	}
	if err := g.CheckTenant(t); err != nil {
		return err
	}
	if g.ClientOwned() && g.Owner == "" {
		g.Owner, g.Meta = t.ID, p.meta(g.Meta)
		p.tx.PutGroup(g)
	}
	return nil
}

// auditedRules is the audit representation of the rules that an import wrote or deleted.
type auditedRules struct {
	Rules []fleet.Rule `json:"rules,omitempty"`
}

// rulesImport validates the whole import before it writes anything.
func (p *processor) rulesImport(b *command.RulesImport) (any, error) {
	if _, known := p.tx.Tenant(b.Tenant); !known {
		return nil, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", b.Tenant)
	}
	current := map[fleet.RuleID]fleet.Rule{}
	var last uint64
	for _, r := range p.tx.RulesOf(b.Tenant) {
		current[r.ID] = r
		last = max(last, r.Revision)
	}
	if b.Base != nil && *b.Base != (command.RulesBase{Count: len(current), Revision: last}) {
		return nil, fleet.NewError(fleet.ErrChanged, "rules",
			"the rules of tenant %s were modified concurrently: import again", b.Tenant)
	}
	out := command.RulesImported{
		Added: []fleet.RuleID{}, Changed: []fleet.RuleID{}, Deleted: append([]fleet.RuleID{}, b.Delete...),
	}
	var before, after auditedRules
	deleted := map[fleet.RuleID]bool{}
	for _, id := range b.Delete {
		r, ok := current[id]
		if !ok || deleted[id] {
			return nil, fleet.NewError(fleet.ErrNotFound, "rule", "rule %s does not exist", id)
		}
		deleted[id] = true
		before.Rules = append(before.Rules, r)
	}
	put := map[fleet.RuleID]bool{}
	for _, e := range b.Put {
		old, ok := current[e.ID]
		if put[e.ID] || deleted[e.ID] {
			return nil, fleet.Invalid("rules", "rule %s is listed twice", e.ID)
		}
		put[e.ID] = true
		if ok {
			before.Rules = append(before.Rules, old)
			out.Changed = append(out.Changed, e.ID)
		} else {
			out.Added = append(out.Added, e.ID)
			if _, taken := p.tx.Rule(e.ID); taken {
				return nil, fleet.NewError(fleet.ErrConflict, "id", "rule ID %s is in use: choose another", e.ID)
			}
		}
		r := fleet.Rule{ID: e.ID, Tenant: b.Tenant, Spec: e.Spec, Meta: p.meta(old.Meta)}
		if err := r.Validate(); err != nil {
			return nil, err
		}
		after.Rules = append(after.Rules, r)
	}
	if n := len(current) + len(out.Added) - len(out.Deleted); n > fleet.MaxRulesPerTenant {
		return nil, fleet.NewError(fleet.ErrTooLarge, "rules", "tenant %s would have %d rules; the limit is %d",
			b.Tenant, n, fleet.MaxRulesPerTenant)
	}
	if len(b.Delete)+len(after.Rules) > 0 {
		p.stageRules(b.Tenant)
	}
	for _, id := range b.Delete {
		p.tx.DeleteRule(id)
	}
	for _, r := range after.Rules {
		p.tx.PutRule(r)
	}
	out.Unchanged = len(current) - len(out.Changed) - len(out.Deleted)
	return out, p.audit(b, "rules/"+string(b.Tenant), b.Tenant, before, after)
}
