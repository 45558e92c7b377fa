package api

import (
	"context"
	"net/http"
	"slices"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerRoles() {
	read, write := fleet.PermUsersRead, fleet.PermUsersWrite
	handle(a, op("operator-role-list", http.MethodGet, "/v1/roles", "List built-in and custom operator roles", operators, read, fleet.DutyAccess), a.operatorRoleList)
	handle(a, op("operator-role-create", http.MethodPost, "/v1/roles", "Create a custom operator role", operators, write, fleet.DutyAccess).changes(command.TypeRolePut), a.operatorRoleCreate)
	handle(a, op("operator-role-delete", http.MethodDelete, "/v1/roles/{id}", "Delete an unassigned operator role", operators, write, fleet.DutyAccess).changes(command.TypeRoleDelete), a.operatorRoleDelete)
	handle(a, op("role-list", http.MethodGet, "/v1/tenants/{tenant}/roles", "List a tenant's built-in and custom roles", tenantOwn, read, fleet.DutyConsole), a.roleList)
	handle(a, op("role-create", http.MethodPost, "/v1/tenants/{tenant}/roles", "Create a custom tenant role", tenantOwn, write, fleet.DutyConsole).changes(command.TypeRolePut), a.roleCreate)
	handle(a, op("role-delete", http.MethodDelete, "/v1/tenants/{tenant}/roles/{id}", "Delete an unassigned tenant role", tenantOwn, write, fleet.DutyConsole).changes(command.TypeRoleDelete), a.roleDelete)

	handle(a, op("access-show", http.MethodGet, "/v1/access", "Get the access policy", operators, read, fleet.DutyAccess), a.accessShow)
	handle(a, op("access-update", http.MethodPatch, "/v1/access", "Update the access policy", operators, write, fleet.DutyAccess).changes(command.TypeAccessPut).withRevision(), a.accessUpdate)
	handle(a, op("token-rotate", http.MethodPost, "/v1/whoami/rotate", "Replace the caller's token with a new token", anyToken, fleet.PermSelf, fleet.DutyConsole).changes(command.TypeTokenIssue).withoutIdempotencyKey(), a.tokenRotate)
}

// RoleCreateInput is the request to create a tenant role.
type RoleCreateInput struct {
	TenantPath
	Body client.RoleCreate
}

type (
	rolePage = Body[client.Page[client.Role]]
	roleBody = Body[client.Role]
)

func (a *API) operatorRoleList(_ context.Context, _ *ReadQuery) (*rolePage, error) {
	return a.roles(""), nil
}

func (a *API) roleList(_ context.Context, in *TenantRead) (*rolePage, error) {
	return a.roles(in.tenant()), nil
}

func (a *API) operatorRoleCreate(ctx context.Context, in *Input[client.RoleCreate]) (*roleBody, error) {
	return a.createRole(ctx, "", in.Body)
}

func (a *API) roleCreate(ctx context.Context, in *RoleCreateInput) (*roleBody, error) {
	return a.createRole(ctx, in.tenant(), in.Body)
}

func (a *API) operatorRoleDelete(ctx context.Context, in *IDPath) (*Body[Empty], error) {
	return a.deleteRole(ctx, in.ID, "")
}

func (a *API) roleDelete(ctx context.Context, in *TenantObject) (*Body[Empty], error) {
	return a.deleteRole(ctx, in.ID, in.tenant())
}

// roles returns all roles of a scope. There are too few to paginate.
func (a *API) roles(tenant fleet.TenantID) *rolePage {
	out := client.Page[client.Role]{}
	for _, name := range fleet.BuiltinRoles() {
		p, _ := fleet.BuiltinPermissions(name)
		out.Items = append(out.Items, client.Role{Name: name, Builtin: true, Tenant: tenant, Permissions: p.InScope(tenant).List()})
	}
	for _, r := range a.view().RolesOf(tenant) {
		out.Items = append(out.Items, roleView(r))
	}
	return &rolePage{Body: out}
}

func roleView(r fleet.CustomRole) client.Role {
	return client.Role{Name: r.Name, Tenant: r.Tenant, Comment: r.Comment, Permissions: r.Permissions}
}

func (a *API) createRole(ctx context.Context, tenant fleet.TenantID, in client.RoleCreate) (*roleBody, error) {
	if err := a.requireAll(ctx, "a role with these permissions", fleet.NewPermissionSet(in.Permissions...)); err != nil {
		return nil, err
	}
	r, err := propose[fleet.CustomRole](ctx, a, command.RolePut{Role: fleet.CustomRole{
		Key: fleet.RoleKey(in.Name, tenant), Name: in.Name, Tenant: tenant, Comment: in.Comment, Permissions: normalizePermissions(in.Permissions),
	}})
	return &roleBody{Body: roleView(r)}, err
}

// normalizePermissions returns ps sorted and deduplicated.
func normalizePermissions(ps []fleet.Permission) []fleet.Permission {
	if len(ps) == 0 {
		return nil
	}
	return slices.Compact(slices.Sorted(slices.Values(ps)))
}

func (a *API) deleteRole(ctx context.Context, name string, tenant fleet.TenantID) (*Body[Empty], error) {
	_, err := propose[any](ctx, a, command.RoleDelete{Key: fleet.RoleKey(fleet.RoleName(name), tenant)})
	return &Body[Empty]{}, err
}

func (a *API) accessShow(_ context.Context, _ *ReadQuery) (*Body[fleet.AccessPolicy], error) {
	return &Body[fleet.AccessPolicy]{Body: a.view().Access()}, nil
}

func (a *API) accessUpdate(ctx context.Context, in *Input[client.AccessUpdate]) (*Body[fleet.AccessPolicy], error) {
	p, err := retryOnConflict(ctx, func() (fleet.AccessPolicy, error) {
		p := a.view().Access()
		set(&p.TwoPersonApproval, in.Body.TwoPersonApproval)
		set(&p.MaxTokenDays, in.Body.MaxTokenDays)
		return propose[fleet.AccessPolicy](ctx, a, command.AccessPut{IfRevision: preconditionFor(ctx, p.Meta).IfRevision, Policy: p})
	})
	return &Body[fleet.AccessPolicy]{Body: p}, err
}
