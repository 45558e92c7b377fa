package api

import (
	"context"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/events"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerDataManifest() {
	handle(a, op("data-manifest", http.MethodGet, "/v1/tenants/{tenant}/data-manifest", "Get the data manifest: the classes, fields, destinations and volume of data that leaves the nodes for a tenant", tenantOwn, fleet.PermTenantsRead, fleet.DutyDataManifest).locally(), a.dataManifest)
}

func (a *API) dataManifest(ctx context.Context, in *TenantPath) (*Body[client.DataManifest], error) {
	t, err := a.tenant(in.tenant())
	if err != nil {
		return nil, err
	}
	out := client.DataManifest{Tenant: t.ID}
	counts := map[string]client.DataCount{}
	if counts[fleet.DataEvents], err = a.countEvents(ctx, t.ID); err != nil {
		return nil, err
	}
	usage := client.DataCount{Unit: "endpoints"}
	for _, h := range a.view().HostsOf(t.ID) {
		endpoints, _ := a.o.Usage.Endpoints(h.Name)
		usage.Count += uint64(len(endpoints))
	}
	counts[fleet.DataUsage] = usage
	counts[fleet.DataStatus] = client.DataCount{Count: uint64(len(a.view().NodesOf(t.Spec.Group))), Unit: "reporting nodes"}
	for _, c := range fleet.DataClasses {
		out.Classes = append(out.Classes, client.DataClass{DataClass: c, DataCount: counts[c.Name]})
	}
	return &Body[client.DataManifest]{Body: out}, nil
}

// countEvents counts the tenant's hits in the last week.
func (a *API) countEvents(ctx context.Context, t fleet.TenantID) (client.DataCount, error) {
	out := client.DataCount{Unit: "hits of the last 7 days"}
	p, err := a.o.Events.Aggregate(ctx, events.Aggregation{Tenant: t, Select: []string{"count"}, Since: a.o.Now().Add(-impactDays * 24 * time.Hour)})
	if err != nil {
		return out, err
	}
	for _, row := range p.Rows {
		if n, ok := row["count"].(int64); ok && n > 0 {
			out.Count += uint64(n)
		}
	}
	return out, nil
}
