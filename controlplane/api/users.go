package api

import (
	"context"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
)

// registerUsers registers the user and role operations for operators and tenants. Offboarding a tenant's users is the
// customer's duty.
func (a *API) registerUsers() {
	read, write := fleet.PermUsersRead, fleet.PermUsersWrite
	handle(a, op("operator-user-list", http.MethodGet, "/v1/users", "List operator users", operators, read, fleet.DutyAccess), a.operatorUserList)
	handle(a, op("operator-user-create", http.MethodPost, "/v1/users", "Create an operator user", operators, write, fleet.DutyAccess).changes(command.TypeUserPut), a.operatorUserCreate)
	handle(a, op("operator-user-show", http.MethodGet, "/v1/users/{id}", "Get an operator user", operators, read, fleet.DutyAccess), a.operatorUserShow)
	handle(a, op("operator-user-update", http.MethodPatch, "/v1/users/{id}", "Update an operator user's name, email or roles", operators, write, fleet.DutyAccess).changes(command.TypeUserPut).withRevision(), a.operatorUserUpdate)
	handle(a, op("operator-user-disable", http.MethodPost, "/v1/users/{id}/disable", "Disable an operator user. Their tokens stop working on all members immediately", operators, write, fleet.DutyAccess).changes(command.TypeUserPut).withStatus(http.StatusOK), a.operatorUserDisable)
	handle(a, op("operator-user-enable", http.MethodPost, "/v1/users/{id}/enable", "Enable a disabled operator user", operators, write, fleet.DutyAccess).changes(command.TypeUserPut).withStatus(http.StatusOK), a.operatorUserEnable)
	handle(a, op("operator-user-delete", http.MethodDelete, "/v1/users/{id}", "Delete an operator user and their tokens", operators, write, fleet.DutyAccess).changes(command.TypeUserDelete), a.operatorUserDelete)

	handle(a, op("user-list", http.MethodGet, "/v1/tenants/{tenant}/users", "List a tenant's users", tenantOwn, read, fleet.DutyConsole), a.userList)
	handle(a, op("user-create", http.MethodPost, "/v1/tenants/{tenant}/users", "Create a tenant user", tenantOwn, write, fleet.DutyConsole).changes(command.TypeUserPut), a.userCreate)
	handle(a, op("user-show", http.MethodGet, "/v1/tenants/{tenant}/users/{id}", "Get a tenant user", tenantOwn, read, fleet.DutyConsole), a.userShow)
	handle(a, op("user-update", http.MethodPatch, "/v1/tenants/{tenant}/users/{id}", "Update a tenant user's name, email or roles", tenantOwn, write, fleet.DutyConsole).changes(command.TypeUserPut).withRevision(), a.userUpdate)
	handle(a, op("user-disable", http.MethodPost, "/v1/tenants/{tenant}/users/{id}/disable", "Disable a tenant user. Their tokens stop working on all members immediately", tenantOwn, write, fleet.DutyLeavers).changes(command.TypeUserPut).withStatus(http.StatusOK), a.userDisable)
	handle(a, op("user-enable", http.MethodPost, "/v1/tenants/{tenant}/users/{id}/enable", "Enable a disabled tenant user", tenantOwn, write, fleet.DutyLeavers).changes(command.TypeUserPut).withStatus(http.StatusOK), a.userEnable)
	handle(a, op("user-delete", http.MethodDelete, "/v1/tenants/{tenant}/users/{id}", "Delete a tenant user and their tokens", tenantOwn, write, fleet.DutyLeavers).changes(command.TypeUserDelete), a.userDelete)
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
	Body client.UserCreate
}

// OperatorUserUpdateInput is the request to update an operator user.
type OperatorUserUpdateInput struct {
	IDPath
	Body client.UserUpdate
}

// UserUpdateInput is the request to update a tenant user.
type UserUpdateInput struct {
	TenantObject
	Body client.UserUpdate
}

type (
	userPage        = Body[client.Page[fleet.User]]
	userBody        = Body[fleet.User]
	userRevokedBody = Body[client.UserRevoked]
)

