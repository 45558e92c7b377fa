package api

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"net/http"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerTokens() {
	server.Handle(a.Server, server.Operation{
		ID: "token-list", Tag: tagTokens,
		Method: http.MethodGet, Path: "/v1/tenants/{tenant}/tokens",
		Scope: server.TenantOwn, Permission: fleet.PermTokensRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Tokens},
		Summary: "List a tenant's API tokens",
	}, a.tokenList)
	server.Handle(a.Server, server.Operation{
		ID: "token-create", Tag: tagTokens,
		Method: http.MethodPost, Path: "/v1/tenants/{tenant}/tokens",
		Scope: server.TenantOwn, Permission: fleet.PermTokensWrite, Duty: fleet.DutyConsole,
		Audit:   command.TypeTokenIssue,
		Summary: "Create an API token for a tenant or one of its users",
	}, a.tokenCreate)
	server.Handle(a.Server, server.Operation{
		ID: "token-delete", Tag: tagTokens,
		Method: http.MethodDelete, Path: "/v1/tenants/{tenant}/tokens/{id}",
		Scope: server.TenantOwn, Permission: fleet.PermTokensWrite, Duty: fleet.DutyConsole,
		Audit:   command.TypeTokenDelete,
		Summary: "Revoke a tenant's API token on all members immediately",
	}, a.tokenDelete)
	server.Handle(a.Server, server.Operation{
		ID: "operator-token-list", Tag: tagTokens,
		Method: http.MethodGet, Path: "/v1/tokens",
		Scope: server.Operators, Permission: fleet.PermTokensRead, Duty: fleet.DutyConsole,
		Watch:   []state.Table{state.Tokens},
		Summary: "List all API tokens",
	}, a.operatorTokenList)
	server.Handle(a.Server, server.Operation{
		ID: "operator-token-create", Tag: tagTokens,
		Method: http.MethodPost, Path: "/v1/tokens",
		Scope: server.Operators, Permission: fleet.PermTokensWrite, Duty: fleet.DutyConsole,
		Audit:   command.TypeTokenIssue,
		Summary: "Create an operator service token or a token for an operator user",
	}, a.operatorTokenCreate)
	server.Handle(a.Server, server.Operation{
		ID: "operator-token-delete", Tag: tagTokens,
		Method: http.MethodDelete, Path: "/v1/tokens/{id}",
		Scope: server.Operators, Permission: fleet.PermTokensWrite, Duty: fleet.DutyConsole,
		Audit:   command.TypeTokenDelete,
		Summary: "Revoke any API token on all members immediately",
	}, a.operatorTokenDelete)
}

func (a *API) tokenList(_ context.Context, in *TenantUserQuery) (*Body[apiv1.Page[fleet.Token]], error) {
	return a.tokens(in.tenant(), in.UserQuery)
}

func (a *API) operatorTokenList(_ context.Context, in *UserQuery) (*Body[apiv1.Page[fleet.Token]], error) {
	return a.tokens("", *in)
}

func (a *API) tokens(t fleet.TenantID, q UserQuery) (*Body[apiv1.Page[fleet.Token]], error) {
	since, idle, err := q.idleCutoff(a.o.Now())
	if err != nil {
		return nil, err
	}
	var out []fleet.Token
	for _, rec := range a.view().TokensAfter(t, q.Cursor, q.Limit+1, func(t fleet.Token) bool {
		return !idle ||
			t.IdleSince(since)
	}) {
		out = append(out, rec.Token)
	}
	return page(out, q.Limit, func(t fleet.Token) string { return string(t.ID) }), nil
}

// TokenCreateInput is the request to create a tenant token.
type TokenCreateInput struct {
	TenantPath
	Body apiv1.TokenCreate
}

func (a *API) tokenCreate(ctx context.Context, in *TokenCreateInput) (*Body[apiv1.TokenCreated], error) {
	return a.createToken(ctx, fleet.Token{Role: fleet.RoleTenant, Tenant: in.tenant()}, in.Body)
}

func (a *API) operatorTokenCreate(ctx context.Context, in *Input[apiv1.TokenCreate]) (*Body[apiv1.TokenCreated], error) {
	return a.createToken(ctx, fleet.Token{Role: fleet.RoleOperator}, in.Body)
}

// createToken creates a token whose permissions do not exceed the caller's.
func (a *API) createToken(ctx context.Context, t fleet.Token, in apiv1.TokenCreate) (*Body[apiv1.TokenCreated], error) {
	t.Comment, t.Permissions = in.Comment, normalizePermissions(in.Permissions)
	if in.User != "" {
		u, err := a.user(in.User, t.Tenant)
		if err != nil {
			return nil, err
		}
		t.Owner = u.ID
	}
	var err error
	if t.ExpiresAt, err = a.tokenExpiry(in.TTL, t.Owner != ""); err != nil {
		return nil, err
	}
	c := server.CallerOf(ctx)
	if t.CreatedBy = c.Token.CreatedBy; c.Token.IsPersonal() {
		t.CreatedBy = c.Token.Owner
	}
	if err := a.requireAll(ctx, "a token with these permissions", a.view().TokenPermissions(t)); err != nil {
		return nil, err
	}
	return a.issueToken(ctx, command.TokenIssue{}, t)
}

