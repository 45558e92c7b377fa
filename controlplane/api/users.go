package api

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// registerUsers registers the user and role operations for operators and tenants. Offboarding a tenant's users is the
// customer's duty.
func (a *API) registerUsers() {
	server.Handle(a.Server, server.Operation{
		ID: "operator-user-list", Tag: tagUsers,
		Method: http.MethodGet, Path: "/v1/users",
		Scope: server.Operators, Permission: fleet.PermUsersRead, Duty: fleet.DutyAccess,
		Watch:   []state.Table{state.Users},
		Summary: "List operator users",
	}, a.operatorUserList)
	server.Handle(a.Server, server.Operation{
		ID: "operator-user-create", Tag: tagUsers,
		Method: http.MethodPost, Path: "/v1/users",
		Scope: server.Operators, Permission: fleet.PermUsersWrite, Duty: fleet.DutyAccess,
		Audit:    command.TypeUserPut,
		Approval: server.When(a.createsPrivilegedUser),
		Summary:  "Create an operator user",
	}, a.operatorUserCreate)
	server.Handle(a.Server, server.Operation{
		ID: "operator-user-show", Tag: tagUsers,
		Method: http.MethodGet, Path: "/v1/users/{id}",
		Scope: server.Operators, Permission: fleet.PermUsersRead, Duty: fleet.DutyAccess,
		Watch:   []state.Table{state.Users},
		Summary: "Get an operator user",
	}, a.operatorUserShow)
	server.Handle(a.Server, server.Operation{
		ID: "operator-user-update", Tag: tagUsers,
		Method: http.MethodPatch, Path: "/v1/users/{id}",
		Scope: server.Operators, Permission: fleet.PermUsersWrite, Duty: fleet.DutyAccess,
		Audit: command.TypeUserPut, Conditional: true,
		Approval: server.When(a.grantsPrivilegedRoles),
		Summary:  "Update an operator user's name, email or roles",
	}, a.operatorUserUpdate)
	server.Handle(a.Server, server.Operation{
		ID: "operator-user-disable", Tag: tagUsers,
		Method: http.MethodPost, Path: "/v1/users/{id}/disable",
		Scope: server.Operators, Permission: fleet.PermUsersWrite, Duty: fleet.DutyAccess,
		Audit: command.TypeUserPut, Status: http.StatusOK,
		Summary:     "Disable an operator user",
		Description: "Their tokens stop working on all members immediately.",
	}, a.operatorUserDisable)
	server.Handle(a.Server, server.Operation{
		ID: "operator-user-enable", Tag: tagUsers,
		Method: http.MethodPost, Path: "/v1/users/{id}/enable",
		Scope: server.Operators, Permission: fleet.PermUsersWrite, Duty: fleet.DutyAccess,
		Audit: command.TypeUserPut, Status: http.StatusOK,
		Approval: server.When(a.enablesPrivilegedUser),
		Summary:  "Enable a disabled operator user",
	}, a.operatorUserEnable)
	server.Handle(a.Server, server.Operation{
		ID: "operator-user-delete", Tag: tagUsers,
		Method: http.MethodDelete, Path: "/v1/users/{id}",
		Scope: server.Operators, Permission: fleet.PermUsersWrite, Duty: fleet.DutyAccess,
		Audit:   command.TypeUserDelete,
		Summary: "Delete an operator user and their tokens",
	}, a.operatorUserDelete)

	server.Handle(a.Server, server.Operation{
		ID: "user-list", Tag: tagUsers,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/users",
		Scope: server.TenantOwn, Permission: fleet.PermUsersRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Users},
		Summary: "List a tenant's users",
	}, a.userList)
	server.Handle(a.Server, server.Operation{
		ID: "user-create", Tag: tagUsers,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/users",
		Scope: server.TenantOwn, Permission: fleet.PermUsersWrite, Duty: fleet.DutyConsole,
		Audit:   command.TypeUserPut,
		Summary: "Create a tenant user",
	}, a.userCreate)
	server.Handle(a.Server, server.Operation{
		ID: "user-show", Tag: tagUsers,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/users/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermUsersRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Users},
		Summary: "Get a tenant user",
	}, a.userShow)
	server.Handle(a.Server, server.Operation{
		ID: "user-update", Tag: tagUsers,
		Method: http.MethodPatch, Path: "/v1/tenants/{tenant}/users/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermUsersWrite, Duty: fleet.DutyConsole,
		Audit: command.TypeUserPut, Conditional: true,
		Summary: "Update a tenant user's name, email or roles",
	}, a.userUpdate)
	server.Handle(a.Server, server.Operation{
		ID: "user-disable", Tag: tagUsers,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/users/{id}/disable",
		Scope: server.TenantOwn, Permission: fleet.PermUsersWrite, Duty: fleet.DutyOffboarding,
		Audit: command.TypeUserPut, Status: http.StatusOK,
		Summary:     "Disable a tenant user",
		Description: "Their tokens stop working on all members immediately.",
	}, a.userDisable)
	server.Handle(a.Server, server.Operation{
		ID: "user-enable", Tag: tagUsers,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/users/{id}/enable",
		Scope: server.TenantOwn, Permission: fleet.PermUsersWrite, Duty: fleet.DutyOffboarding,
		Audit: command.TypeUserPut, Status: http.StatusOK,
		Summary: "Enable a disabled tenant user",
	}, a.userEnable)
	server.Handle(a.Server, server.Operation{
		ID: "user-delete", Tag: tagUsers,
		Method: http.MethodDelete, Path: "/v1/tenants/{tenant}/users/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermUsersWrite, Duty: fleet.DutyOffboarding,
		Audit:   command.TypeUserDelete,
		Summary: "Delete a tenant user and their tokens",
	}, a.userDelete)
	a.registerRoles()
}

