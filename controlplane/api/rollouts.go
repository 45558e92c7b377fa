package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerCanary() {
	handle(a, op("canary-show", http.MethodGet, "/v1/groups/{name}/canary", "Get a node group's canary policy for tenant changes", operators, fleet.PermNodesRead, fleet.DutyOperating), a.canaryShow)
	handle(a, op("canary-set", http.MethodPost, "/v1/groups/{name}/canary", "Set a node group's canary bake time for tenant changes", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeCanaryPolicyPut).withStatus(http.StatusOK), a.canarySet)
	handle(a, op("change-list", http.MethodGet, "/v1/changes", "List tenant changes that have not reached every node", operators, fleet.PermTenantsRead, fleet.DutyOperating), a.changeList)
	handle(a, op("tenant-quarantine", http.MethodPost, "/v1/tenants/{tenant}/quarantine", "Quarantine a tenant, so that its changes are not deployed", operators, fleet.PermTenantsWrite, fleet.DutyOperating).changes(command.TypeTenantQuarantine).withStatus(http.StatusOK), a.tenantQuarantine)
	handle(a, op("tenant-unquarantine", http.MethodPost, "/v1/tenants/{tenant}/unquarantine", "Lift a tenant's quarantine and resume its changes through the canary", operators, fleet.PermTenantsWrite, fleet.DutyOperating).changes(command.TypeTenantQuarantine).withStatus(http.StatusOK), a.tenantUnquarantine)
}

func (a *API) canaryShow(_ context.Context, in *GroupRead) (*Body[fleet.CanaryPolicy], error) {
	p, ok := a.view().CanaryPolicy(fleet.GroupName(in.Name))
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s has no canary policy yet: the leader creates it shortly after the group, once all members run this version", in.Name)
	}
	return &Body[fleet.CanaryPolicy]{Body: p}, nil
}

// CanarySetInput is the request to set a group's canary policy.
type CanarySetInput struct {
	GroupPath
	Body client.CanarySet
}

func (a *API) canarySet(ctx context.Context, in *CanarySetInput) (*Body[fleet.CanaryPolicy], error) {
	g := fleet.GroupName(in.Name)
	if err := a.authorizeGroup(ctx, fleet.DutyOperating, g); err != nil {
		return nil, err
	}
	p, err := propose[fleet.CanaryPolicy](ctx, a, command.CanaryPolicyPut{Group: g, BakeSeconds: in.Body.BakeSeconds})
	return &Body[fleet.CanaryPolicy]{Body: p}, err
}

func (a *API) changeList(_ context.Context, _ *ReadQuery) (*Body[client.Page[fleet.ChangeStatus]], error) {
	out := client.Page[fleet.ChangeStatus]{Items: []fleet.ChangeStatus{}}
	for _, r := range a.view().TenantRollouts() {
		out.Items = append(out.Items, r.Status())
	}
	return &Body[client.Page[fleet.ChangeStatus]]{Body: out}, nil
}

func (a *API) tenantQuarantine(ctx context.Context, in *TenantPath) (*Body[fleet.ChangeStatus], error) {
	return a.quarantine(ctx, command.TenantQuarantine{Tenant: in.tenant()})
}

func (a *API) tenantUnquarantine(ctx context.Context, in *TenantPath) (*Body[fleet.ChangeStatus], error) {
	return a.quarantine(ctx, command.TenantQuarantine{Tenant: in.tenant(), Lift: true})
}

func (a *API) quarantine(ctx context.Context, b command.TenantQuarantine) (*Body[fleet.ChangeStatus], error) {
	t, err := a.tenant(b.Tenant)
	if err != nil {
		return nil, err
	}
	if err := a.authorizeGroup(ctx, fleet.DutyOperating, t.Spec.Group); err != nil {
		return nil, err
	}
	s, err := propose[fleet.ChangeStatus](ctx, a, b)
	return &Body[fleet.ChangeStatus]{Body: s}, err
}

// changeStatus returns the status of the tenant's pending change if matches selects it, or nil.
func changeStatus(v *state.View, t fleet.TenantID, matches func(fleet.TenantRollout) bool) *fleet.ChangeStatus {
	r, ok := v.TenantRollout(t)
	if !ok || !matches(r) {
		return nil
	}
	s := r.Status()
	return &s
}
