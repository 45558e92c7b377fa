package client

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// EventFilter selects attack events. Zero fields are ignored.
type EventFilter struct {
	// Host selects one hostname.
	Host fleet.HostName `query:"host"`
	// Type selects one attack type.
	Type fleet.AttackType `query:"type"`
	// Status is "blocked" or "monitored".
	Status string `query:"status"`
	// Attack selects the hits of one attack.
	Attack fleet.AttackID `query:"attack"`
	// Since is the start of the time range, inclusive.
	Since time.Time `query:"since"`
	// Until is the end of the time range, exclusive.
	Until time.Time `query:"until"`
}

// EventExport configures [Client.ExportEvents].
type EventExport struct {
	EventFilter
	// Format is "ndjson" (the default) or "csv".
	Format string `query:"format"`
}

// EventQuery is an aggregation of attack events. It covers the last day by default.
type EventQuery struct {
	// Select lists the measures: count (the default), blocked, first and last.
	Select []string `query:"select"`
	// GroupBy lists the fields to group by, such as type, host or hour.
	GroupBy []string `query:"group_by"`
	// Where lists filters of the form field:operator:value, where operator is eq, ne, in or prefix.
	Where []string `query:"where,explode"`
	// OrderBy lists the fields or measures to sort by, prefixed with - for descending order.
	OrderBy []string `query:"order_by"`
	// Since is the start of the time range, inclusive.
	Since time.Time `query:"since"`
	// Until is the end of the time range, exclusive.
	Until time.Time `query:"until"`
}

// AttackFilter selects attacks. The time range applies to the last hit. Zero fields are ignored.
type AttackFilter struct {
	// Host selects one hostname.
	Host fleet.HostName `query:"host"`
	// Type selects one attack type.
	Type fleet.AttackType `query:"type"`
	// Since is the start of the time range, inclusive.
	Since time.Time `query:"since"`
	// Until is the end of the time range, exclusive.
	Until time.Time `query:"until"`
}

// LedgerFilter selects event ledgers. Zero fields are ignored.
type LedgerFilter struct {
	// Tenant selects one tenant.
	Tenant fleet.TenantID `query:"tenant"`
	// Node selects one node.
	Node fleet.NodeID `query:"node"`
	// Since is the first UTC day to include.
	Since time.Time `query:"since"`
	// Until is the last UTC day to include.
	Until time.Time `query:"until"`
}

// AuditFilter selects audit entries. Zero fields are ignored.
type AuditFilter struct {
	// Newest returns the newest entries first.
	Newest bool `query:"newest"`
	// Tenant selects one tenant.
	Tenant fleet.TenantID `query:"tenant"`
	// Actor selects one actor, such as token/tok-1.
	Actor string `query:"actor"`
	// Operation selects one operation, such as host_put.
	Operation string `query:"operation"`
	// Object selects one object, such as host/api.example.com.
	Object string `query:"object"`
	// RequestID selects the entries of one request.
	RequestID string `query:"request_id"`
	// Since is the start of the time range, inclusive.
	Since time.Time `query:"since"`
	// Until is the end of the time range, exclusive.
	Until time.Time `query:"until"`
}

// AuditExport selects a part of an audit log export.
type AuditExport struct {
	// Tenant selects one tenant.
	Tenant fleet.TenantID `query:"tenant"`
	// From is the sequence number of the first entry. To continue an export, add one to the end of the previous part.
	From uint64 `query:"from"`
	// To is the sequence number of the last entry of the whole export. The default is the newest.
	To uint64 `query:"to"`
}

// ListEvents returns a tenant's attack events, newest first. Use [Limit] unless the filter is narrow.
func (c *Client) ListEvents(
	ctx context.Context, tenant fleet.TenantID, q EventFilter, opts ...Option,
) ([]fleet.Event, error) {
	return listPages[fleet.Event](ctx, c, pathf("/v1/tenants/%s/events", tenant), encodeQuery(q), opts)
}

// GetEvent returns an attack event.
func (c *Client) GetEvent(ctx context.Context, tenant fleet.TenantID, id fleet.EventID, opts ...Option) (fleet.Event, error) {
	return call[fleet.Event](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/events/%s", tenant, id),
		nil, nil, opts))
}

