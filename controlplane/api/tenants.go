package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerTenants() {
	server.Handle(a.Server, server.Operation{
		ID: "tenant-list", Tag: tagTenants,
		Method: http.MethodGet, Path: "/v1/tenants",
		Scope: server.Operators, Permission: fleet.PermTenantsRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Tenants},
		Summary: "List tenants",
	}, a.tenantList)
	server.Handle(a.Server, server.Operation{
		ID: "tenant-create", Tag: tagTenants,
		Method: http.MethodPost, Path: "/v1/tenants",
		Scope: server.Operators, Permission: fleet.PermTenantsWrite, Duty: fleet.DutyConsole,
		Audit:   command.TypeTenantPut,
		Summary: "Create a tenant",
	}, a.tenantCreate)
	server.Handle(a.Server, server.Operation{
		ID: "tenant-show", Tag: tagTenants,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}",
		Scope: server.TenantOwn, Permission: fleet.PermTenantsRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Tenants},
		Summary: "Get a tenant",
	}, a.tenantShow)
	server.Handle(a.Server, server.Operation{
		ID: "tenant-update", Tag: tagTenants,
		Method: http.MethodPatch, Path: "/v1/tenants/{tenant}",
		Scope: server.Operators, Permission: fleet.PermTenantsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeTenantPut, Conditional: true,
		Summary: "Update a tenant",
	}, a.tenantUpdate)
	server.Handle(a.Server, server.Operation{
		ID: "tenant-delete", Tag: tagTenants,
		Method: http.MethodDelete, Path: "/v1/tenants/{tenant}",
		Scope: server.Operators, Permission: fleet.PermTenantsWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeTenantDelete, Conditional: true,
		Summary: "Delete a tenant that has no hosts",
	}, a.tenantDelete)
	a.registerTokens()
	a.registerCanary()
	a.registerKillSwitches()
}

func (a *API) tenantList(_ context.Context, in *ListQuery) (*Body[apiv1.Page[fleet.Tenant]], error) {
	return page(a.view().TenantsAfter(in.Cursor, in.Limit+1), in.Limit,
		func(t fleet.Tenant) string { return string(t.ID) }), nil
}

func (a *API) tenantCreate(ctx context.Context, in *Input[apiv1.TenantCreate]) (*Body[fleet.Tenant], error) {
	b := in.Body
	t, err := propose[fleet.Tenant](ctx, a,
		command.TenantPut{Put: command.Put{Create: true}, ID: b.ID, Spec: fleet.TenantSpec{
			Name: b.Name, Form: orDefault(b.Form, fleet.SecurityEdge), Group: orDefault(b.Group, fleet.DefaultGroup),
			AllowedOrigins: b.AllowedOrigins, AllowedTargets: b.AllowedTargets, EventDays: b.EventDays,
		}})
	return &Body[fleet.Tenant]{Body: t}, err
}

// TenantRead is the request to read a tenant.
type TenantRead struct {
	TenantPath
	ReadQuery
}

func (a *API) tenantShow(_ context.Context, in *TenantRead) (*Body[fleet.Tenant], error) {
	t, err := a.tenant(in.tenant())
	return &Body[fleet.Tenant]{Body: t}, err
}

func (a *API) tenant(id fleet.TenantID) (fleet.Tenant, error) {
	t, ok := a.view().Tenant(id)
	if !ok {
		return t, fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist", id)
	}
	return t, nil
}

// TenantUpdateInput is the request to update a tenant.
type TenantUpdateInput struct {
	TenantPath
	Body apiv1.TenantUpdate
}

func (a *API) tenantUpdate(ctx context.Context, in *TenantUpdateInput) (*Body[fleet.Tenant], error) {
	t, err := server.RetryOnConflict(ctx, func() (fleet.Tenant, error) {
		t, err := a.tenant(in.tenant())
		if err != nil {
			return t, err
		}
		set(&t.Spec.Name, in.Body.Name)
		set(&t.Spec.Form, in.Body.Form)
		set(&t.Spec.Group, in.Body.Group)
		set(&t.Spec.AllowedOrigins, in.Body.AllowedOrigins)
		set(&t.Spec.EventDays, in.Body.EventDays)
		set(&t.Spec.AllowedTargets, in.Body.AllowedTargets)
		return propose[fleet.Tenant](ctx, a,
			command.TenantPut{Put: server.PreconditionFor(ctx, t.Meta), ID: t.ID, Spec: t.Spec})
	})
	return &Body[fleet.Tenant]{Body: t}, err
}