// tokenExpiry returns the expiry time for ttl. It is zero for a service token without a TTL.
func (a *API) tokenExpiry(ttl string, personal bool) (time.Time, error) {
	lifetime, maxLifetime := time.Duration(0), a.view().Access().MaxTokenLifetime()
	if personal {
		lifetime = min(fleet.DefaultTokenLifetime, maxLifetime)
	}
	if ttl != "" {
		d, err := time.ParseDuration(ttl)
		if err != nil || d < time.Minute || d > 3650*24*time.Hour || personal && d > maxLifetime {
			return time.Time{}, fleet.Invalid("ttl", "%q is not a duration from 1m to %s, such as 720h", ttl, maxLifetime)
		}
		lifetime = d
	}
	if lifetime == 0 {
		return time.Time{}, nil
	}
	return a.o.Now().UTC().Add(lifetime).Truncate(time.Second), nil
}

func (a *API) issueToken(ctx context.Context, b command.TokenIssue, t fleet.Token) (*Body[apiv1.TokenCreated], error) {
	rec, text := NewToken(t)
	b.Token = rec
	created, err := propose[fleet.Token](ctx, a, b)
	if err != nil {
		return nil, err
	}
	if b.Replaces != "" {
		a.settle(ctx, created.Revision)
	}
	return &Body[apiv1.TokenCreated]{Body: apiv1.TokenCreated{Token: created, Secret: text}}, nil
}

func (a *API) tokenRotate(ctx context.Context, in *Input[apiv1.TokenRotate]) (*Body[apiv1.TokenCreated], error) {
	old := server.CallerOf(ctx).Token
	t := fleet.Token{Role: old.Role, Tenant: old.Tenant, Owner: old.Owner, Permissions: old.Permissions, Comment: old.Comment}
	ttl, lifetime := in.Body.TTL, old.ExpiresAt.Sub(old.CreatedAt).Round(time.Minute)
	if ttl == "" && !old.ExpiresAt.IsZero() {
		ttl = min(lifetime, a.view().Access().MaxTokenLifetime()).String()
	}
	var err error
	if t.ExpiresAt, err = a.tokenExpiry(ttl, t.Owner != ""); err != nil {
		return nil, err
	}
	if !old.ExpiresAt.IsZero() && t.ExpiresAt.After(a.o.Now().Add(lifetime)) { // rotation must not extend a short-lived token
		return nil, fleet.Invalid("ttl",
			"%q exceeds the token's original lifetime of %s: request a new token with a longer lifetime", ttl, lifetime)
	}
	return a.issueToken(ctx, command.TokenIssue{Replaces: old.ID, IntroducedBy: a.introducer(old)}, t)
}

// introducer returns the creator of a user's first token while two-person approval is on, and "" otherwise. The creator
// has seen that token and could have rotated it. The two users therefore may not approve each other's requests.
func (a *API) introducer(first fleet.Token) fleet.UserID {
	v := a.view()
	if u, _ := v.User(first.Owner); first.Owner == "" || first.IsPersonal() || u.Activated || !v.Access().TwoPersonApproval {
		return ""
	}
	return first.CreatedBy
}

// NewToken assigns t an ID and a secret. It returns the record to store and the token text to show once.
func NewToken(t fleet.Token) (rec fleet.TokenRecord, text string) {
	secret, hash := newSecret()
	t.ID = fleet.TokenID(newID("tok"))
	return fleet.TokenRecord{Token: t, Hash: hash}, fleet.FormatToken(t.ID, secret)
}

// TenantObject identifies a tenant's object by ID.
type TenantObject struct {
	TenantPath
	IDPath
}

func (a *API) tokenDelete(ctx context.Context, in *TenantObject) (*Body[apiv1.Settled], error) {
	return a.deleteToken(ctx, command.TokenDelete{ID: fleet.TokenID(in.ID), Tenant: in.tenant()})
}

func (a *API) operatorTokenDelete(ctx context.Context, in *IDPath) (*Body[apiv1.Settled], error) {
	return a.deleteToken(ctx, command.TokenDelete{ID: fleet.TokenID(in.ID)})
}

// deleteToken revokes a token whose permissions do not exceed the caller's.
func (a *API) deleteToken(ctx context.Context, b command.TokenDelete) (*Body[apiv1.Settled], error) {
	v := a.view()
	if rec, ok := v.Token(b.ID); ok && (b.Tenant == "" || rec.Tenant == b.Tenant) {
		if err := a.requireAll(ctx, "revoking token "+string(b.ID), v.TokenPermissions(rec.Token)); err != nil {
			return nil, err
		}
	}
	if _, err := propose[any](ctx, a, b); err != nil {
		return nil, err
	}
	return &Body[apiv1.Settled]{Body: a.settle(ctx, a.view().Index())}, nil
}

// newSecret returns a 256-bit random token secret and its hash.
func newSecret() (secret string, hash []byte) {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // crypto/rand.Read never fails
	secret = base64.RawURLEncoding.EncodeToString(b)
	sum := sha256.Sum256([]byte(secret))
	return secret, sum[:]
}

// requireAll prevents privilege escalation: it rejects a caller that lacks any of the needed permissions.
func (a *API) requireAll(ctx context.Context, action string, needed fleet.PermissionSet) error {
	missing := a.view().TokenPermissions(server.CallerOf(ctx).Token).Missing(needed)
	if len(missing) == 0 {
		return nil
	}
	names := make([]string, len(missing))
	for i, p := range missing {
		names[i] = string(p)
	}
	return fleet.NewError(fleet.ErrDenied, "permission", "%s requires permissions that this token does not have: %s",
		action, strings.Join(names, ", "))
}
