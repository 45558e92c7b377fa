package api

import (
	"context"
	"maps"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/dns"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerZone() {
	server.Handle(a.Server, server.Operation{
		ID: "region-list", Tag: tagDNS,
		Method: http.MethodGet, Path: "/v1/regions",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyOperating,
		Watch:   []state.Table{state.Regions, state.Nodes, state.DNSSets, state.Groups},
		Summary: "List regions and their node counts",
	}, a.regionList)
	server.Handle(a.Server, server.Operation{
		ID: "region-show", Tag: tagDNS,
		Method: http.MethodGet, Path: "/v1/regions/{name}",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyOperating,
		Watch:   []state.Table{state.Regions, state.Nodes, state.DNSSets, state.Groups},
		Summary: "Get a region",
	}, a.regionShow)
	server.Handle(a.Server, server.Operation{
		ID: "region-withdraw", Tag: tagDNS,
		Method: http.MethodPost, Path: "/v1/regions/{name}/withdraw",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit: command.TypeRegionPut, Status: http.StatusOK,
		Summary: "Withdraw a region's nodes from DNS",
	}, a.regionWithdraw)
	server.Handle(a.Server, server.Operation{
		ID: "region-restore", Tag: tagDNS,
		Method: http.MethodPost, Path: "/v1/regions/{name}/restore",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit: command.TypeRegionPut, Status: http.StatusOK,
		Summary: "Restore a region's nodes to DNS",
	}, a.regionRestore)
	server.Handle(a.Server, server.Operation{
		ID: "dns-zone", Tag: tagDNS,
		Method: http.MethodGet, Path: "/v1/dns/zone",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyOperating,
		Routing: server.RouteLeaderFirst,
		Summary: "Get the edge zone from the leader, or from the responding member if there is no leader",
	}, a.zoneShow)
	server.Handle(a.Server, server.Operation{
		ID: "dns-checks", Tag: tagDNS,
		Method: http.MethodGet, Path: "/v1/dns/checks",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyOperating,
		Routing: server.RouteLocal,
		Summary: "Query every name server of the edge zone over UDP and TCP",
	}, a.zoneChecks)
}

// RegionPath identifies a region.
type RegionPath struct {
	Name string `path:"name" maxLength:"63" doc:"Region name."`
}

// RegionRead is the request to read a region.
type RegionRead struct {
	RegionPath
	ReadQuery
}

// regions returns the regions that have nodes or are withdrawn, sorted by name.
func regions(v *state.View) []apiv1.RegionStatus {
	withdrawn := v.Withdrawn()
	found := map[fleet.RegionName]*apiv1.RegionStatus{}
	at := func(name fleet.RegionName) *apiv1.RegionStatus {
		if found[name] == nil {
			found[name] = &apiv1.RegionStatus{Region: fleet.Region{Name: name}}
		}
		return found[name]
	}
	for _, r := range v.Regions() {
		at(r.Name).Region = r
	}
	inDNS := map[fleet.NodeID]bool{}
	for _, g := range v.Groups() {
		set, known := v.DNSSet(fleet.DNSSetKey(g.Name, nil))
		for _, n := range dns.Serving(set, known, v.NodesOf(g.Name), withdrawn) {
			inDNS[n.ID] = true
		}
	}
	for _, n := range v.Nodes() {
		if !n.Identity.RevokedAt.IsZero() {
			continue
		}
		r := at(n.Spec.Region)
		r.Nodes++
		if n.Healthy() {
			r.Healthy++
		}
		if inDNS[n.ID] {
			r.InDNS++
		}
	}
	list := make([]apiv1.RegionStatus, 0, len(found))
	for _, name := range slices.Sorted(maps.Keys(found)) {
		if r := found[name]; r.Nodes > 0 || r.Withdrawn != nil {
			list = append(list, *r)
		}
	}
	return list
}

func (a *API) regionList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[apiv1.RegionStatus]], error) {
	return &Body[apiv1.Page[apiv1.RegionStatus]]{Body: apiv1.Page[apiv1.RegionStatus]{Items: regions(a.view())}}, nil
}

func (a *API) regionShow(_ context.Context, in *RegionRead) (*Body[apiv1.RegionStatus], error) {
	for _, r := range regions(a.view()) {
		if string(r.Name) == in.Name {
			return &Body[apiv1.RegionStatus]{Body: r}, nil
		}
	}
	return nil, fleet.NewError(fleet.ErrNotFound, "region", "region %s has no nodes and is not withdrawn", in.Name)
}

// RegionWithdrawInput is the request to withdraw a region.
type RegionWithdrawInput struct {
	RegionPath
	Body apiv1.RegionWithdraw
}

func (a *API) regionWithdraw(ctx context.Context, in *RegionWithdrawInput) (*Body[fleet.Region], error) {
	return a.putRegion(ctx, command.RegionPut{Name: fleet.RegionName(in.Name), Withdraw: true, Force: in.Body.Force})
}

func (a *API) regionRestore(ctx context.Context, in *RegionPath) (*Body[fleet.Region], error) {
	return a.putRegion(ctx, command.RegionPut{Name: fleet.RegionName(in.Name)})
}

// putRegion commits b if the caller may operate every group with nodes in the region.
func (a *API) putRegion(ctx context.Context, b command.RegionPut) (*Body[fleet.Region], error) {
	groups := map[fleet.GroupName]bool{}
	for _, n := range a.view().Nodes() {
		if n.Spec.Region == b.Name {
			groups[n.Spec.Group] = true
		}
	}
	for _, g := range slices.Sorted(maps.Keys(groups)) {
		if err := a.authorizeGroup(ctx, fleet.DutyOperating, g); err != nil {
			return nil, err
		}
	}
	r, err := propose[fleet.Region](ctx, a, b)
	return &Body[fleet.Region]{Body: r}, err
}

func (a *API) zoneShow(context.Context, *ReadQuery) (*Body[apiv1.Zone], error) {
	return &Body[apiv1.Zone]{Body: a.o.Zone()}, nil
}

func (a *API) zoneChecks(ctx context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.Check]], error) {
	return &Body[apiv1.Page[fleet.Check]]{Body: apiv1.Page[fleet.Check]{Items: a.o.CheckZone(ctx)}}, nil
}
