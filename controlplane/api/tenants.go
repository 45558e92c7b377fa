package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerTenants() {
	handle(a, op("tenant-list", http.MethodGet, "/v1/tenants", "List tenants", operators, fleet.PermTenantsRead, fleet.DutyConsole), a.tenantList)
	handle(a, op("tenant-create", http.MethodPost, "/v1/tenants", "Create a tenant", operators, fleet.PermTenantsWrite, fleet.DutyConsole).changes(command.TypeTenantPut), a.tenantCreate)
	handle(a, op("tenant-show", http.MethodGet, "/v1/tenants/{tenant}", "Get a tenant", tenantOwn, fleet.PermTenantsRead, fleet.DutyConsole), a.tenantShow)
	handle(a, op("tenant-update", http.MethodPatch, "/v1/tenants/{tenant}", "Update a tenant", operators, fleet.PermTenantsWrite, fleet.DutyConsole).changes(command.TypeTenantPut).withRevision(), a.tenantUpdate)
	handle(a, op("tenant-delete", http.MethodDelete, "/v1/tenants/{tenant}", "Delete a tenant that has no hosts", operators, fleet.PermTenantsWrite, fleet.DutyConsole).changes(command.TypeTenantDelete).withRevision(), a.tenantDelete)
	a.registerTokens()
	a.registerCanary()
	a.registerKillSwitches()
}

func (a *API) tenantList(_ context.Context, in *ListQuery) (*Body[client.Page[fleet.Tenant]], error) {
	return page(a.view().TenantsAfter(in.Cursor, in.Limit+1), in.Limit, func(t fleet.Tenant) string { return string(t.ID) }), nil
}

func (a *API) tenantCreate(ctx context.Context, in *Input[client.TenantCreate]) (*Body[fleet.Tenant], error) {
	b := in.Body
	t, err := propose[fleet.Tenant](ctx, a, command.TenantPut{Put: command.Put{Create: true}, ID: b.ID, Spec: fleet.TenantSpec{
		Name: b.Name, Form: orDefault(b.Form, fleet.SecurityEdge), Group: orDefault(b.Group, fleet.DefaultGroup), AllowedOrigins: b.AllowedOrigins, AllowedTargets: b.AllowedTargets, EventDays: b.EventDays,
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
	Body client.TenantUpdate
}

func (a *API) tenantUpdate(ctx context.Context, in *TenantUpdateInput) (*Body[fleet.Tenant], error) {
	t, err := retryOnConflict(ctx, func() (fleet.Tenant, error) {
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
		return propose[fleet.Tenant](ctx, a, command.TenantPut{Put: preconditionFor(ctx, t.Meta), ID: t.ID, Spec: t.Spec})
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
	_, err := propose[any](ctx, a, command.TenantDelete{ID: in.tenant(), IfRevision: precondition(ctx).IfRevision})
	return &Body[Empty]{}, err
}

// TenantList is the request to list a tenant's objects.
type TenantList struct {
	TenantPath
	ListQuery
}