// set assigns *v to *field if v is not nil.
func set[T any](field, v *T) {
	if v != nil {
		*field = *v
	}
}

func (a *API) tenantDelete(ctx context.Context, in *TenantPath) (*Body[Empty], error) {
	_, err := propose[any](ctx, a, command.TenantDelete{ID: in.tenant(), IfRevision: server.Precondition(ctx).IfRevision})
	return &Body[Empty]{}, err
}

// TenantList is the request to list a tenant's objects.
type TenantList struct {
	TenantPath
	ListQuery
}

func (a *API) registerCanary() {
	server.Handle(a.Server, server.Operation{
		ID: "canary-show", Tag: tagRollouts,
		Method: http.MethodGet, Path: "/v1/groups/{name}/canary",
		Scope: server.Operators, Permission: fleet.PermNodesRead, Duty: fleet.DutyOperating,
		Watch:   []state.Table{state.CanaryPolicies},
		Summary: "Get a node group's canary policy for tenant changes",
	}, a.canaryShow)
	server.Handle(a.Server, server.Operation{
		ID: "canary-set", Tag: tagRollouts,
		Method: http.MethodPost, Path: "/v1/groups/{name}/canary",
		Scope: server.Operators, Permission: fleet.PermNodesWrite, Duty: fleet.DutyOperating,
		Audit: command.TypeCanaryPolicyPut, Status: http.StatusOK,
		Summary: "Set a node group's canary bake time for tenant changes",
	}, a.canarySet)
	server.Handle(a.Server, server.Operation{
		ID: "change-list", Tag: tagRollouts,
		Method: http.MethodGet, Path: "/v1/changes",
		Scope: server.Operators, Permission: fleet.PermTenantsRead, Duty: fleet.DutyOperating,
		Watch:   []state.Table{state.TenantRollouts},
		Summary: "List tenant changes that have not reached every node",
	}, a.changeList)
	server.Handle(a.Server, server.Operation{
		ID: "tenant-quarantine", Tag: tagTenants,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/quarantine",
		Scope: server.Operators, Permission: fleet.PermTenantsWrite, Duty: fleet.DutyOperating,
		Audit: command.TypeTenantQuarantine, Status: http.StatusOK,
		Summary: "Quarantine a tenant, so that its changes are not deployed",
	}, a.tenantQuarantine)
	server.Handle(a.Server, server.Operation{
		ID: "tenant-unquarantine", Tag: tagTenants,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/unquarantine",
		Scope: server.Operators, Permission: fleet.PermTenantsWrite, Duty: fleet.DutyOperating,
		Audit: command.TypeTenantQuarantine, Status: http.StatusOK,
		Summary: "Lift a tenant's quarantine and resume its changes through the canary",
	}, a.tenantUnquarantine)
}

func (a *API) canaryShow(_ context.Context, in *GroupRead) (*Body[fleet.CanaryPolicy], error) {
	p, ok := a.view().CanaryPolicy(fleet.GroupName(in.Name))
	if !ok {
		return nil, fleet.NewError(fleet.ErrNotFound, "group",
			"node group %s has no canary policy yet: check the name, or retry if the group is new", in.Name)
	}
	return &Body[fleet.CanaryPolicy]{Body: p}, nil
}

// CanarySetInput is the request to set a group's canary policy.
type CanarySetInput struct {
	GroupPath
	Body apiv1.CanarySet
}

func (a *API) canarySet(ctx context.Context, in *CanarySetInput) (*Body[fleet.CanaryPolicy], error) {
	g := fleet.GroupName(in.Name)
	if err := a.authorizeGroup(ctx, fleet.DutyOperating, g); err != nil {
		return nil, err
	}
	p, err := propose[fleet.CanaryPolicy](ctx, a, command.CanaryPolicyPut{Group: g, BakeSeconds: in.Body.BakeSeconds})
	return &Body[fleet.CanaryPolicy]{Body: p}, err
}

func (a *API) changeList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.ChangeStatus]], error) {
	out := apiv1.Page[fleet.ChangeStatus]{Items: []fleet.ChangeStatus{}}
	for _, r := range a.view().TenantRollouts() {
		out.Items = append(out.Items, r.Status())
	}
	return &Body[apiv1.Page[fleet.ChangeStatus]]{Body: out}, nil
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