// UserQuery filters a list of users or tokens.
type UserQuery struct {
	Idle string `query:"idle" maxLength:"32" doc:"Return only items that have been unused for this duration, such as 2160h."`
	ListQuery
}

// idleCutoff returns the time before which the last use counts as idle, or false if the filter is not set.
func (q UserQuery) idleCutoff(now time.Time) (time.Time, bool, error) {
	if q.Idle == "" {
		return time.Time{}, false, nil
	}
	d, err := time.ParseDuration(q.Idle)
	if err != nil || d <= 0 {
		return time.Time{}, false, fleet.Invalid("idle", "%q is not a duration such as 2160h", q.Idle)
	}
	return now.Add(-d), true, nil
}

// TenantUserQuery filters a list of a tenant's users or tokens.
type TenantUserQuery struct {
	TenantPath
	UserQuery
}

// UserCreateInput is the request to create a tenant user.
type UserCreateInput struct {
	TenantPath
	Body apiv1.UserCreate
}

// OperatorUserUpdateInput is the request to update an operator user.
type OperatorUserUpdateInput struct {
	IDPath
	Body apiv1.UserUpdate
}

// UserUpdateInput is the request to update a tenant user.
type UserUpdateInput struct {
	TenantObject
	Body apiv1.UserUpdate
}

type (
	userPage        = Body[apiv1.Page[fleet.User]]
	userBody        = Body[fleet.User]
	userRevokedBody = Body[apiv1.UserRevoked]
)

func (a *API) operatorUserList(_ context.Context, in *UserQuery) (*userPage, error) {
	return a.users("", *in)
}

func (a *API) userList(_ context.Context, in *TenantUserQuery) (*userPage, error) {
	return a.users(in.tenant(), in.UserQuery)
}

func (a *API) operatorUserCreate(ctx context.Context, in *Input[apiv1.UserCreate]) (*userBody, error) {
	return a.createUser(ctx, "", in.Body)
}

func (a *API) userCreate(ctx context.Context, in *UserCreateInput) (*userBody, error) {
	return a.createUser(ctx, in.tenant(), in.Body)
}

func (a *API) operatorUserShow(_ context.Context, in *IDRead) (*userBody, error) {
	u, err := a.user(in.ID, "")
	return &userBody{Body: u}, err
}

func (a *API) userShow(_ context.Context, in *TenantObjectRead) (*userBody, error) {
	u, err := a.user(in.ID, in.tenant())
	return &userBody{Body: u}, err
}

func (a *API) operatorUserUpdate(ctx context.Context, in *OperatorUserUpdateInput) (*userBody, error) {
	return a.updateUser(ctx, in.ID, "", in.Body)
}