// QueryEvents aggregates a tenant's events. Each row has the grouped fields and the selected measures.
func (c *Client) QueryEvents(
	ctx context.Context, tenant fleet.TenantID, q EventQuery, opts ...Option,
) ([]map[string]json.RawMessage, error) {
	return listPages[map[string]json.RawMessage](ctx, c, pathf("/v1/tenants/%s/events:query", tenant), encodeQuery(q), opts)
}

// ExportEvents writes a tenant's events to w, oldest first. After an error, the export is incomplete.
func (c *Client) ExportEvents(ctx context.Context, tenant fleet.TenantID, q EventExport, w io.Writer) error {
	return c.download(ctx, pathf("/v1/tenants/%s/events:export", tenant), encodeQuery(q), w)
}

// ListAttacks returns a tenant's attacks, most recent hit first.
func (c *Client) ListAttacks(
	ctx context.Context, tenant fleet.TenantID, q AttackFilter, opts ...Option,
) ([]fleet.Attack, error) {
	return listPages[fleet.Attack](ctx, c, pathf("/v1/tenants/%s/attacks", tenant), encodeQuery(q), opts)
}

// GetAttack returns an attack. [Client.ListEvents] returns its hits.
func (c *Client) GetAttack(
	ctx context.Context, tenant fleet.TenantID, id fleet.AttackID, opts ...Option,
) (fleet.Attack, error) {
	return call[fleet.Attack](ctx, c, newRequest(http.MethodGet, pathf("/v1/tenants/%s/attacks/%s", tenant, id),
		nil, nil, opts))
}

// ListEventLedgers returns the counts of produced, stored and lost events per tenant and node.
func (c *Client) ListEventLedgers(ctx context.Context, q LedgerFilter, opts ...Option) ([]fleet.EventLedger, error) {
	return listPages[fleet.EventLedger](ctx, c, "/v1/events/ledger", encodeQuery(q), opts)
}

// ListAuditEntries returns the audit entries that the caller may see. The [Cursor] of this list is the sequence number
// of the last entry received.
func (c *Client) ListAuditEntries(ctx context.Context, q AuditFilter, opts ...Option) ([]fleet.AuditEntry, error) {
	return listPages[fleet.AuditEntry](ctx, c, "/v1/audit", encodeQuery(q), opts)
}

// ExportAudit returns one part of a verifiable audit log export, in the format of package fleet/audit.
func (c *Client) ExportAudit(ctx context.Context, q AuditExport, opts ...Option) ([]byte, error) {
	return c.do(ctx, newRequest(http.MethodGet, "/v1/audit/export", encodeQuery(q), nil, opts))
}

// GetAuditKey returns the public key that verifies audit exports.
func (c *Client) GetAuditKey(ctx context.Context, opts ...Option) (apiv1.AuditKey, error) {
	return call[apiv1.AuditKey](ctx, c, newRequest(http.MethodGet, "/v1/audit/key", nil, nil, opts))
}

// FollowEvents calls fn with each new attack event of a tenant until ctx is done or fn returns an error. It reconnects
// across members and deduplicates events. If onError is not nil, it is called for each disconnect and each gap that a
// member reports. An event can be missed if it reaches the members during a disconnect and is more than [Overlap] late.
func (c *Client) FollowEvents(
	ctx context.Context, tenant fleet.TenantID, onError func(error), fn func(fleet.Event) error, opts ...Option,
) error {
	r := newRequest(http.MethodGet, pathf("/v1/tenants/%s/events:tail", tenant), nil, nil, opts)
	return c.follow(ctx, r.path, nil, onError, decodeEvents(r, fn))
}

// StreamEvents is like [Client.FollowEvents] but does not reconnect. It returns [fleet.ErrUnavailable] when the
// connection ends.
func (c *Client) StreamEvents(ctx context.Context, tenant fleet.TenantID, fn func(fleet.Event) error, opts ...Option) error {
	r := newRequest(http.MethodGet, pathf("/v1/tenants/%s/events:tail", tenant), nil, nil, opts)
	return c.streamOnce(ctx, r, dataOnly(decodeEvents(r, fn)))
}

// decodeEvents adapts fn to the data of server-sent events.
func decodeEvents(r request, fn func(fleet.Event) error) func([]byte) error {
	return func(data []byte) error {
		e, err := decode[fleet.Event](r, data)
		if err != nil {
			return err
		}
		return fn(e)
	}
}