func (a *API) operatorUserList(_ context.Context, in *UserQuery) (*userPage, error) {
	return a.users("", *in)
}

func (a *API) userList(_ context.Context, in *TenantUserQuery) (*userPage, error) {
	return a.users(in.tenant(), in.UserQuery)
}

func (a *API) operatorUserCreate(ctx context.Context, in *Input[client.UserCreate]) (*userBody, error) {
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

func (a *API) operatorUserDelete(ctx context.Context, in *IDPath) (*Body[client.Settled], error) {
	return a.deleteUser(ctx, in.ID, "")
}

func (a *API) userDelete(ctx context.Context, in *TenantObject) (*Body[client.Settled], error) {
	return a.deleteUser(ctx, in.ID, in.tenant())
}

func (a *API) users(tenant fleet.TenantID, q UserQuery) (*userPage, error) {
	since, idle, err := q.idleCutoff(a.o.Now())
	if err != nil {
		return nil, err
	}
	us := a.view().UsersAfter(tenant, fleet.UserID(q.Cursor), q.Limit+1, func(u fleet.User) bool { return !idle || u.IdleSince(since) })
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

func (a *API) createUser(ctx context.Context, tenant fleet.TenantID, in client.UserCreate) (*userBody, error) {
	id := fleet.NewUserID(in.ID, tenant)
	if err := a.requireAll(ctx, "granting these roles", a.view().RolePermissions(tenant, in.Roles...)); err != nil {
		return nil, err
	}
	u, err := propose[fleet.User](ctx, a, command.UserPut{
		Put: command.Put{Create: true}, ID: id, Tenant: tenant, Spec: fleet.UserSpec{Name: in.Name, Email: in.Email, Roles: in.Roles},
	})
	return &userBody{Body: u}, err
}

func (a *API) updateUser(ctx context.Context, name string, tenant fleet.TenantID, in client.UserUpdate) (*userBody, error) {
	u, err := a.editUser(ctx, name, tenant, func(spec *fleet.UserSpec) {
		set(&spec.Name, in.Name)
		set(&spec.Email, in.Email)
		set(&spec.Roles, in.Roles)
	})
	return &userBody{Body: u}, err
}

// editUser applies edit to a user. The caller must have all of the user's permissions, before and after the edit.
func (a *API) editUser(ctx context.Context, name string, tenant fleet.TenantID, edit func(*fleet.UserSpec)) (fleet.User, error) {
	return retryOnConflict(ctx, func() (fleet.User, error) {
		u, err := a.manageableUser(ctx, name, tenant)
		if err != nil {
			return u, err
		}
		edit(&u.Spec)
		if err := a.requireAll(ctx, "granting these roles", a.view().UserPermissions(u)); err != nil {
			return u, err
		}
		return propose[fleet.User](ctx, a, command.UserPut{Put: preconditionFor(ctx, u.Meta), ID: u.ID, Tenant: u.Tenant, Spec: u.Spec})
	})
}

func (a *API) setUserDisabled(ctx context.Context, name string, tenant fleet.TenantID, disabled bool) (*userRevokedBody, error) {
	u, err := a.editUser(ctx, name, tenant, func(spec *fleet.UserSpec) { spec.Disabled = disabled })
	if err != nil {
		return nil, err
	}
	return &userRevokedBody{Body: client.UserRevoked{User: u, Settled: a.settle(ctx, u.Revision)}}, nil
}

func (a *API) deleteUser(ctx context.Context, name string, tenant fleet.TenantID) (*Body[client.Settled], error) {
	_, err := retryOnConflict(ctx, func() (any, error) {
		u, err := a.manageableUser(ctx, name, tenant)
		if err != nil {
			return nil, err
		}
		return propose[any](ctx, a, command.UserDelete{ID: u.ID, IfRevision: preconditionFor(ctx, u.Meta).IfRevision})
	})
	if err != nil {
		return nil, err
	}
	return &Body[client.Settled]{Body: a.settle(ctx, a.view().Index())}, nil
}
