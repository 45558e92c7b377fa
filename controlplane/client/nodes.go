package client

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// NodeFilter selects nodes. Zero fields are ignored.
type NodeFilter struct {
	// Overdue selects nodes with an overdue release or operating system update.
	Overdue bool `query:"overdue"`
}

// CreateJoinToken creates a single-use token with which a node or member joins the cluster.
func (c *Client) CreateJoinToken(
	ctx context.Context, in apiv1.JoinTokenCreate, opts ...Option,
) (apiv1.JoinTokenCreated, error) {
	return call[apiv1.JoinTokenCreated](ctx, c, newRequest(http.MethodPost, "/v1/join-tokens", nil, in, opts))
}

// ListNodes returns the edge nodes. A tenant sees only the nodes that it manages.
func (c *Client) ListNodes(ctx context.Context, q NodeFilter, opts ...Option) ([]apiv1.NodeView, error) {
	return listPages[apiv1.NodeView](ctx, c, "/v1/nodes", encodeQuery(q), opts)
}

// GetNode returns an edge node.
func (c *Client) GetNode(ctx context.Context, id fleet.NodeID, opts ...Option) (apiv1.NodeView, error) {
	return call[apiv1.NodeView](ctx, c, newRequest(http.MethodGet, pathf("/v1/nodes/%s", id), nil, nil, opts))
}

// WatchNode calls fn with a node, and again after each change. See [WatchOptions].
func (c *Client) WatchNode(
	ctx context.Context, id fleet.NodeID, o WatchOptions, fn func(apiv1.NodeView) error, opts ...Option,
) error {
	return watch(ctx, c, pathf("/v1/nodes/%s", id), nil, o, fn, opts...)
}

// UpdateNode changes the fields of a node that are set in the request.
func (c *Client) UpdateNode(
	ctx context.Context, id fleet.NodeID, in apiv1.NodePatch, cond Precondition, opts ...Option,
) (fleet.Node, error) {
	return call[fleet.Node](ctx, c, newRequest(http.MethodPatch, pathf("/v1/nodes/%s", id), nil, in, opts, cond))
}

// UnlockNode unlocks a node whose identity was in use on two machines.
func (c *Client) UnlockNode(ctx context.Context, id fleet.NodeID, opts ...Option) (fleet.Node, error) {
	return call[fleet.Node](ctx, c, newRequest(http.MethodPost, pathf("/v1/nodes/%s/unlock", id), nil, nil, opts))
}

// RevokeNode permanently revokes a node's identity.
func (c *Client) RevokeNode(ctx context.Context, id fleet.NodeID, opts ...Option) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/nodes/%s", id), nil, nil, opts))
}

// ListGroups returns the node groups.
func (c *Client) ListGroups(ctx context.Context, opts ...Option) ([]fleet.Group, error) {
	return list[fleet.Group](ctx, c, "/v1/groups", opts)
}

// GetGroup returns a node group.
func (c *Client) GetGroup(ctx context.Context, group fleet.GroupName, opts ...Option) (fleet.Group, error) {
	return call[fleet.Group](ctx, c, newRequest(http.MethodGet, pathf("/v1/groups/%s", group), nil, nil, opts))
}

// PutGroup replaces a node group's settings, or creates the group if cond is [IfNoneMatch].
func (c *Client) PutGroup(
	ctx context.Context, group fleet.GroupName, in fleet.GroupSpec, cond Precondition, opts ...Option,
) (fleet.Group, error) {
	return call[fleet.Group](ctx, c, newRequest(http.MethodPut, pathf("/v1/groups/%s", group), nil, in, opts, cond))
}

// GetGroupKeys returns the key rotation status of a node group.
func (c *Client) GetGroupKeys(ctx context.Context, group fleet.GroupName, opts ...Option) (apiv1.GroupKeys, error) {
	return call[apiv1.GroupKeys](ctx, c, newRequest(http.MethodGet, pathf("/v1/groups/%s/keys", group), nil, nil, opts))
}

// RekeyGroup starts a new key epoch for a node group, for example after a node was stolen.
func (c *Client) RekeyGroup(
	ctx context.Context, group fleet.GroupName, in apiv1.GroupRekey, opts ...Option,
) (fleet.GroupEpoch, error) {
	return call[fleet.GroupEpoch](ctx, c, newRequest(http.MethodPost, pathf("/v1/groups/%s/rekey", group), nil, in, opts))
}

// GetCanaryPolicy returns how tenant changes reach the nodes of a group.
func (c *Client) GetCanaryPolicy(ctx context.Context, group fleet.GroupName, opts ...Option) (fleet.CanaryPolicy, error) {
	return call[fleet.CanaryPolicy](ctx, c, newRequest(http.MethodGet, pathf("/v1/groups/%s/canary", group), nil, nil, opts))
}

// SetCanaryPolicy sets how long the canary node runs a tenant change before the other nodes receive it.
func (c *Client) SetCanaryPolicy(
	ctx context.Context, group fleet.GroupName, in apiv1.CanarySet, opts ...Option,
) (fleet.CanaryPolicy, error) {
	return call[fleet.CanaryPolicy](ctx, c, newRequest(http.MethodPost, pathf("/v1/groups/%s/canary", group), nil, in, opts))
}

// ListRegions returns the regions with their node counts.
func (c *Client) ListRegions(ctx context.Context, opts ...Option) ([]apiv1.RegionStatus, error) {
	return list[apiv1.RegionStatus](ctx, c, "/v1/regions", opts)
}

// GetRegion returns a region with its node counts.
func (c *Client) GetRegion(ctx context.Context, name fleet.RegionName, opts ...Option) (apiv1.RegionStatus, error) {
	return call[apiv1.RegionStatus](ctx, c, newRequest(http.MethodGet, pathf("/v1/regions/%s", name), nil, nil, opts))
}

// WithdrawRegion removes a region's nodes from DNS.
func (c *Client) WithdrawRegion(
	ctx context.Context, name fleet.RegionName, in apiv1.RegionWithdraw, opts ...Option,
) (fleet.Region, error) {
	return call[fleet.Region](ctx, c, newRequest(http.MethodPost, pathf("/v1/regions/%s/withdraw", name), nil, in, opts))
}

// RestoreRegion returns a withdrawn region's nodes to DNS.
func (c *Client) RestoreRegion(ctx context.Context, name fleet.RegionName, opts ...Option) (fleet.Region, error) {
	return call[fleet.Region](ctx, c, newRequest(http.MethodPost, pathf("/v1/regions/%s/restore", name), nil, nil, opts))
}

// GetZone returns the edge DNS zone.
func (c *Client) GetZone(ctx context.Context, opts ...Option) (apiv1.Zone, error) {
	return call[apiv1.Zone](ctx, c, newRequest(http.MethodGet, "/v1/dns/zone", nil, nil, opts))
}

// CheckDNS queries every name server of the edge zone over UDP and TCP.
func (c *Client) CheckDNS(ctx context.Context, opts ...Option) ([]fleet.Check, error) {
	return list[fleet.Check](ctx, c, "/v1/dns/checks", opts)
}
