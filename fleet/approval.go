package fleet

import "time"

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
		return NewError(ErrTooLarge, "body", "the request has %d bytes; the limit for requests that need approval is %d", len(a.Body), MaxApprovalBody)
	case len(a.Reason) > MaxCommentLength:
		return NewError(ErrTooLarge, "reason", "the reason has %d bytes; the limit is %d", len(a.Reason), MaxCommentLength)
	}
	return nil
}
