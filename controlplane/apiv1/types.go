// Package apiv1 defines the request and response bodies of version 1 of the HTTP API. The server and the Go client
// share these types. Stored objects, such as tenants and hosts, are defined in package fleet.
package apiv1

import (
	"net/netip"

	"github.com/edgefleet/edgefleet/fleet"
)

type (
	// Page is one page of a list.
	Page[T any] struct {
		Items []T    `json:"items" doc:"Items on this page."`
		Next  string `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
	}

	// TenantCreate is the request to create a tenant.
	TenantCreate struct {
		ID             fleet.TenantID  `json:"id" doc:"Tenant ID: 1 to 63 characters of a-z, 0-9 and '-'." example:"acme"`
		Name           string          `json:"name,omitempty" doc:"Display name."`
		Form           fleet.Form      `json:"form,omitempty" doc:"Deployment form: security_edge (default), hybrid or on_premise. Must match the node group."`
		Group          fleet.GroupName `json:"group,omitempty" doc:"Node group that serves the tenant. Defaults to the group named default. A hybrid or on_premise group serves a single tenant."`
		AllowedOrigins []netip.Prefix  `json:"allowed_origins,omitempty" doc:"Private address ranges that the tenant's origins may use."`
		EventDays      int             `json:"event_days,omitempty" minimum:"0" maximum:"3650" doc:"Attack event retention in days. Zero uses the control plane's retention."`
		AllowedTargets []netip.Prefix  `json:"allowed_targets,omitempty" doc:"Private address ranges that the tenant's integrations may send events to."`
	}

	// TenantUpdate is the request to update a tenant. Omitted fields are unchanged.
	TenantUpdate struct {
		// Name is the display name.
		Name  *string          `json:"name,omitempty"`
		Form  *fleet.Form      `json:"form,omitempty" doc:"Deployment form: security_edge, hybrid or on_premise. Must match the node group."`
		Group *fleet.GroupName `json:"group,omitempty" doc:"Node group that serves the tenant. Can be changed only while the tenant has no hosts."`
		// AllowedOrigins is the list of private address ranges that the tenant's origins may use.
		AllowedOrigins *[]netip.Prefix `json:"allowed_origins,omitempty"`
		// EventDays is the attack event retention in days. Zero uses the control plane's retention.
		EventDays *int `json:"event_days,omitempty" minimum:"0" maximum:"3650"`
		// AllowedTargets is the list of private address ranges that the tenant's integrations may send events to.
		AllowedTargets *[]netip.Prefix `json:"allowed_targets,omitempty"`
	}
)

// Problem is an API error response (RFC 9457).
//
//nolint:errname // named after RFC 9457
type Problem struct {
	// Type is the URI of the problem type.
	Type string `json:"type,omitempty"`
	// Title is the HTTP status text.
	Title string `json:"title"`
	// Status is the HTTP status code.
	Status int `json:"status"`
	// Detail is a human-readable explanation.
	Detail string `json:"detail"`
	// Kind is the machine-readable error code.
	Kind string `json:"kind"`
	// Field is the request field or parameter that caused the error.
	Field string `json:"field,omitempty"`
	// RequestID is the ID of the request in the control plane's logs.
	RequestID string `json:"request_id,omitempty"`
	// TraceID is the ID of the request's trace.
	TraceID string `json:"trace_id,omitempty"`
	// OutcomeUnknown reports whether the change may have taken effect despite the error. Retry with the same
	// Idempotency-Key.
	OutcomeUnknown bool `json:"outcome_unknown,omitempty"`
}

// Error returns the detail.
func (p *Problem) Error() string { return p.Detail }

// Unwrap returns a *fleet.Error of the same kind.
func (p *Problem) Unwrap() error {
	return &fleet.Error{Kind: p.Kind, Field: p.Field, Message: p.Detail}
}

// Is matches fleet.ErrOutcomeUnknown if OutcomeUnknown is set.
func (p *Problem) Is(target error) bool {
	return p.OutcomeUnknown && target == fleet.ErrOutcomeUnknown
}
