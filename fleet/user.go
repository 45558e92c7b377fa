package fleet

import (
	"net/mail"
	"slices"
	"strings"
	"time"
)

// UserID identifies a user: "alice" in the vendor scope, or "alice@acme" in the tenant acme. It appears in the audit
// log and never changes.
type UserID string

// NewUserID returns the ID of the named user in the scope of tenant.
func NewUserID(name string, tenant TenantID) UserID {
	if tenant == "" {
		return UserID(name)
	}
	return UserID(name + "@" + string(tenant))
}

// Split returns the name and tenant of u. The tenant is empty for vendor users.
func (u UserID) Split() (name string, tenant TenantID) {
	name, t, _ := strings.Cut(string(u), "@")
	return name, TenantID(t)
}

// OwnerUser is the user who owns the first operator token.
const OwnerUser UserID = "owner"

// Limits on users, roles and tokens.
const (
	MaxUsersPerScope = 5_000
	MaxRolesPerScope = 100
	MaxRolesPerUser  = 16
	MaxTokensPerUser = 100
	// MaxServiceTokens is the maximum number of tokens without an owner per scope.
	MaxServiceTokens = 5_000
)

// User is a human API user who authenticates with personal tokens.
type User struct {
	// ID is the user's name, followed by @tenant for tenant users.
	ID UserID `json:"id"`
	// Tenant is the scope of the user's roles. Empty means the vendor scope.
	Tenant TenantID `json:"tenant,omitempty"`
	// Spec is the administrator-defined configuration.
	Spec UserSpec `json:"spec"`
	// Activated reports whether the user has ever had a personal token. Before activation, a token created by another
	// user becomes personal when it is rotated. After activation, such a token never becomes personal, which prevents
	// impersonation.
	Activated bool `json:"activated,omitempty"`
	// IntroducedBy is the user who created this user's first token while two-person approval was enabled. The two users
	// cannot approve each other's requests.
	IntroducedBy UserID `json:"introduced_by,omitempty"`
	// LastSeenAt is when any of the user's tokens was last used, accurate to a few minutes.
	LastSeenAt time.Time `json:"last_seen_at,omitzero"`
	Meta
}

// UserSpec is the administrator-defined configuration of a user.
type UserSpec struct {
	// Name is the display name, at most 128 bytes.
	Name string `json:"name,omitempty"`
	// Email is the contact address.
	Email string `json:"email,omitempty"`
	// Roles is the list of roles granted in the user's scope.
	Roles []RoleName `json:"roles"`
	// Disabled reports whether all of the user's tokens are suspended.
	Disabled bool `json:"disabled,omitempty"`
}

// Validate checks the invariants of u. The state machine checks that the roles exist.
func (u User) Validate() error {
	name, tenant := u.ID.Split()
	if err := ValidateID("user", name); err != nil {
		return err
	}
	if tenant != u.Tenant || u.ID != NewUserID(name, tenant) {
		return Invalid("user", "user %q does not belong to tenant %q", string(u.ID), string(u.Tenant))
	}
	if len(u.Spec.Name) > 128 || strings.ContainsFunc(u.Spec.Name, func(r rune) bool { return r < ' ' }) {
		return Invalid("name", "the name has %d bytes; use at most 128, on one line", len(u.Spec.Name))
	}
	if u.Spec.Email != "" {
		if a, err := mail.ParseAddress(u.Spec.Email); err != nil || a.Address != u.Spec.Email || len(u.Spec.Email) > 254 {
			return Invalid("email", "invalid email address %.64q: use a form such as alice@example.com", u.Spec.Email)
		}
	}
	if len(u.Spec.Roles) > MaxRolesPerUser {
		return NewError(ErrTooLarge, "roles", "%d roles; the limit is %d", len(u.Spec.Roles), MaxRolesPerUser)
	}
	for i, r := range u.Spec.Roles {
		if slices.Contains(u.Spec.Roles[:i], r) {
			return Invalid("roles", "role %q is listed twice", string(r))
		}
	}
	return nil
}

