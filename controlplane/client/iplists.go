package client

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// IPListFilter selects IP list entries. Zero fields are ignored.
type IPListFilter struct {
	// List selects one list.
	List fleet.IPList `query:"list"`
}

// AddressQuery describes the client to look up in the IP lists.
type AddressQuery struct {
	// Address is the IP address. It is required.
	Address string `query:"address"`
	// Country is the two-letter country code of the address.
	Country string `query:"country"`
	// ASN is the autonomous system number of the address.
	ASN uint32 `query:"asn"`
	// Datacenter reports whether the address belongs to a hosting provider.
	Datacenter bool `query:"datacenter"`
}

// ListIPListEntries returns the entries of a tenant's IP lists, excluding feeds.
func (c *Client) ListIPListEntries(
	ctx context.Context, tenant fleet.TenantID, q IPListFilter, opts ...Option,
) ([]apiv1.ListEntryView, error) {
	return listPages[apiv1.ListEntryView](ctx, c, pathf("/v1/tenants/%s/iplists/entries", tenant), encodeQuery(q), opts)
}

// ChangeIPLists adds and removes IP list entries atomically.
func (c *Client) ChangeIPLists(
	ctx context.Context, tenant fleet.TenantID, in apiv1.ListsChange, opts ...Option,
) (apiv1.ListsChanged, error) {
	return call[apiv1.ListsChanged](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/iplists/entries", tenant), nil, in, opts))
}

// CheckAddress returns the IP list that applies to an address, with the matching entries.
func (c *Client) CheckAddress(
	ctx context.Context, tenant fleet.TenantID, q AddressQuery, opts ...Option,
) (apiv1.ListCheckResult, error) {
	return call[apiv1.ListCheckResult](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/iplists/check", tenant),
		encodeQuery(q), nil, opts))
}

// ListFeeds returns a tenant's feeds, which are large IP lists that are imported as a whole.
func (c *Client) ListFeeds(ctx context.Context, tenant fleet.TenantID, opts ...Option) ([]fleet.Feed, error) {
	return listPages[fleet.Feed](ctx, c, pathf("/v1/tenants/%s/iplists/feeds", tenant), nil, opts)
}

// GetFeed returns a feed without its prefixes.
func (c *Client) GetFeed(
	ctx context.Context, tenant fleet.TenantID, name fleet.FeedName, opts ...Option,
) (fleet.Feed, error) {
	return call[fleet.Feed](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/iplists/feeds/%s", tenant, name),
		nil, nil, opts))
}

// ExportFeed returns the prefixes of a feed, one per line.
func (c *Client) ExportFeed(ctx context.Context, tenant fleet.TenantID, name fleet.FeedName, opts ...Option) ([]byte, error) {
	return c.do(ctx, newRequest(http.MethodGet, pathf("/v1/tenants/%s/iplists/feeds/%s/prefixes", tenant, name),
		nil, nil, opts))
}

// StageFeedChunks uploads part of a feed that is too large for one [Client.PutFeed] request.
func (c *Client) StageFeedChunks(
	ctx context.Context, tenant fleet.TenantID, name fleet.FeedName, in apiv1.FeedChunks, opts ...Option,
) error {
	return c.exec(ctx, newRequest(http.MethodPost, pathf("/v1/tenants/%s/iplists/feeds/%s/chunks", tenant, name), nil,
		in, opts))
}

// PutFeed replaces a feed, or creates it if cond is [IfNoneMatch].
func (c *Client) PutFeed(
	ctx context.Context, tenant fleet.TenantID, name fleet.FeedName, in apiv1.FeedWrite, cond Precondition, opts ...Option,
) (fleet.Feed, error) {
	return call[fleet.Feed](ctx, c, newRequest(http.MethodPut, pathf("/v1/tenants/%s/iplists/feeds/%s", tenant, name),
		nil, in, opts, cond))
}

// DeleteFeed deletes a feed.
func (c *Client) DeleteFeed(
	ctx context.Context, tenant fleet.TenantID, name fleet.FeedName, cond Precondition, opts ...Option,
) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/tenants/%s/iplists/feeds/%s", tenant, name), nil,
		nil, opts, cond))
}

// ListTriggers returns a tenant's triggers.
func (c *Client) ListTriggers(ctx context.Context, tenant fleet.TenantID, opts ...Option) ([]fleet.Trigger, error) {
	return list[fleet.Trigger](ctx, c, pathf("/v1/tenants/%s/triggers", tenant), opts)
}

// CreateTrigger creates a trigger.
func (c *Client) CreateTrigger(
	ctx context.Context, tenant fleet.TenantID, in apiv1.TriggerCreate, opts ...Option,
) (fleet.Trigger, error) {
	return call[fleet.Trigger](ctx, c, newRequest(http.MethodPost, pathf("/v1/tenants/%s/triggers", tenant), nil, in, opts))
}

// GetTrigger returns a trigger.
func (c *Client) GetTrigger(
	ctx context.Context, tenant fleet.TenantID, id fleet.TriggerID, opts ...Option,
) (fleet.Trigger, error) {
	return call[fleet.Trigger](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/triggers/%s", tenant, id),
		nil, nil, opts))
}

// DeleteTrigger deletes a trigger.
func (c *Client) DeleteTrigger(
	ctx context.Context, tenant fleet.TenantID, id fleet.TriggerID, cond Precondition, opts ...Option,
) error {
	return c.exec(ctx, newRequest(http.MethodDelete, pathf("/v1/tenants/%s/triggers/%s", tenant, id), nil, nil, opts, cond))
}

// TestTrigger returns the addresses that currently reach a trigger's threshold, without saving the trigger.
func (c *Client) TestTrigger(
	ctx context.Context, tenant fleet.TenantID, in apiv1.TriggerTest, opts ...Option,
) ([]apiv1.TriggerHit, error) {
	page, err := call[apiv1.Page[apiv1.TriggerHit]](ctx, c,
		newRequest(http.MethodPost, pathf("/v1/tenants/%s/triggers/test", tenant), nil, in, opts))
	return page.Items, err
}
