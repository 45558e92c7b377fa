package client

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// ListTenants returns all tenants.
func (c *Client) ListTenants(ctx context.Context, opts ...Option) ([]fleet.Tenant, error) {
	return listPages[fleet.Tenant](ctx, c, "/v1/tenants", nil, opts)
}

// CreateTenant creates a tenant.
func (c *Client) CreateTenant(ctx context.Context, in apiv1.TenantCreate, opts ...Option) (fleet.Tenant, error) {
	return call[fleet.Tenant](ctx, c, newRequest(http.MethodPost, "/v1/tenants", nil, in, opts))
}

// GetTenant returns a tenant.
func (c *Client) GetTenant(ctx context.Context, tenant fleet.TenantID, opts ...Option) (fleet.Tenant, error) {
	return call[fleet.Tenant](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s", tenant), nil, nil, opts))
}

// UpdateTenant changes the fields of a tenant that are set in the request.
func (c *Client) UpdateTenant(
	ctx context.Context, tenant fleet.TenantID, in apiv1.TenantUpdate, cond Precondition, opts ...Option,
) (fleet.Tenant, error) {
	return call[fleet.Tenant](ctx, c, newRequest(http.MethodPatch, pathf("/v1/tenants/%s", tenant), nil, in, opts, cond))
}

// DeleteTenant deletes a tenant that has no hosts.
func (c *Client) DeleteTenant(ctx context.Context, tenant fleet.TenantID, cond Precondition, opts ...Option) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/tenants/%s", tenant), nil, nil, opts, cond))
}

// SetUpdatePolicy sets when rollouts may reach a tenant's own node group. The precondition refers to the tenant.
func (c *Client) SetUpdatePolicy(
	ctx context.Context, tenant fleet.TenantID, in fleet.UpdatePolicy, cond Precondition, opts ...Option,
) (fleet.Tenant, error) {
	return call[fleet.Tenant](ctx, c, newRequest(http.MethodPut, pathf("/v1/tenants/%s/update-policy", tenant), nil,
		in, opts, cond))
}

// QuarantineTenant keeps the nodes on the tenant's current configuration, regardless of later changes.
func (c *Client) QuarantineTenant(ctx context.Context, tenant fleet.TenantID, opts ...Option) (fleet.ChangeStatus, error) {
	return call[fleet.ChangeStatus](ctx, c, newRequest(http.MethodPost, pathf("/v1/tenants/%s/quarantine", tenant),
		nil, nil, opts))
}

// UnquarantineTenant lets a tenant's changes roll out again, starting with the canary.
func (c *Client) UnquarantineTenant(ctx context.Context, tenant fleet.TenantID, opts ...Option) (fleet.ChangeStatus, error) {
	return call[fleet.ChangeStatus](ctx, c, newRequest(http.MethodPost, pathf("/v1/tenants/%s/unquarantine", tenant),
		nil, nil, opts))
}

// ListChanges returns the tenant changes that have not reached every node.
func (c *Client) ListChanges(ctx context.Context, opts ...Option) ([]fleet.ChangeStatus, error) {
	return list[fleet.ChangeStatus](ctx, c, "/v1/changes", opts)
}

// GetDataManifest returns all classes of data that leave the nodes for a tenant.
func (c *Client) GetDataManifest(ctx context.Context, tenant fleet.TenantID, opts ...Option) (apiv1.DataManifest, error) {
	return call[apiv1.DataManifest](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/data-manifest", tenant),
		nil, nil, opts))
}

// ListIntegrations returns a tenant's integrations with their delivery status.
func (c *Client) ListIntegrations(
	ctx context.Context, tenant fleet.TenantID, opts ...Option,
) ([]apiv1.IntegrationView, error) {
	return list[apiv1.IntegrationView](ctx, c, pathf("/v1/tenants/%s/integrations", tenant), opts)
}

// CreateIntegration starts forwarding a tenant's events to a receiver.
func (c *Client) CreateIntegration(
	ctx context.Context, tenant fleet.TenantID, in apiv1.IntegrationCreate, opts ...Option,
) (apiv1.IntegrationCreated, error) {
	return call[apiv1.IntegrationCreated](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/integrations", tenant), nil, in, opts))
}

// GetIntegration returns an integration with its delivery status.
func (c *Client) GetIntegration(
	ctx context.Context, tenant fleet.TenantID, id fleet.IntegrationID, opts ...Option,
) (apiv1.IntegrationView, error) {
	return call[apiv1.IntegrationView](ctx, c,
		newRequest(http.MethodGet, pathf("/v1/tenants/%s/integrations/%s", tenant, id), nil, nil, opts))
}

// UpdateIntegration changes an integration, and restarts it if it was stopped.
func (c *Client) UpdateIntegration(
	ctx context.Context, tenant fleet.TenantID, id fleet.IntegrationID, in apiv1.IntegrationUpdate,
	cond Precondition, opts ...Option,
) (fleet.Integration, error) {
	return call[fleet.Integration](ctx, c,
		newRequest(http.MethodPatch, pathf("/v1/tenants/%s/integrations/%s", tenant, id), nil, in, opts, cond))
}

// DeleteIntegration deletes an integration.
func (c *Client) DeleteIntegration(
	ctx context.Context, tenant fleet.TenantID, id fleet.IntegrationID, cond Precondition, opts ...Option,
) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/tenants/%s/integrations/%s", tenant, id), nil,
		nil, opts, cond))
}

// RotateIntegrationSecret creates a new webhook signing secret.
func (c *Client) RotateIntegrationSecret(
	ctx context.Context, tenant fleet.TenantID, id fleet.IntegrationID, in apiv1.IntegrationRotate, opts ...Option,
) (apiv1.IntegrationCreated, error) {
	return call[apiv1.IntegrationCreated](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/integrations/%s/rotate", tenant, id), nil, in, opts))
}

// TestIntegration sends a test event to the receiver. A failed delivery is reported in the result, not as an error.
func (c *Client) TestIntegration(
	ctx context.Context, tenant fleet.TenantID, id fleet.IntegrationID, opts ...Option,
) (apiv1.IntegrationTestResult, error) {
	return call[apiv1.IntegrationTestResult](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/integrations/%s/test", tenant, id), nil, nil, opts))
}

// ListDeliveries returns an integration's recent deliveries, newest first.
func (c *Client) ListDeliveries(
	ctx context.Context, tenant fleet.TenantID, id fleet.IntegrationID, opts ...Option,
) ([]fleet.Delivery, error) {
	return list[fleet.Delivery](ctx, c, pathf("/v1/tenants/%s/integrations/%s/deliveries", tenant, id), opts)
}

// ReplayEvents resends past events to an integration's receiver.
func (c *Client) ReplayEvents(
	ctx context.Context, tenant fleet.TenantID, id fleet.IntegrationID, in apiv1.ReplayRequest, opts ...Option,
) (fleet.Integration, error) {
	return call[fleet.Integration](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/integrations/%s/replay", tenant, id), nil, in, opts))
}