func (a *API) userUpdate(ctx context.Context, in *UserUpdateInput) (*userBody, error) {
	return a.updateUser(ctx, in.ID, in.tenant(), in.Body)
}

func (a *API) operatorUserDisable(ctx context.Context, in *IDPath) (*userRevokedBody, error) {
	return a.setUserDisabled(ctx, in.ID, "", true)
}

func (a *API) userDisable(ctx context.Context, in *TenantObject) (*userRevokedBody, error) {
	return a.setUserDisabled(ctx, in.ID, in.tenant(), true)
}

func (a *API) operatorUserEnable(ctx context.Context, in *IDPath) (*userRevokedBody, error) {
	return a.setUserDisabled(ctx, in.ID, "", false)
}

func (a *API) userEnable(ctx context.Context, in *TenantObject) (*userRevokedBody, error) {
	return a.setUserDisabled(ctx, in.ID, in.tenant(), false)
}

func (a *API) operatorUserDelete(ctx context.Context, in *IDPath) (*Body[apiv1.Settled], error) {
	return a.deleteUser(ctx, in.ID, "")
}

func (a *API) userDelete(ctx context.Context, in *TenantObject) (*Body[apiv1.Settled], error) {
	return a.deleteUser(ctx, in.ID, in.tenant())
}

func (a *API) users(tenant fleet.TenantID, q UserQuery) (*userPage, error) {
	since, idle, err := q.idleCutoff(a.o.Now())
	if err != nil {
		return nil, err
	}
	us := a.view().UsersAfter(tenant, fleet.UserID(q.Cursor), q.Limit+1, func(u fleet.User) bool {
		return !idle ||
			u.IdleSince(since)
	})
	return page(us, q.Limit, func(u fleet.User) string { return string(u.ID) }), nil
}

func (a *API) user(name string, tenant fleet.TenantID) (fleet.User, error) {
	u, ok := a.view().User(fleet.NewUserID(name, tenant))
	if !ok || u.Tenant != tenant {
		return fleet.User{}, fleet.NewError(fleet.ErrNotFound, "user", "user %s does not exist", name)
	}
	return u, nil
}

// manageableUser returns a user whose permissions do not exceed the caller's.
func (a *API) manageableUser(ctx context.Context, name string, tenant fleet.TenantID) (fleet.User, error) {
	u, err := a.user(name, tenant)
	if err != nil {
		return u, err
	}
	return u, a.requireAll(ctx, "managing user "+string(u.ID), a.view().UserPermissions(u))
}

func (a *API) createUser(ctx context.Context, tenant fleet.TenantID, in apiv1.UserCreate) (*userBody, error) {
	id := fleet.NewUserID(in.ID, tenant)
	if err := a.requireAll(ctx, "granting these roles", a.view().RolePermissions(tenant, in.Roles...)); err != nil {
		return nil, err
	}
	u, err := propose[fleet.User](ctx, a, command.UserPut{
		Put: command.Put{Create: true}, ID: id, Tenant: tenant,
		Spec: fleet.UserSpec{Name: in.Name, Email: in.Email, Roles: in.Roles},
	})
	return &userBody{Body: u}, err
}

func (a *API) updateUser(ctx context.Context, name string, tenant fleet.TenantID, in apiv1.UserUpdate) (*userBody, error) {
	u, err := a.editUser(ctx, name, tenant, func(spec *fleet.UserSpec) {
		set(&spec.Name, in.Name)
		set(&spec.Email, in.Email)
		set(&spec.Roles, in.Roles)
	})
	return &userBody{Body: u}, err
}

// editUser applies edit to a user. The caller must have all of the user's permissions, before and after the edit.
func (a *API) editUser(
	ctx context.Context, name string, tenant fleet.TenantID, edit func(*fleet.UserSpec),
) (fleet.User, error) {
	return server.RetryOnConflict(ctx, func() (fleet.User, error) {
		u, err := a.manageableUser(ctx, name, tenant)
		if err != nil {
			return u, err
		}
		edit(&u.Spec)
		if err := a.requireAll(ctx, "granting these roles", a.view().UserPermissions(u)); err != nil {
			return u, err
		}
		return propose[fleet.User](ctx, a, command.UserPut{
			Put: server.PreconditionFor(ctx, u.Meta), ID: u.ID, Tenant: u.Tenant, Spec: u.Spec,
		})
	})
}

