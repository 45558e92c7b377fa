package fleet

import (
	"fmt"
	"hash/crc32"
	"strings"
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

// TokenPrefix is the prefix of every API token, which has the form eft1.<id>.<secret><checksum>. Secret scanners can
// match tokens with eft1\.tok-[0-9a-f]{16}\.[A-Za-z0-9_-]{43}[0-9a-f]{8}.
const TokenPrefix = "eft1"

const (
	// secretLength is the length of 256 random bits in unpadded base64url.
	secretLength = 43
	// checksumLength is the length of the hex-encoded CRC-32 (IEEE) of the preceding text.
	checksumLength = 8
	maxTokenText   = 256
)

// FormatToken returns the text form of a token, including its checksum.
func FormatToken(id TokenID, secret string) string {
	s := TokenPrefix + "." + string(id) + "." + secret
	return s + checksum(s)
}

func checksum(s string) string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(s))) }

// ParseToken splits a token into its ID and secret. It verifies the syntax and checksum, so typos are detected offline.
func ParseToken(text string) (id TokenID, secret string, err error) {
	parts := strings.Split(text, ".")
	if len(text) > maxTokenText || len(parts) != 3 || parts[0] != TokenPrefix || !validID(parts[1]) {
		return "", "", NewError(ErrUnauthenticated, "token",
			"not an API token: a token starts with %s. and has three parts", TokenPrefix)
	}
	if len(parts[2]) != secretLength+checksumLength {
		return "", "", NewError(ErrUnauthenticated, "token",
			"the API token is truncated or has trailing characters: copy it again")
	}
	end := len(text) - checksumLength
	if checksum(text[:end]) != text[end:] {
		return "", "", NewError(ErrUnauthenticated, "token",
			"the API token is mistyped: its checksum does not match; copy it again")
	}
	return TokenID(parts[1]), parts[2][:secretLength], nil
}

// HasBadChecksum reports whether text has the form of a token but fails to parse, typically because of a typo.
func HasBadChecksum(text string) bool {
	i := strings.LastIndexByte(text, '.')
	_, _, err := ParseToken(text)
	return err != nil && strings.HasPrefix(text, TokenPrefix+".") && len(text)-i-1 == secretLength+checksumLength
}

// Expired reports whether t has expired at now.
func (t Token) Expired(now time.Time) bool { return !t.ExpiresAt.IsZero() && !now.Before(t.ExpiresAt) }

// IdleSince reports whether t was neither used nor created since the given time.
func (t Token) IdleSince(since time.Time) bool { return later(t.LastUsedAt, t.CreatedAt).Before(since) }

// IsPersonal reports whether t was created by its owner, so that no other user has seen the secret. Two-person approval
// accepts only personal tokens.
func (t Token) IsPersonal() bool { return t.Owner != "" && t.CreatedBy == t.Owner }

func (t Token) validateAccess() error {
	if t.Owner != "" {
		if _, tenant := t.Owner.Split(); tenant != t.Tenant {
			return Invalid("owner", "user %s is outside the token's scope", t.Owner)
		}
	}
	return validatePermissions(t.Permissions, t.Tenant)
}