// IdleSince reports whether u was neither active nor created since the given time.
func (u User) IdleSince(since time.Time) bool { return later(u.LastSeenAt, u.CreatedAt).Before(since) }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// CustomRole is a named set of permissions in one scope.
type CustomRole struct {
	// Key is the role's name, followed by @tenant for tenant roles.
	Key string `json:"key"`
	// Name is the name of the role, unique within its scope.
	Name RoleName `json:"name"`
	// Tenant is the scope of the role. Empty means the vendor scope.
	Tenant TenantID `json:"tenant,omitempty"`
	// Comment is the purpose of the role.
	Comment string `json:"comment,omitempty"`
	// Permissions is the sorted list of permissions that the role grants.
	Permissions []Permission `json:"permissions"`
	Meta
}

// RoleKey returns the key of a custom role.
func RoleKey(name RoleName, tenant TenantID) string { return string(NewUserID(string(name), tenant)) }

// Validate checks the invariants of r.
func (r CustomRole) Validate() error {
	if err := ValidateID("name", r.Name); err != nil {
		return err
	}
	if _, taken := BuiltinPermissions(r.Name); taken {
		return NewError(ErrConflict, "name", "%s is a built-in role: choose another name", r.Name)
	}
	if r.Key != RoleKey(r.Name, r.Tenant) {
		return Invalid("key", "the role's key must be %q, not %q", RoleKey(r.Name, r.Tenant), r.Key)
	}
	if len(r.Comment) > MaxCommentLength {
		return NewError(ErrTooLarge, "comment", "the comment has %d bytes; the limit is %d", len(r.Comment), MaxCommentLength)
	}
	if len(r.Permissions) == 0 {
		return Invalid("permissions", "a role needs at least one permission")
	}
	return validatePermissions(r.Permissions, r.Tenant)
}

// validatePermissions checks that ps is sorted, has no duplicates, and is valid in the scope of tenant.
func validatePermissions(ps []Permission, tenant TenantID) error {
	for i, p := range ps {
		if err := p.Validate(); err != nil {
			return err
		}
		if i > 0 && ps[i-1] >= p {
			return Invalid("permissions", "permissions must be sorted and unique")
		}
		if tenant != "" && slices.Contains(vendorOnly, p) {
			return Invalid("permissions", "permission %q is not available in a tenant scope", string(p))
		}
	}
	return nil
}

// AccessPolicy is the cluster-wide access control policy.
type AccessPolicy struct {
	// ID is always "access".
	ID string `json:"id"`
	// TwoPersonApproval reports whether sensitive operations need approval by a second user.
	TwoPersonApproval bool `json:"two_person_approval"`
	// MaxTokenDays is the maximum lifetime of a user's token in days, from 1 to 3650.
	MaxTokenDays int `json:"max_token_days"`
	Meta
}

// AccessID is the ID of the singleton AccessPolicy.
const AccessID = "access"

// DefaultTokenLifetime is the lifetime of a user's token if none is requested.
const DefaultTokenLifetime = 90 * 24 * time.Hour

// DefaultAccess returns the policy that applies until an administrator changes it.
func DefaultAccess() AccessPolicy { return AccessPolicy{ID: AccessID, MaxTokenDays: 365} }

// Validate checks the invariants of p.
func (p AccessPolicy) Validate() error {
	if p.ID != AccessID {
		return Invalid("id", "the access policy ID must be %q", AccessID)
	}
	if p.MaxTokenDays < 1 || p.MaxTokenDays > 3650 {
		return Invalid("max_token_days", "maximum token lifetime of %d days is out of range: use 1 to 3650", p.MaxTokenDays)
	}
	return nil
}

// MaxTokenLifetime returns MaxTokenDays as a duration.
func (p AccessPolicy) MaxTokenLifetime() time.Duration {
	return time.Duration(p.MaxTokenDays) * 24 * time.Hour
}