func (a *API) setUserDisabled(
	ctx context.Context, name string, tenant fleet.TenantID, disabled bool,
) (*userRevokedBody, error) {
	u, err := a.editUser(ctx, name, tenant, func(spec *fleet.UserSpec) { spec.Disabled = disabled })
	if err != nil {
		return nil, err
	}
	return &userRevokedBody{Body: apiv1.UserRevoked{User: u, Settled: a.settle(ctx, u.Revision)}}, nil
}

func (a *API) deleteUser(ctx context.Context, name string, tenant fleet.TenantID) (*Body[apiv1.Settled], error) {
	_, err := server.RetryOnConflict(ctx, func() (any, error) {
		u, err := a.manageableUser(ctx, name, tenant)
		if err != nil {
			return nil, err
		}
		return propose[any](ctx, a, command.UserDelete{ID: u.ID, IfRevision: server.PreconditionFor(ctx, u.Meta).IfRevision})
	})
	if err != nil {
		return nil, err
	}
	return &Body[apiv1.Settled]{Body: a.settle(ctx, a.view().Index())}, nil
}

func (a *API) registerRoles() {
	server.Handle(a.Server, server.Operation{
		ID: "operator-role-list", Tag: tagUsers,
		Method: http.MethodGet, Path: "/v1/roles",
		Scope: server.Operators, Permission: fleet.PermUsersRead, Duty: fleet.DutyAccess,
		Watch:   []state.Table{state.Roles},
		Summary: "List built-in and custom operator roles",
	}, a.operatorRoleList)
	server.Handle(a.Server, server.Operation{
		ID: "operator-role-create", Tag: tagUsers,
		Method: http.MethodPost, Path: "/v1/roles",
		Scope: server.Operators, Permission: fleet.PermUsersWrite, Duty: fleet.DutyAccess,
		Audit:    command.TypeRolePut,
		Approval: server.When(createsPrivilegedRole),
		Summary:  "Create a custom operator role",
	}, a.operatorRoleCreate)
	server.Handle(a.Server, server.Operation{
		ID: "operator-role-delete", Tag: tagUsers,
		Method: http.MethodDelete, Path: "/v1/roles/{id}",
		Scope: server.Operators, Permission: fleet.PermUsersWrite, Duty: fleet.DutyAccess,
		Audit:   command.TypeRoleDelete,
		Summary: "Delete an unassigned operator role",
	}, a.operatorRoleDelete)
	server.Handle(a.Server, server.Operation{
		ID: "role-list", Tag: tagUsers,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/roles",
		Scope: server.TenantOwn, Permission: fleet.PermUsersRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Roles},
		Summary: "List a tenant's built-in and custom roles",
	}, a.roleList)
	server.Handle(a.Server, server.Operation{
		ID: "role-create", Tag: tagUsers,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/roles",
		Scope: server.TenantOwn, Permission: fleet.PermUsersWrite, Duty: fleet.DutyConsole,
		Audit:   command.TypeRolePut,
		Summary: "Create a custom tenant role",
	}, a.roleCreate)
	server.Handle(a.Server, server.Operation{
		ID: "role-delete", Tag: tagUsers,
		Method: http.MethodDelete, Path: "/v1/tenants/{tenant}/roles/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermUsersWrite, Duty: fleet.DutyConsole,
		Audit:   command.TypeRoleDelete,
		Summary: "Delete an unassigned tenant role",
	}, a.roleDelete)

	server.Handle(a.Server, server.Operation{
		ID: "access-show", Tag: tagUsers,
		Method: http.MethodGet, Path: "/v1/access",
		Scope: server.Operators, Permission: fleet.PermUsersRead, Duty: fleet.DutyAccess,
		Watch:   []state.Table{state.Access},
		Summary: "Get the access policy",
	}, a.accessShow)
	server.Handle(a.Server, server.Operation{
		ID: "access-update", Tag: tagUsers,
		Method: http.MethodPatch, Path: "/v1/access",
		Scope: server.Operators, Permission: fleet.PermUsersWrite, Duty: fleet.DutyAccess,
		Audit: command.TypeAccessPut, Conditional: true,
		Approval: server.Always,
		Summary:  "Update the access policy",
	}, a.accessUpdate)
	server.Handle(a.Server, server.Operation{
		ID: "token-rotate", Tag: tagTokens,
		Method: http.MethodPost, Path: "/v1/whoami/rotate",
		Scope: server.AnyToken, Permission: fleet.PermSelf, Duty: fleet.DutyConsole,
		Audit: command.TypeTokenIssue, NoIdempotencyKey: true,
		Summary: "Replace the caller's token with a new token",
	}, a.tokenRotate)
}

