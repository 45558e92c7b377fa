package api

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

// Media types.
const (
	typeJSON   = "application/json"
	typeBlob   = "application/octet-stream"
	typeNDJSON = "application/x-ndjson"
)

// TenantPath identifies a tenant.
type TenantPath struct {
	Tenant string `path:"tenant" maxLength:"63" doc:"Tenant ID."`
}

func (p TenantPath) tenant() fleet.TenantID { return fleet.TenantID(p.Tenant) }

// ListQuery holds the pagination parameters of a list.
type ListQuery struct {
	Cursor string `query:"cursor" maxLength:"512" doc:"Pagination cursor: the next value of the previous page."`
	Limit  int    `query:"limit" minimum:"1" maximum:"100" default:"50" doc:"Maximum number of items per page."`
	ReadQuery
}

// ReadQuery selects the consistency of a read.
type ReadQuery struct {
	Consistency string `query:"consistency" enum:"linearizable,stale" default:"linearizable" doc:"Read consistency. Any member can serve a stale read, even without a leader. The Edgefleet-Index and Edgefleet-Age (milliseconds) headers report its freshness."`
	MaxAge      string `query:"max_age" maxLength:"40" doc:"Fail a stale read with 503 if the member's last contact with the leader is older than this duration, such as 10s."`
}

// Body wraps a response body.
type Body[T any] struct {
	// ETag is the object's revision. It is omitted if the response is not a revisioned object.
	ETag string `header:"ETag" hidden:"true"`
	// Replayed reports whether the change was already applied with the same idempotency key.
	Replayed string `header:"Idempotency-Replayed" hidden:"true"`
	Body     T
}

// SetETag sets the ETag from the body's revision, if it has one.
func (b *Body[T]) SetETag() {
	if o, ok := any(b.Body).(server.Revisioned); ok && o.AtRevision() > 0 {
		b.ETag = server.ETag(o.AtRevision())
	}
}

// Input wraps a request body.
type Input[T any] struct {
	Body T
}

// Empty is an empty JSON object, returned by deletions.
type Empty struct{}

// page builds a page from up to limit+1 items. The extra item signals a next page.
func page[T any](items []T, limit int, id func(T) string) *Body[apiv1.Page[T]] {
	p := apiv1.Page[T]{Items: items}
	if len(items) > limit {
		p.Items = items[:limit]
		p.Next = id(p.Items[limit-1])
	}
	if p.Items == nil {
		p.Items = []T{}
	}
	return &Body[apiv1.Page[T]]{Body: p}
}

// restore rebuilds a response from an idempotency record.
func (a *API) restore(ctx context.Context, out any, o fleet.IdempotencyRecord) error {
	b, ok := out.(interface {
		restore(ctx context.Context, a *API, o fleet.IdempotencyRecord) error
	})
	if !ok {
		return fmt.Errorf("a response of type %T cannot be replayed", out)
	}
	return b.restore(ctx, a, o)
}

// secretOmittedNote replaces the secret in a replayed response.
const secretOmittedNote = "the secret was shown once at creation and is not stored; if it is lost, revoke this token " +
	"and create another"

func (b *Body[T]) restore(ctx context.Context, a *API, o fleet.IdempotencyRecord) error {
	b.Replayed = "true"
	if len(o.Response) > 0 {
		if err := json.Unmarshal(o.Response, &b.Body); err != nil {
			return fmt.Errorf("decode stored response: %w", err)
		}
	}
	switch v := any(&b.Body).(type) {
	case *apiv1.HostView:
		v.Records = a.hostView(v.Host).Body.Records
	case *apiv1.CertificateView:
		var c fleet.Certificate
		if err := json.Unmarshal(o.Response, &c); err != nil {
			return fmt.Errorf("decode stored response: %w", err)
		}
		*v = a.fullView(c)
	case *apiv1.Settled:
		*v = a.settle(ctx, o.Index)
	case *apiv1.KEKStatus:
		*v = a.kekStatus(ctx)
	case *apiv1.UserRevoked:
		v.Settled = a.settle(ctx, o.Index)
	case *apiv1.ReleaseKey:
		if releaseKeys, err := a.releaseKeys(); err == nil && len(releaseKeys) > 0 {
			*v = releaseKeys[0]
		}
	case *apiv1.TokenCreated:
		v.Note = secretOmittedNote
	case *apiv1.IntegrationCreated:
		if v.Kind == fleet.IntegrationWebhook {
			v.Note = "the secret was shown once and cannot be shown again; if it is lost, run 'fleetctl integration set " +
				string(v.ID) +
				" --rotate-secret'"
		}
	case *apiv1.JoinTokenCreated:
		v.Note = secretOmittedNote
	}
	return nil
}
