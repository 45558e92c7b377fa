package api

import (
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

// originHealth adds the recently reporting nodes that serve h to views, and returns a function that lists an origin's
// outages. The data comes from the nodes' latest reports, a few seconds old, and is not replicated.
func (a *API) originHealth(h fleet.Host, views *client.OriginViews) func(fleet.Origin) []client.OriginOutage {
	if a.o.OriginOutages == nil {
		return func(fleet.Origin) []client.OriginOutage { return nil }
	}
	v := a.view()
	tenant, _ := v.Tenant(h.Tenant)
	outages, reporting := a.o.OriginOutages(h.Name)
	for _, n := range v.NodesIn(tenant.Spec.Group, h.Spec.Regions) {
		if slices.Contains(reporting, n.ID) {
			views.Nodes = append(views.Nodes, n.ID)
		}
	}
	resolved, _ := v.HostOrigins(h.Name)
	return func(o fleet.Origin) (out []client.OriginOutage) {
		servers := map[string]bool{}
		for _, url := range o.ServersOf(resolved) {
			if e, err := (fleet.Origin{URL: url}).Parse(); err == nil {
				servers[e.Address()] = true
			}
		}
		for _, id := range views.Nodes {
			for _, s := range outages[id] {
				if servers[s.Server] {
					out = append(out, client.OriginOutage{Node: id, Server: s.Server, Reason: s.Reason, Since: s.Since})
				}
			}
		}
		return out
	}
}
