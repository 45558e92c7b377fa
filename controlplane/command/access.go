package command

import (
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// Commands that manage users, roles, tokens and approvals.
type (
	// UserPut creates or updates a user. The result is a fleet.User.
	UserPut struct {
		Put
		ID     fleet.UserID   `json:"id"`
		Tenant fleet.TenantID `json:"tenant,omitempty"`
		Spec   fleet.UserSpec `json:"spec"`
		// Activated is set only for the first user of a cluster.
		Activated bool `json:"activated,omitempty"`
	}
	// UserDelete deletes a user and their tokens.
	UserDelete struct {
		ID         fleet.UserID `json:"id"`
		IfRevision uint64       `json:"if_revision,omitempty"`
	}
	// RolePut creates a custom role. The result is a fleet.CustomRole.
	RolePut struct {
		Role fleet.CustomRole `json:"role"`
	}
	// RoleDelete deletes a custom role that is not assigned to any user.
	RoleDelete struct {
		Key string `json:"key"`
	}
	// TokenIssue creates an API token and revokes the token that it replaces, if any. The result is a fleet.Token.
	TokenIssue struct {
		Token    fleet.TokenRecord `json:"token"`
		Replaces fleet.TokenID     `json:"replaces,omitempty"`
		// IntroducedBy is recorded on the owner if this becomes their first personal token. It is set only while
		// two-person approval is enabled.
		IntroducedBy fleet.UserID `json:"introduced_by,omitempty"`
	}
	// TokensUsed records when tokens were last used. Unknown tokens are ignored. It is not audited.
	TokensUsed struct {
		Uses []TokenUse `json:"uses"`
	}
	// TokenUse is the last use of a token.
	TokenUse struct {
		ID fleet.TokenID `json:"id"`
		At time.Time     `json:"at"`
	}
	// AccessPut updates the access policy. The result is a fleet.AccessPolicy.
	AccessPut struct {
		IfRevision uint64             `json:"if_revision,omitempty"`
		Policy     fleet.AccessPolicy `json:"policy"`
	}
	// ApprovalPut stores a request that needs approval by a second user. The result is a fleet.Approval.
	ApprovalPut struct {
		Approval fleet.Approval `json:"approval"`
	}
	// ApprovalDecide approves or denies a pending request. The result is a fleet.Approval.
	ApprovalDecide struct {
		ID      fleet.ApprovalID `json:"id"`
		Approve bool             `json:"approve"`
		By      fleet.UserID     `json:"by"`
	}
	// ApprovalFinish records the outcome of an approved request. It is needed only if the request proposed no command
	// that marked the approval as executed. The result is a fleet.Approval.
	ApprovalFinish struct {
		ID     fleet.ApprovalID `json:"id"`
		Failed bool             `json:"failed,omitempty"`
		Detail string           `json:"detail,omitempty"`
	}
)

// Type implements Body.
func (UserPut) Type() Type { return TypeUserPut }

// Type implements Body.
func (UserDelete) Type() Type { return TypeUserDelete }

// Type implements Body.
func (RolePut) Type() Type { return TypeRolePut }

// Type implements Body.
func (RoleDelete) Type() Type { return TypeRoleDelete }

// Type implements Body.
func (TokenIssue) Type() Type { return TypeTokenIssue }

// Type implements Body.
func (TokensUsed) Type() Type { return TypeTokensUsed }

// Type implements Body.
func (AccessPut) Type() Type { return TypeAccessPut }

// Type implements Body.
func (ApprovalPut) Type() Type { return TypeApprovalPut }

// Type implements Body.
func (ApprovalDecide) Type() Type { return TypeApprovalDecide }

// Type implements Body.
func (ApprovalFinish) Type() Type { return TypeApprovalFinish }
