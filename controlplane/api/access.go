package api

import (
	"context"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// permissions returns the token's current permissions within its scope.
func (a *API) permissions(t fleet.Token) fleet.PermissionSet { return a.view().TokenPermissions(t) }

// require rejects a token that lacks p. An empty permission is always denied.
func (a *API) require(t fleet.Token, p fleet.Permission) error {
	if p == "" || !a.permissions(t).Has(p) {
		return fleet.NewError(fleet.ErrDenied, "permission", "the token lacks the permission %q: ask an administrator for a role that grants it", string(p))
	}
	return nil
}

// requireAll prevents privilege escalation: it rejects a caller that lacks any of the needed permissions.
func (a *API) requireAll(ctx context.Context, action string, needed fleet.PermissionSet) error {
	missing := a.permissions(callerOf(ctx).token).Missing(needed)
	if len(missing) == 0 {
		return nil
	}
	names := make([]string, len(missing))
	for i, p := range missing {
		names[i] = string(p)
	}
	return fleet.NewError(fleet.ErrDenied, "permission", "%s requires permissions that this token does not have: %s", action, strings.Join(names, ", "))
}

// isTokenActive reports whether t is unexpired and its owner, if any, is enabled.
func isTokenActive(v *state.View, t fleet.Token, now time.Time) bool {
	if t.Expired(now) {
		return false
	}
	if t.Owner == "" {
		return true
	}
	u, ok := v.User(t.Owner)
	return ok && !u.Spec.Disabled
}

// checkTokenActive fails if the caller's token has expired or been revoked since authentication.
func (a *API) checkTokenActive(ctx context.Context) error {
	if id := callerOf(ctx).token.ID; id != "" {
		if _, ok := a.activeToken(id); !ok {
			return errTokenRevoked
		}
	}
	return nil
}

// activeToken returns the current version of a token and whether it is still active.
func (a *API) activeToken(id fleet.TokenID) (fleet.Token, bool) {
	v := a.view()
	rec, ok := v.Token(id)
	return rec.Token, ok && isTokenActive(v, rec.Token, a.o.Now())
}
