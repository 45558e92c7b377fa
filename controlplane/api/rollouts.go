package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerRollouts() {
	handle(a, op("canary-show", http.MethodGet, "/v1/groups/{name}/canary", "How tenants' own changes reach the nodes of a group", operators, fleet.PermNodesRead, fleet.DutyOperating), a.canaryShow)
	handle(a, op("canary-set", http.MethodPost, "/v1/groups/{name}/canary", "Set for how long one node runs a tenant's change before the others get it", operators, fleet.PermNodesWrite, fleet.DutyOperating).changes(command.TypeCanaryPolicyPut).answering(http.StatusOK), a.canarySet)
	handle(a, op("change-list", http.MethodGet, "/v1/changes", "Tenants whose own changes not every node runs", operators, fleet.PermTenantsRead, fleet.DutyOperating), a.changeList)
	handle(a, op("tenant-quarantine", http.MethodPost, "/v1/tenants/{tenant}/quarantine", "Keep the nodes at what they run of a tenant, whatever it changes", operators, fleet.PermTenantsWrite, fleet.DutyOperating).changes(command.TypeTenantQuarantine).answering(http.StatusOK), a.tenantQuarantine)
	handle(a, op("tenant-unquarantine", http.MethodPost, "/v1/tenants/{tenant}/unquarantine", "Let a tenant's changes go on, by way of the canary", operators, fleet.PermTenantsWrite, fleet.DutyOperating).changes(command.TypeTenantQuarantine).answering(http.StatusOK), a.tenantRelease)
}

func (a *API) canaryShow(_ context.Context, in *GroupRead) (*Body[fleet.CanaryPolicy], error) {
	p, ok := a.view().CanaryPolicy(fleet.GroupName(in.Name))
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group", "node group %s has no canary: the leader gives it one a moment after it was made, when all members are of this version", in.Name)
	}
	return &Body[fleet.CanaryPolicy]{Body: p}, nil
}

// CanarySetInput sets how changes reach a group's nodes.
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

func (a *API) tenantRelease(ctx context.Context, in *TenantPath) (*Body[fleet.ChangeStatus], error) {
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

// change is where a tenant's changes of one kind stand in v; nil when every node runs them.
func change(v *state.View, t fleet.TenantID, about func(fleet.TenantRollout) bool) *fleet.ChangeStatus {
	r, ok := v.TenantRollout(t)
	if !ok || !about(r) {
		return nil
	}
	s := r.Status()
	return &s
}
