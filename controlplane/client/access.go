package client

import (
	"context"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// OperatorScope takes the place of a tenant ID to select the operators' users, roles and tokens.
const OperatorScope fleet.TenantID = ""

// scopePath returns the path prefix of the users, roles and tokens of a tenant or of OperatorScope.
func scopePath(scope fleet.TenantID) string {
	if scope == OperatorScope {
		return "/v1"
	}
	return pathf("/v1/tenants/%s", scope)
}

// IdleFilter selects users or tokens. Zero fields are ignored.
type IdleFilter struct {
	// Idle selects the users or tokens that have been unused for this duration.
	Idle time.Duration `query:"idle"`
}

// Whoami returns the identity and permissions of the client's token.
func (c *Client) Whoami(ctx context.Context, opts ...Option) (apiv1.Whoami, error) {
	return call[apiv1.Whoami](ctx, c, newRequest(http.MethodGet, "/v1/whoami", nil, nil, opts))
}

// RotateToken replaces the client's token with a new one. It is never retried, because a retry would use the revoked
// token.
func (c *Client) RotateToken(ctx context.Context, in apiv1.TokenRotate, opts ...Option) (apiv1.TokenCreated, error) {
	return call[apiv1.TokenCreated](ctx, c, newRequest(http.MethodPost, "/v1/whoami/rotate", nil, in, opts, NoRetry()))
}

// ListTokens returns a tenant's API tokens. With [OperatorScope], it returns all tokens.
func (c *Client) ListTokens(ctx context.Context, scope fleet.TenantID, q IdleFilter, opts ...Option) ([]fleet.Token, error) {
	return listPages[fleet.Token](ctx, c, scopePath(scope)+"/tokens", encodeQuery(q), opts)
}

// CreateToken creates an API token of a tenant or of [OperatorScope].
func (c *Client) CreateToken(
	ctx context.Context, scope fleet.TenantID, in apiv1.TokenCreate, opts ...Option,
) (apiv1.TokenCreated, error) {
	return call[apiv1.TokenCreated](ctx, c, newRequest(http.MethodPost, scopePath(scope)+"/tokens", nil, in, opts))
}

// RevokeToken revokes a tenant's token on every member. With [OperatorScope], it revokes any token.
func (c *Client) RevokeToken(
	ctx context.Context, scope fleet.TenantID, id fleet.TokenID, opts ...Option,
) (apiv1.Settled, error) {
	return call[apiv1.Settled](ctx, c, newRequest(http.MethodDelete, scopePath(scope)+pathf("/tokens/%s", id),
		nil, nil, opts))
}

// ListUsers returns the users of a tenant or of [OperatorScope].
func (c *Client) ListUsers(ctx context.Context, scope fleet.TenantID, q IdleFilter, opts ...Option) ([]fleet.User, error) {
	return listPages[fleet.User](ctx, c, scopePath(scope)+"/users", encodeQuery(q), opts)
}

// CreateUser creates a user of a tenant or of [OperatorScope].
func (c *Client) CreateUser(
	ctx context.Context, scope fleet.TenantID, in apiv1.UserCreate, opts ...Option,
) (fleet.User, error) {
	return call[fleet.User](ctx, c, newRequest(http.MethodPost, scopePath(scope)+"/users", nil, in, opts))
}

// GetUser returns a user.
func (c *Client) GetUser(ctx context.Context, scope fleet.TenantID, name string, opts ...Option) (fleet.User, error) {
	return call[fleet.User](ctx, c, newRequest(http.MethodGet, scopePath(scope)+pathf("/users/%s", name), nil, nil, opts))
}

// UpdateUser changes the fields of a user that are set in the request.
func (c *Client) UpdateUser(
	ctx context.Context, scope fleet.TenantID, name string, in apiv1.UserUpdate, cond Precondition, opts ...Option,
) (fleet.User, error) {
	return call[fleet.User](ctx, c, newRequest(http.MethodPatch, scopePath(scope)+pathf("/users/%s", name), nil,
		in, opts, cond))
}

// DisableUser disables a user. The user's tokens stop working on every member.
func (c *Client) DisableUser(
	ctx context.Context, scope fleet.TenantID, name string, opts ...Option,
) (apiv1.UserRevoked, error) {
	return call[apiv1.UserRevoked](ctx, c,
		newRequest(http.MethodPost, scopePath(scope)+pathf("/users/%s/disable", name), nil, nil, opts))
}

// EnableUser enables a disabled user.
func (c *Client) EnableUser(
	ctx context.Context, scope fleet.TenantID, name string, opts ...Option,
) (apiv1.UserRevoked, error) {
	return call[apiv1.UserRevoked](ctx, c, newRequest(http.MethodPost, scopePath(scope)+pathf("/users/%s/enable", name),
		nil, nil, opts))
}

// DeleteUser deletes a user and the user's tokens.
func (c *Client) DeleteUser(ctx context.Context, scope fleet.TenantID, name string, opts ...Option) (apiv1.Settled, error) {
	return call[apiv1.Settled](ctx, c, newRequest(http.MethodDelete, scopePath(scope)+pathf("/users/%s", name),
		nil, nil, opts))
}

// ListRoles returns the built-in roles and the custom roles of a tenant or of [OperatorScope].
func (c *Client) ListRoles(ctx context.Context, scope fleet.TenantID, opts ...Option) ([]apiv1.Role, error) {
	return list[apiv1.Role](ctx, c, scopePath(scope)+"/roles", opts)
}

// CreateRole creates a custom role.
func (c *Client) CreateRole(
	ctx context.Context, scope fleet.TenantID, in apiv1.RoleCreate, opts ...Option,
) (apiv1.Role, error) {
	return call[apiv1.Role](ctx, c, newRequest(http.MethodPost, scopePath(scope)+"/roles", nil, in, opts))
}

// DeleteRole deletes a custom role that no user has.
func (c *Client) DeleteRole(ctx context.Context, scope fleet.TenantID, name fleet.RoleName, opts ...Option) error {
	return c.exec(ctx, newRequest(http.MethodDelete, scopePath(scope)+pathf("/roles/%s", name), nil, nil, opts))
}

// GetAccessPolicy returns the cluster's access policy.
func (c *Client) GetAccessPolicy(ctx context.Context, opts ...Option) (fleet.AccessPolicy, error) {
	return call[fleet.AccessPolicy](ctx, c, newRequest(http.MethodGet, "/v1/access", nil, nil, opts))
}

// UpdateAccessPolicy changes the fields of the access policy that are set in the request.
func (c *Client) UpdateAccessPolicy(
	ctx context.Context, in apiv1.AccessUpdate, cond Precondition, opts ...Option,
) (fleet.AccessPolicy, error) {
	return call[fleet.AccessPolicy](ctx, c, newRequest(http.MethodPatch, "/v1/access", nil, in, opts, cond))
}

// ListApprovals returns the pending and decided requests for two-person approval.
func (c *Client) ListApprovals(ctx context.Context, opts ...Option) ([]fleet.Approval, error) {
	return list[fleet.Approval](ctx, c, "/v1/approvals", opts)
}

// GetApproval returns a request for two-person approval.
func (c *Client) GetApproval(ctx context.Context, id string, opts ...Option) (fleet.Approval, error) {
	return call[fleet.Approval](ctx, c, newRequest(http.MethodGet, pathf("/v1/approvals/%s", id), nil, nil, opts))
}

// Approve approves and executes another user's request. It is never retried.
func (c *Client) Approve(ctx context.Context, id string, opts ...Option) (fleet.Approval, error) {
	return call[fleet.Approval](ctx, c, newRequest(http.MethodPost, pathf("/v1/approvals/%s/approve", id), nil, nil,
		opts, NoRetry()))
}

// Deny denies another user's request, or withdraws the caller's own.
func (c *Client) Deny(ctx context.Context, id string, opts ...Option) (fleet.Approval, error) {
	return call[fleet.Approval](ctx, c, newRequest(http.MethodPost, pathf("/v1/approvals/%s/deny", id), nil, nil, opts))
}
