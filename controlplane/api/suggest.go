package api

import (
	"context"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/advice"
)

func (a *API) ruleSuggest(ctx context.Context, in *TenantPath) (*Body[client.RuleSuggestions], error) {
	t, err := a.tenant(in.tenant())
	if err != nil {
		return nil, err
	}
	out := client.RuleSuggestions{Items: []advice.Suggestion{}, Days: impactDays}
	facts := advice.Facts{Endpoints: map[fleet.HostName][]fleet.EndpointUsage{}, Now: a.o.Now()}
	if facts.Masks, err = a.masks(t.ID, nil); err != nil {
		return nil, err
	}
	for _, r := range a.view().RulesOf(t.ID) {
		facts.Rules = append(facts.Rules, r.ID)
	}
	for _, h := range a.view().HostsOf(t.ID) {
		facts.Endpoints[h.Name], out.Since = a.o.Usage.Endpoints(h.Name)
	}
	out.Partial, err = a.visitRecentEvents(ctx, t.ID, func(e fleet.Event) {
		facts.Events = append(facts.Events, e)
		if _, known := facts.Endpoints[e.Host]; !known { // served by a wildcard host
			facts.Endpoints[e.Host] = nil
			if h, err := a.servingHost(t.ID, e.Host); err == nil {
				facts.Endpoints[e.Host] = facts.Endpoints[h.Name]
			}
		}
	})
	if err != nil {
		return nil, err
	}
	out.Events = len(facts.Events)
	found, err := advice.Suggest(facts)
	out.Items = append(out.Items, found...)
	return &Body[client.RuleSuggestions]{Body: out}, err
}

// visitRecentEvents visits the newest events of the last week. partial reports that it stopped at the limit.
func (a *API) visitRecentEvents(ctx context.Context, tenant fleet.TenantID, visit func(fleet.Event)) (partial bool, err error) {
	q := events.Query{Tenant: tenant, Since: a.o.Now().Add(-impactDays * 24 * time.Hour), Limit: events.MaxLimit}
	for seen := 0; ; {
		page, err := a.o.Events.Query(ctx, q)
		if err != nil {
			return false, err
		}
		for _, e := range page.Events {
			visit(e)
		}
		seen += len(page.Events)
		if q.Cursor = page.Next; q.Cursor == "" || seen >= impactEvents {
			return q.Cursor != "", nil
		}
	}
}
