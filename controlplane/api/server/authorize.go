package server

import (
	"cmp"
	"context"
	"strconv"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/edgefleet/edgefleet/fleet"
)

// Scope defines which callers may use an operation.
type Scope int

const (
	// DenyAll is the zero value, so that an operation without a scope is rejected.
	DenyAll Scope = iota
	// Operators admits operator tokens.
	Operators
	// TenantOwn admits the tenant named in the path, and operators.
	TenantOwn
	// AnyToken admits every valid token. The handler filters the results by tenant.
	AnyToken
	// NodesOnly requires a node certificate.
	NodesOnly
	// MembersOnly requires a member certificate.
	MembersOnly
	// Public requires no authentication. Any credentials are in the body.
	Public
)

func (s Scope) String() string {
	switch s {
	case DenyAll:
		return "a scope that is never granted"
	case Operators:
		return "an operator token"
	case TenantOwn:
		return "an operator token or the tenant's API token"
	case AnyToken:
		return "an API token"
	case NodesOnly:
		return "a node's certificate"
	case MembersOnly:
		return "a member's certificate"
	case Public:
		return "nothing"
	}
	return strconv.Itoa(int(s))
}

// guard authorizes the caller and parses preconditions before the input is validated.
func (s *Server) guard(op Operation) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		c := CallerOf(ctx.Context())
		if err := cmp.Or(s.checkTokenActive(ctx.Context()),
			s.Authorize(op, c, fleet.TenantID(ctx.Param("tenant")))); err != nil {
			if err = s.confirmRejection(ctx.Context(), err); retryOnLeader(ctx.Context(), err) {
				return
			}
			_, w := humago.Unwrap(ctx)
			writeProblem(w, problem(err, c))
			return
		}
		put, err := op.parsePrecondition(ctx)
		if err != nil {
			_, w := humago.Unwrap(ctx)
			writeProblem(w, problem(err, c))
			return
		}
		next(huma.WithValue(huma.WithValue(ctx, operationKey{}, op), preconditionKey{}, put))
	}
}

// Authorize checks the caller's scope, tenant, permission and duty against op. It denies by default.
func (s *Server) Authorize(op Operation, c Caller, tenant fleet.TenantID) error {
	switch op.Scope {
	case Public:
		return nil
	case NodesOnly, MembersOnly:
		if op.Scope == NodesOnly && c.Node != "" || op.Scope == MembersOnly && c.Member != "" {
			return nil
		}
		if c.anonymous() {
			return fleet.NewError(fleet.ErrUnauthenticated, "certificate", "%s requires %s", op.ID, op.Scope)
		}
	case Operators, TenantOwn, AnyToken:
		if c.Token.ID == "" {
			return fleet.NewError(fleet.ErrUnauthenticated, "token",
				"no valid API token: set FLEETCTL_TOKEN, or send 'Authorization: Bearer <token>'")
		}
		return s.authorizeToken(op, c.Token, tenant)
	case DenyAll:
	}
	return fleet.NewError(fleet.ErrDenied, "", "%s requires %s", op.ID, op.Scope)
}

func (s *Server) authorizeToken(op Operation, t fleet.Token, tenant fleet.TenantID) error {
	form := fleet.SecurityEdge
	switch {
	case t.Role != fleet.RoleOperator && t.Role != fleet.RoleTenant, op.Scope == Operators && t.Role != fleet.RoleOperator:
		return fleet.NewError(fleet.ErrDenied, "", "%s requires %s", op.ID, op.Scope)
	case op.Scope == TenantOwn:
		own, ok := s.view().Tenant(tenant)
		if !ok || t.Role == fleet.RoleTenant && t.Tenant != tenant {
			// Do not reveal whether another tenant exists.
			return fleet.NewError(fleet.ErrNotFound, "tenant", "tenant %s does not exist, or this token may not see it",
				tenant)
		}
		form = own.Spec.Form
	case t.Role == fleet.RoleTenant:
		own, _ := s.view().Tenant(t.Tenant) // tokens do not outlive their tenant
		form = own.Spec.Form
	}
	if err := s.Require(t, op.Permission); err != nil {
		return err
	}
	return fleet.Authorize(op.Duty, form, t.Party())
}

// Require rejects a token that lacks p. An empty permission is always denied.
func (s *Server) Require(t fleet.Token, p fleet.Permission) error {
	if p == "" || !s.view().TokenPermissions(t).Has(p) {
		return fleet.NewError(fleet.ErrDenied, "permission",
			"the token lacks the permission %q: ask an administrator for a role that grants it", string(p))
	}
	return nil
}

// IsStillAuthorized reports whether the caller's token is still active and authorized for the request's operation.
// Streams call it periodically.
func (s *Server) IsStillAuthorized(ctx context.Context, tenant fleet.TenantID) bool {
	c := CallerOf(ctx)
	t, ok := s.ActiveToken(c.Token.ID)
	c.Token = t
	op, _ := ctx.Value(operationKey{}).(Operation)
	return ok && s.Authorize(op, c, tenant) == nil
}

type operationKey struct{}
