package controlplane

import (
	"context"
	"net/netip"

	"github.com/edgefleet/edgefleet/controlplane/api"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/controlplane/leader/triggers"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
)

// triggerLoop returns the leader loop that evaluates triggers against the locally stored events.
func (m *member) triggerLoop() *triggers.Loop {
	return &triggers.Loop{
		State: m.state, Proposer: m.raft, Suspects: m.events.Suspects, Logger: m.tel.Logger, Now: utcNow,
		Listed: func(t fleet.TenantID, a netip.Addr) (fleet.IPList, error) {
			c, err := api.LookupAddress(m.state.Read(), t, a, iplist.Place{}, utcNow())
			return c.List, err
		},
		Notify: m.triggerFired,
	}
}

// triggerFired notifies the tenant's integrations of a fired trigger. The notice is based on the client's latest event.
func (m *member) triggerFired(ctx context.Context, t fleet.Trigger, s fleet.Suspect) {
	m.tel.Logger.InfoContext(ctx, "trigger fired", "trigger", t.ID, "tenant", t.Tenant, "counted", string(t.Spec.Count), "count", s.Count)
	if m.integrations == nil {
		return
	}
	now := utcNow()
	var last fleet.Event
	page, err := m.events.Query(ctx, events.Query{Tenant: t.Tenant, Client: s.Address, Limit: 1})
	switch {
	case err != nil:
		m.tel.Logger.WarnContext(ctx, "failed to read the latest event for a trigger, sending the notice without it", "trigger", t.ID, "err", err)
	case len(page.Events) > 0:
		last = page.Events[0]
	}
	m.integrations.Notify(ctx, t.Notice(s, last, now))
}