// IsPrivileged reports whether s allows managing other users' access or the cluster's membership. It is meaningful only
// in the vendor scope.
func IsPrivileged(s PermissionSet) bool {
	return s[PermUsersWrite] || s[PermApprovalsDecide] || s[PermClusterOperate] || s[PermTokensWrite]
}

// ApprovalID identifies a request that needs two-person approval.
type ApprovalID string

// ApprovalState is the state of an approval.
type ApprovalState string

// Approval states. The transitions are pending → approved → executed | failed, and pending → denied. A pending
// approval expires at its deadline and can no longer be decided.
const (
	ApprovalPending  ApprovalState = "pending"
	ApprovalApproved ApprovalState = "approved"
	ApprovalExecuted ApprovalState = "executed"
	ApprovalFailed   ApprovalState = "failed"
	ApprovalDenied   ApprovalState = "denied"
)

// Approval limits.
const (
	// ApprovalLifetime is how long an approval can be decided.
	ApprovalLifetime = 24 * time.Hour
	// MaxApprovals is the maximum number of stored approvals. The oldest decided or expired approvals are evicted
	// first.
	MaxApprovals = 1_000
	// MaxPendingApprovals is the maximum number of pending approvals.
	MaxPendingApprovals = 100
	// MaxApprovalBody is the maximum size of the stored request body in bytes.
	MaxApprovalBody = 64 << 10
)

// Approval is an API request that a second user must approve. After approval, the control plane executes the request
// once on behalf of both users.
type Approval struct {
	// ID is the identifier of the approval.
	ID ApprovalID `json:"id"`
	// State is pending, approved, executed, failed or denied.
	State ApprovalState `json:"state"`
	// Operation is the API operation ID of the request.
	Operation string `json:"operation"`
	// Method is the HTTP method of the request.
	Method string `json:"method"`
	// Path is the path of the request, including the query.
	Path string `json:"path"`
	// Body is the body of the request.
	Body string `json:"body,omitempty"`
	// IfMatch is the If-Match header of the request.
	IfMatch string `json:"if_match,omitempty"`
	// Requester is the user who sent the request.
	Requester UserID `json:"requester"`
	// Token is the ID of the token that authenticated the request.
	Token TokenID `json:"token"`
	// Reason is the requester's justification.
	Reason string `json:"reason,omitempty"`
	// ExpiresAt is the deadline for deciding and executing the request.
	ExpiresAt time.Time `json:"expires_at"`
	// Approver is the user who approved or denied the request.
	Approver UserID `json:"approver,omitempty"`
	// DecidedAt is the time of the decision.
	DecidedAt time.Time `json:"decided_at,omitzero"`
	// RequestID is the ID of the API request that executed the approved operation.
	RequestID string `json:"request_id,omitempty"`
	// Detail is the explanation of an unsuccessful outcome.
	Detail string `json:"detail,omitempty"`
	Meta
}

// IsOpen reports whether the approval is pending and has not expired.
func (a Approval) IsOpen(now time.Time) bool {
	return a.State == ApprovalPending && now.Before(a.ExpiresAt)
}

// Validate checks the invariants of a.
func (a Approval) Validate() error {
	if err := ValidateID("approval", a.ID); err != nil {
		return err
	}
	switch {
	case a.Requester == "":
		return Invalid("requester", "the requester is required")
	case a.Operation == "" || a.Method == "" || a.Path == "":
		return Invalid("operation", "the operation, method and path are required")
	case len(a.Body) > MaxApprovalBody || len(a.Path) > 2048, len(a.IfMatch) > 64:
		return NewError(ErrTooLarge, "body",
			"the request has %d bytes; the limit for requests that need approval is %d", len(a.Body), MaxApprovalBody)
	case len(a.Reason) > MaxCommentLength:
		return NewError(ErrTooLarge, "reason", "the reason has %d bytes; the limit is %d", len(a.Reason), MaxCommentLength)
	}
	return nil
}
