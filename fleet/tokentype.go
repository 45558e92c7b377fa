package fleet

import (
	"time"
)

// Role is the scope of an API token.
type Role string

// Token scopes. User roles and permissions further restrict them.
const (
	// RoleOperator acts for the vendor on all objects.
	RoleOperator Role = "operator"
	// RoleTenant acts for a client on that tenant's objects only.
	RoleTenant Role = "tenant"
)

// Token is an API token. Its secret is returned once, and only the hash is stored.
type Token struct {
	// ID is the public identifier of the token.
	ID TokenID `json:"id"`
	// Role is the scope of the token: operator or tenant.
	Role Role `json:"role"`
	// Tenant is the tenant that the token is scoped to. It is empty for operator tokens.
	Tenant TenantID `json:"tenant,omitempty"`
	// Comment is the purpose of the token.
	Comment string `json:"comment,omitempty"`
	// Owner is the user who owns the token, or empty for a service token. The token never exceeds the owner's
	// permissions and is revoked with the owner.
	Owner UserID `json:"owner,omitempty"`
	// Permissions is the list of permissions that the token is restricted to. Empty means all of the owner's
	// permissions, or all in scope for a service token.
	Permissions []Permission `json:"permissions,omitempty"`
	// ExpiresAt is when the token expires. It is omitted if the token never expires.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	// LastUsedAt is when the token was last used, accurate to a few minutes.
	LastUsedAt time.Time `json:"last_used_at,omitzero"`
	// CreatedBy is the user who created the token and first saw its secret.
	CreatedBy UserID `json:"created_by,omitempty"`
	Meta
}

// Validate checks the invariants of t.
func (t Token) Validate() error {
	if err := ValidateID("token", t.ID); err != nil {
		return err
	}
	if len(t.Comment) > MaxCommentLength {
		return NewError(ErrTooLarge, "comment", "the comment has %d bytes; the limit is %d", len(t.Comment), MaxCommentLength)
	}
	switch t.Role {
	case RoleOperator:
		if t.Tenant != "" {
			return Invalid("tenant", "an operator token cannot have a tenant")
		}
	case RoleTenant:
		if err := ValidateID("tenant", t.Tenant); err != nil {
			return err
		}
	default:
		return Invalid("role", "%q is not a role: use operator or tenant", string(t.Role))
	}
	return t.validateAccess()
}

// Party returns the side of the shared-responsibility table that t acts for.
func (t Token) Party() Party {
	if t.Role == RoleOperator {
		return Vendor
	}
	return Client
}
