package fsm

import (
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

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
		return nil, fleet.NewError(fleet.ErrConflict, "form", "node group %s has an owner, tenants, nodes or unused join tokens, so its form cannot change: create another group with 'fleetctl group add NAME --form %s'", g.Name, g.Spec.Form)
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