// RoleCreateInput is the request to create a tenant role.
type RoleCreateInput struct {
	TenantPath
	Body apiv1.RoleCreate
}

type (
	rolePage = Body[apiv1.Page[apiv1.Role]]
	roleBody = Body[apiv1.Role]
)

func (a *API) operatorRoleList(_ context.Context, _ *ReadQuery) (*rolePage, error) {
	return a.roles(""), nil
}

func (a *API) roleList(_ context.Context, in *TenantRead) (*rolePage, error) {
	return a.roles(in.tenant()), nil
}

func (a *API) operatorRoleCreate(ctx context.Context, in *Input[apiv1.RoleCreate]) (*roleBody, error) {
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

// roles returns the roles of a tenant, or the operator roles if tenant is empty. There are too few to paginate.
func (a *API) roles(tenant fleet.TenantID) *rolePage {
	out := apiv1.Page[apiv1.Role]{}
	for _, name := range fleet.BuiltinRoles() {
		p, _ := fleet.BuiltinPermissions(name)
		out.Items = append(out.Items, apiv1.Role{
			Name: name, Builtin: true, Tenant: tenant, Permissions: p.InScope(tenant).List(),
		})
	}
	for _, r := range a.view().RolesOf(tenant) {
		out.Items = append(out.Items, roleView(r))
	}
	return &rolePage{Body: out}
}

func roleView(r fleet.CustomRole) apiv1.Role {
	return apiv1.Role{Name: r.Name, Tenant: r.Tenant, Comment: r.Comment, Permissions: r.Permissions}
}

func (a *API) createRole(ctx context.Context, tenant fleet.TenantID, in apiv1.RoleCreate) (*roleBody, error) {
	if err := a.requireAll(ctx, "a role with these permissions", fleet.NewPermissionSet(in.Permissions...)); err != nil {
		return nil, err
	}
	r, err := propose[fleet.CustomRole](ctx, a, command.RolePut{Role: fleet.CustomRole{
		Key: fleet.RoleKey(in.Name, tenant), Name: in.Name, Tenant: tenant, Comment: in.Comment,
		Permissions: normalizePermissions(in.Permissions),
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

func (a *API) accessUpdate(ctx context.Context, in *Input[apiv1.AccessUpdate]) (*Body[fleet.AccessPolicy], error) {
	p, err := server.RetryOnConflict(ctx, func() (fleet.AccessPolicy, error) {
		p := a.view().Access()
		set(&p.TwoPersonApproval, in.Body.TwoPersonApproval)
		set(&p.MaxTokenDays, in.Body.MaxTokenDays)
		return propose[fleet.AccessPolicy](ctx, a,
			command.AccessPut{IfRevision: server.PreconditionFor(ctx, p.Meta).IfRevision, Policy: p})
	})
	return &Body[fleet.AccessPolicy]{Body: p}, err
}

// isPrivileged reports whether the given operator roles can manage access or cluster membership.
func (a *API) isPrivileged(roles []fleet.RoleName) bool {
	return fleet.IsPrivileged(a.view().RolePermissions("", roles...))
}

func (a *API) createsPrivilegedUser(in *Input[apiv1.UserCreate]) bool {
	return a.isPrivileged(in.Body.Roles)
}

func (a *API) grantsPrivilegedRoles(in *OperatorUserUpdateInput) bool {
	return in.Body.Roles != nil && a.isPrivileged(*in.Body.Roles)
}

func (a *API) enablesPrivilegedUser(in *IDPath) bool {
	u, _ := a.view().User(fleet.UserID(in.ID))
	return a.isPrivileged(u.Spec.Roles)
}

func createsPrivilegedRole(in *Input[apiv1.RoleCreate]) bool {
	return fleet.IsPrivileged(fleet.NewPermissionSet(in.Body.Permissions...))
}
