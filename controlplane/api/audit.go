package api

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/audit"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerAudit() {
	server.Handle(a.Server, server.Operation{
		ID: "audit-list", Tag: tagAudit,
		Method: http.MethodGet, Path: "/v1/audit",
		Scope: server.AnyToken, Permission: fleet.PermAuditRead, Duty: fleet.DutyConsole,
		Watch:       []state.Table{state.Audit},
		Summary:     "List audit entries",
		Description: "A tenant token sees only its tenant's entries.",
	}, a.auditList)
	server.Handle(a.Server, server.Operation{
		ID: "audit-export", Tag: tagAudit,
		Method: http.MethodGet, Path: "/v1/audit/export",
		Scope: server.AnyToken, Permission: fleet.PermAuditRead, Duty: fleet.DutyConsole,
		ResponseTypes: []string{typeNDJSON},
		Summary:       "Export one part of the audit log for offline verification",
		Description:   "A tenant token gets only its tenant's entries.",
	}, a.auditExport)
	server.Handle(a.Server, server.Operation{
		ID: "audit-key", Tag: tagAudit,
		Method: http.MethodGet, Path: "/v1/audit/key",
		Scope: server.AnyToken, Permission: fleet.PermAuditRead, Duty: fleet.DutyConsole,
		Summary: "Get the public key that verifies audit exports",
	}, a.auditKey)
	server.Handle(a.Server, server.Operation{
		ID: "audit-inventory", Tag: tagAudit,
		Method: http.MethodGet, Path: "/v1/cluster/audit/inventory",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyCloud,
		Routing: server.RouteLocal,
		Summary: "List the audit segments stored on this member",
	}, a.auditSegmentList)
	server.Handle(a.Server, server.Operation{
		ID: "audit-segment", Tag: tagAudit,
		Method: http.MethodGet, Path: "/v1/cluster/audit/segments/{digest}",
		Scope: server.MembersOnly, Permission: fleet.PermMember, Duty: fleet.DutyCloud,
		Routing: server.RouteLocal, ResponseTypes: []string{typeNDJSON},
		Summary: "Download an audit segment from this member",
	}, a.auditSegment)
}

// AuditQuery filters the audit log.
type AuditQuery struct {
	Cursor    string    `query:"cursor" maxLength:"20" pattern:"^[0-9]*$" doc:"Pagination cursor: the next value of the previous page, which is the sequence number of its last entry."`
	Newest    bool      `query:"newest" doc:"Return the newest entries first."`
	Tenant    string    `query:"tenant" maxLength:"63" doc:"Filter by tenant."`
	Actor     string    `query:"actor" maxLength:"128" doc:"Filter by actor, such as token/tok-1."`
	Operation string    `query:"operation" maxLength:"64" doc:"Filter by operation, such as host_put."`
	Object    string    `query:"object" maxLength:"600" doc:"Filter by object, such as host/api.example.com."`
	RequestID string    `query:"request_id" maxLength:"64" doc:"Filter by request ID."`
	Since     time.Time `query:"since" doc:"Start of the time range, inclusive."`
	Until     time.Time `query:"until" doc:"End of the time range, exclusive."`
	Limit     int       `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of entries per page. A page may have fewer entries even if more follow."`
	ReadQuery
}

func (a *API) auditList(ctx context.Context, in *AuditQuery) (*Body[apiv1.Page[fleet.AuditEntry]], error) {
	after, err := strconv.ParseUint(cmp.Or(in.Cursor, "0"), 10, 64)
	if err != nil {
		return nil, fleet.Invalid("query.cursor",
			"%q is not a valid cursor: use the next value of the previous page, or the sequence number of an entry",
			in.Cursor)
	}
	q := audit.Query{
		Actor: in.Actor, Operation: in.Operation, Object: in.Object, RequestID: in.RequestID, Since: in.Since,
		Until: in.Until,
		After: after, Newest: in.Newest, Limit: in.Limit,
	}
	if q.Tenant, err = tenantFilter(ctx, in.Tenant); err != nil {
		return nil, err
	}
	p, err := a.o.Audit.List(ctx, q)
	if err != nil {
		return nil, err
	}
	out := apiv1.Page[fleet.AuditEntry]{Items: p.Entries}
	if out.Items == nil {
		out.Items = []fleet.AuditEntry{}
	}
	if p.Next > 0 {
		out.Next = strconv.FormatUint(p.Next, 10)
	}
	return &Body[apiv1.Page[fleet.AuditEntry]]{Body: out}, nil
}

// tenantFilter returns the tenant to filter by. A tenant token is confined to its tenant. An operator gets the
// requested tenant, where empty means all.
func tenantFilter(ctx context.Context, requested string) (fleet.TenantID, error) {
	own := server.CallerOf(ctx).Token.Tenant
	if own != "" && requested != "" && fleet.TenantID(requested) != own {
		return "", fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist, or this token may not see it",
			requested)
	}
	return orDefault(own, fleet.TenantID(requested)), nil
}

// AuditExportQuery selects one part of an audit export.
type AuditExportQuery struct {
	From   uint64 `query:"from" minimum:"1" default:"1" doc:"Sequence number of the first entry. To continue an export, use the previous part's to value plus one."`
	To     uint64 `query:"to" doc:"Sequence number of the last entry of the whole export. Defaults to the newest. To continue an export, use the first part's until value."`
	Tenant string `query:"tenant" maxLength:"63" doc:"Filter by tenant."`
	ReadQuery
}

// BytesOutput is a non-JSON response.
type BytesOutput struct {
	// ContentType is the media type of the body.
	ContentType string `header:"Content-Type"`
	Body        []byte
}

func (a *API) auditExport(ctx context.Context, in *AuditExportQuery) (*BytesOutput, error) {
	if err := a.o.Keys.Check(); err != nil {
		return nil, err
	}
	tenant, err := tenantFilter(ctx, in.Tenant)
	if err != nil {
		return nil, err
	}
	b, err := a.o.Audit.Export(ctx, audit.Export{
		Tenant: tenant, From: in.From, Until: in.To, Sign: a.o.Keys.SignAudit, Now: a.o.Now().UTC(),
	})
	return &BytesOutput{ContentType: typeNDJSON, Body: b}, err
}

func (a *API) auditKey(context.Context, *ReadQuery) (*Body[apiv1.AuditKey], error) {
	c, _ := a.view().Cluster()
	der, err := x509.MarshalPKIXPublicKey(ed25519.PublicKey(c.AuditKey))
	if err != nil {
		return nil, fmt.Errorf("encode audit key: %w", err)
	}
	sum := sha256.Sum256(c.AuditKey)
	return &Body[apiv1.AuditKey]{Body: apiv1.AuditKey{
		Cluster: c.ID, PEM: string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})),
		Fingerprint: hex.EncodeToString(sum[:]),
	}}, nil
}

func (a *API) auditSegmentList(context.Context, *struct{}) (*Body[apiv1.StoredAuditSegments], error) {
	return &Body[apiv1.StoredAuditSegments]{Body: apiv1.StoredAuditSegments{Digests: a.o.Audit.Inventory()}}, nil
}

// SegmentPath identifies an audit segment.
type SegmentPath struct {
	Digest string `path:"digest" maxLength:"71" doc:"Content digest, as sha256:<64 hex digits>."`
}

func (a *API) auditSegment(_ context.Context, in *SegmentPath) (*BytesOutput, error) {
	d := fleet.Digest(in.Digest)
	if err := d.Validate(); err != nil {
		return nil, err
	}
	b, err := a.o.Audit.File(d)
	return &BytesOutput{ContentType: typeNDJSON, Body: b}, err
}
