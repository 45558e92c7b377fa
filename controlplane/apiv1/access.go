package apiv1

import (
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Request and response bodies for users, roles and API tokens.
type (
	// UserCreate is the request to create a user.
	UserCreate struct {
		ID   string `json:"id" maxLength:"63" doc:"User name, unique within the scope: 1 to 63 characters of a-z, 0-9 and '-'." example:"alice"`
		Name string `json:"name,omitempty" doc:"Display name."`
		// Email is the user's email address.
		Email string           `json:"email,omitempty" example:"alice@example.com"`
		Roles []fleet.RoleName `json:"roles" doc:"Role names: administrator, analyst, read_only, api_developer, deploy, or a custom role."`
	}
	// UserUpdate is the request to update a user. Omitted fields are unchanged.
	UserUpdate struct {
		// Name is the new display name.
		Name *string `json:"name,omitempty"`
		// Email is the new email address.
		Email *string `json:"email,omitempty"`
		// Roles is the complete new list of roles.
		Roles *[]fleet.RoleName `json:"roles,omitempty"`
	}
	// UserRevoked is a user whose tokens were revoked, with the members that confirmed the revocation.
	UserRevoked struct {
		fleet.User
		Settled
	}
	// Settled lists the members that confirmed a change before the response was sent.
	Settled struct {
		// Confirmed is the list of members that have applied the change.
		Confirmed []fleet.MemberID `json:"confirmed"`
		// Unconfirmed is the list of members that did not respond in time. They apply the change as soon as they regain
		// contact with the leader.
		Unconfirmed []fleet.MemberID `json:"unconfirmed"`
	}
	// Settle is the request for a member to wait until it has applied a log index.
	Settle struct {
		// Index is the Raft log index to wait for.
		Index uint64 `json:"index"`
	}

	// RoleCreate is the request to create a custom role.
	RoleCreate struct {
		// Name is the role name, unique within the scope.
		Name    fleet.RoleName `json:"name" example:"responder"`
		Comment string         `json:"comment,omitempty" maxLength:"256" doc:"Purpose of the role."`
		// Permissions is the list of permissions that the role grants.
		Permissions []fleet.Permission `json:"permissions" maxItems:"64"`
	}
	// Role is a built-in or custom role.
	Role struct {
		// Name is the role name.
		Name fleet.RoleName `json:"name"`
		// Builtin reports whether the role is predefined.
		Builtin bool `json:"builtin"`
		// Tenant is the tenant that owns a custom role. It is empty for operator roles.
		Tenant fleet.TenantID `json:"tenant,omitempty"`
		// Comment is the purpose of the role.
		Comment string `json:"comment,omitempty"`
		// Permissions is the list of permissions that the role grants.
		Permissions []fleet.Permission `json:"permissions"`
	}

	// TokenCreate is the request to create an API token.
	TokenCreate struct {
		Comment     string             `json:"comment,omitempty" maxLength:"256" doc:"Purpose of the token."`
		User        string             `json:"user,omitempty" maxLength:"63" doc:"Name of the user who owns the token. Omit to create a service token."`
		Permissions []fleet.Permission `json:"permissions,omitempty" maxItems:"64" doc:"Restricts the token to these permissions."`
		TTL         string             `json:"ttl,omitempty" doc:"Lifetime, such as 720h. Defaults to 2160h for a user's token and to no expiry for a service token."`
	}
	// TokenCreated is a new API token with its secret, which is returned only once.
	TokenCreated struct {
		fleet.Token
		Secret string `json:"token,omitempty" doc:"The bearer token. It is returned only once."`
		Note   string `json:"note,omitempty" doc:"Explains why the secret is omitted from an idempotent replay."`
	}
	// TokenRotate is the request to replace the caller's token.
	TokenRotate struct {
		TTL string `json:"ttl,omitempty" doc:"Lifetime of the new token. The old token's lifetime is the default and, if that token expires, the maximum."`
	}
	// TokenUses reports recent token usage to the leader.
	TokenUses struct {
		// Uses is the list of last-use times.
		Uses []TokenUse `json:"uses" maxItems:"10000"`
	}
	// TokenUse is the last use of a token.
	TokenUse struct {
		// ID is the token ID.
		ID fleet.TokenID `json:"id"`
		// At is the time of the last use.
		At time.Time `json:"at"`
	}

	// AccessUpdate is the request to update an access policy. Omitted fields are unchanged.
	AccessUpdate struct {
		TwoPersonApproval *bool `json:"two_person_approval,omitempty" doc:"Whether high-risk operations require two-person approval."`
		MaxTokenDays      *int  `json:"max_token_days,omitempty" doc:"Maximum lifetime of a user's token, in days."`
	}

	// Whoami describes the caller's token and its permissions.
	Whoami struct {
		// Token is the token that authenticated the request.
		Token fleet.Token `json:"token"`
		// Party is the caller's party in the shared-responsibility model: vendor or client.
		Party fleet.Party `json:"party"`
		// User is the token's owner. It is omitted for a service token.
		User        *fleet.User        `json:"user,omitempty"`
		Permissions []fleet.Permission `json:"permissions" doc:"Effective permissions of the token within its scope."`
	}
)

// PendingApprovalError is returned when a request requires two-person approval. Nothing has been changed yet.
type PendingApprovalError struct{ fleet.Approval }

// Error tells the user how to get the request approved.
func (h *PendingApprovalError) Error() string {
	return fmt.Sprintf("nothing changed: the request requires two-person approval; before %s, another administrator must "+
		"run 'fleetctl approval approve %s'", h.ExpiresAt.Format("2006-01-02 15:04 MST"), h.ID)
}

// Unwrap returns fleet.ErrDenied.
func (h *PendingApprovalError) Unwrap() error { return fleet.ErrDenied }
