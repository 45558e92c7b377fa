package api

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/rollout"
)

// needsApproval maps the operations subject to two-person approval to a predicate on the request. Revoking access is
// deliberately absent, so that it takes effect immediately.
var needsApproval = map[string]func(a *API, in any) bool{
	"cluster-member-remove": always,
	"access-update":         always,
	"snapshot-restore":      always,
	"kek-rotate":            always,
	"operator-user-create": func(a *API, in any) bool {
		i, ok := in.(*Input[apiv1.UserCreate])
		return ok && a.isPrivileged(i.Body.Roles)
	},
	"operator-user-update": func(a *API, in any) bool {
		i, ok := in.(*OperatorUserUpdateInput)
		return ok && i.Body.Roles != nil && a.isPrivileged(*i.Body.Roles)
	},
	"operator-user-enable": func(a *API, in any) bool {
		i, ok := in.(*IDPath)
		if !ok {
			return false
		}
		u, _ := a.view().User(fleet.UserID(i.ID))
		return a.isPrivileged(u.Spec.Roles)
	},
	"rollout-start": func(_ *API, in any) bool {
		i, ok := in.(*Input[apiv1.RolloutStart])
		return ok && i.Body.Emergency // reaches all nodes within minutes
	},
	"rollout-action": func(a *API, in any) bool {
		i, ok := in.(*RolloutActionInput)
		if !ok || rollout.Action(i.Body.Action) != rollout.ActionPromote {
			return false
		}
		r, _ := a.view().NodeRollout(fleet.RolloutID(i.ID))
		return i.Body.Waves > r.Wave+1 && r.Owner != fleet.Client // skips more than the current wave
	},
	"rollout-policy-update": func(a *API, in any) bool {
		i, ok := in.(*RolloutPolicyInput)
		return ok && i.Body.IsFasterThanEmergency(len(a.view().NodesOf(fleet.GroupName(i.Name))))
	},
	"operator-role-create": func(_ *API, in any) bool {
		i, ok := in.(*Input[apiv1.RoleCreate])
		return ok && fleet.IsPrivileged(fleet.NewPermissionSet(i.Body.Permissions...))
	},
}

func always(*API, any) bool { return true }

// isPrivileged reports whether the given operator roles can manage access or cluster membership.
func (a *API) isPrivileged(roles []fleet.RoleName) bool {
	return fleet.IsPrivileged(a.view().RolePermissions("", roles...))
}

// pendingApprovalError produces a 202 response with the pending approval.
type pendingApprovalError struct{ fleet.Approval }

// Error implements error.
func (h pendingApprovalError) Error() string { return "approval " + string(h.ID) + " is pending" }

// GetStatus implements huma.StatusError.
func (pendingApprovalError) GetStatus() int { return http.StatusAccepted }

// requireApproval stores a request that needs two-person approval and returns a pendingApprovalError. If it returns no
// error, the request proceeds with the returned context.
func (a *API) requireApproval(ctx context.Context, op operation, in any) (context.Context, error) {
	applies, listed := needsApproval[op.id]
	c := callerOf(ctx)
	if !listed || c.approval != "" || !a.view().Access().TwoPersonApproval || !applies(a, in) {
		return ctx, nil
	}
	if !c.token.IsPersonal() {
		return ctx, personalTokenError("requested")
	}
	ap := fleet.Approval{
		ID: fleet.ApprovalID(newID("ap")), Operation: op.id, Method: c.request.Method, Path: c.request.URL.RequestURI(), Reason: c.reason,
		IfMatch: c.request.Header.Get(headerIfMatch), Requester: c.token.Owner, Token: c.token.ID, ExpiresAt: a.o.Now().UTC().Add(fleet.ApprovalLifetime),
	}
	var err error
	if ap.Body, err = c.approvalPayload(op, in); err != nil {
		return ctx, err
	}
	existing, found := a.findOpenApproval(ap)
	switch {
	case found && existing.State == fleet.ApprovalPending:
		return ctx, pendingApprovalError{existing}
	case found && op.upload > 0:
		return context.WithValue(ctx, uploadApprovalKey{}, existing), nil
	}
	obj, err := a.o.Consensus.Propose(ctx, a.header(ctx), command.ApprovalPut{Approval: ap})
	if err != nil {
		return ctx, err
	}
	created, _ := obj.(fleet.Approval)
	return ctx, pendingApprovalError{created}
}

// approvalPayload returns the body to store in an approval: the whole body, or the digest of an upload.
func (c caller) approvalPayload(op operation, in any) (string, error) {
	if op.upload > 0 {
		return uploadDigest(in)
	}
	if c.request.GetBody == nil {
		return "", nil
	}
	rd, err := c.request.GetBody()
	if err != nil {
		return "", err
	}
	b, err := io.ReadAll(rd)
	if err != nil {
		return "", fmt.Errorf("reread request body: %w", err)
	}
	return string(b), nil
}

// findOpenApproval returns an unexpired pending or approved request from the same user that matches like.
func (a *API) findOpenApproval(like fleet.Approval) (fleet.Approval, bool) {
	now := a.o.Now()
	for _, ap := range a.view().Approvals() {
		same := ap.Operation == like.Operation && ap.Method == like.Method && ap.Path == like.Path && ap.Body == like.Body && ap.IfMatch == like.IfMatch
		open := ap.State == fleet.ApprovalPending || ap.State == fleet.ApprovalApproved
		if same && open && ap.Requester == like.Requester && now.Before(ap.ExpiresAt) {
			return ap, true
		}
	}
	return fleet.Approval{}, false
}

func personalTokenError(verb string) error {
	return fleet.NewError(fleet.ErrDenied, "token", "two-person approval must be %s with a personal token, not a service token or one that another user "+
		"created for you ('fleetctl token rotate' turns your first token into a personal token)", verb)
}

func (a *API) registerApprovals() {
	handle(a, op("approval-list", http.MethodGet, "/v1/approvals", "List approval requests", operators, fleet.PermUsersRead, fleet.DutyAccess), a.approvalList)
	handle(a, op("approval-show", http.MethodGet, "/v1/approvals/{id}", "Get an approval request", operators, fleet.PermUsersRead, fleet.DutyAccess), a.approvalShow)
	handle(a, op("approval-approve", http.MethodPost, "/v1/approvals/{id}/approve", "Approve and execute another user's request", operators, fleet.PermApprovalsDecide, fleet.DutyAccess).changes(command.TypeApprovalDecide).withoutIdempotencyKey().withStatus(http.StatusOK), a.approvalApprove)
	handle(a, op("approval-deny", http.MethodPost, "/v1/approvals/{id}/deny", "Deny another user's request, or withdraw your own", operators, fleet.PermSelf, fleet.DutyAccess).changes(command.TypeApprovalDecide).withStatus(http.StatusOK), a.approvalDeny)
}

type approvalBody = Body[fleet.Approval]

func (a *API) approvalList(_ context.Context, _ *ReadQuery) (*Body[apiv1.Page[fleet.Approval]], error) {
	out := apiv1.Page[fleet.Approval]{Items: a.view().Approvals()}
	if out.Items == nil {
		out.Items = []fleet.Approval{}
	}
	return &Body[apiv1.Page[fleet.Approval]]{Body: out}, nil
}

func (a *API) approval(id string) (fleet.Approval, error) {
	ap, ok := a.view().Approval(fleet.ApprovalID(id))
	if !ok {
		return ap, fleet.NewError(fleet.ErrNotFound, "approval", "approval %s does not exist", id)
	}
	return ap, nil
}

func (a *API) approvalShow(_ context.Context, in *IDRead) (*approvalBody, error) {
	ap, err := a.approval(in.ID)
	return &approvalBody{Body: ap}, err
}

func (a *API) approvalDeny(ctx context.Context, in *IDPath) (*approvalBody, error) {
	ap, err := a.approval(in.ID)
	if err != nil {
		return nil, err
	}
	c := callerOf(ctx)
	if c.token.Owner == "" || ap.Requester != c.token.Owner {
		if err := a.require(c.token, fleet.PermApprovalsDecide); err != nil {
			return nil, err
		}
	}
	ap, err = propose[fleet.Approval](ctx, a, command.ApprovalDecide{ID: ap.ID, By: c.token.Owner})
	return &approvalBody{Body: ap}, err
}

// approvalApprove records the approval and then executes the request on behalf of both users. If the member stops in
// between, the approver can repeat the call, and the request still executes at most once.
func (a *API) approvalApprove(ctx context.Context, in *IDPath) (*approvalBody, error) {
	ap, err := a.approval(in.ID)
	if err != nil {
		return nil, err
	}
	c := callerOf(ctx)
	op, known := a.operation(ap.Operation)
	switch {
	case !c.token.IsPersonal():
		return nil, personalTokenError("approved")
	case !known:
		return nil, fleet.NewError(fleet.ErrConflict, "approval", "this member does not support the operation %s: it may run an older version than the member that received the request", ap.Operation)
	}
	if err := a.authorize(op, caller{token: c.token}, ""); err != nil {
		return nil, err
	}
	if ap.State != fleet.ApprovalApproved || ap.Approver != c.token.Owner {
		ap, err = propose[fleet.Approval](ctx, a, command.ApprovalDecide{ID: ap.ID, Approve: true, By: c.token.Owner})
		if err != nil {
			return nil, err
		}
	}
	if op.upload == 0 { // the requester repeats an upload
		err = a.executeApproved(ctx, op, ap, c)
	}
	if err != nil {
		return nil, err
	}
	ap, err = a.approval(in.ID)
	return &approvalBody{Body: ap}, err
}

func (a *API) operation(id string) (operation, bool) {
	for _, op := range a.ops {
		if op.id == id {
			return op, true
		}
	}
	return operation{}, false
}

// executeApproved runs the stored request as the requester, who must still be authorized, and records the approver.
func (a *API) executeApproved(ctx context.Context, op operation, ap fleet.Approval, approver caller) error {
	var failure string
	requester, ok := a.activeToken(ap.Token)
	switch {
	case !ok || requester.Owner != ap.Requester:
		failure = "the requester's token has expired or was revoked: submit the request again"
	case op.audit == 0: // no command will mark the approval as used, so mark it first to run at most once
		if err := a.finishApproval(ctx, ap.ID, ""); err != nil {
			return err
		}
		fallthrough
	default:
		failure = a.replay(ctx, ap, caller{
			token: requester, reason: ap.Reason, source: approver.source, requestID: approver.requestID, approval: ap.ID, approvedBy: approver.token.Owner,
		})
	}
	if now, err := a.approval(string(ap.ID)); failure == "" || err != nil || now.State != fleet.ApprovalApproved {
		return err
	}
	return a.finishApproval(ctx, ap.ID, failure)
}

func (a *API) finishApproval(ctx context.Context, id fleet.ApprovalID, failure string) error {
	_, err := propose[any](ctx, a, command.ApprovalFinish{ID: id, Failed: failure != "", Detail: failure})
	return err
}

// replay serves the stored request in process. It returns the failure message, or "" on success.
func (a *API) replay(ctx context.Context, ap fleet.Approval, as caller) string {
	r, err := http.NewRequestWithContext(ctx, ap.Method, ap.Path, bytes.NewReader([]byte(ap.Body)))
	if err != nil {
		return "the stored request cannot be read"
	}
	if ap.Body != "" {
		r.Header.Set("Content-Type", "application/json")
	}
	if ap.IfMatch != "" {
		r.Header.Set(headerIfMatch, ap.IfMatch)
	}
	as.request = r
	w := &replayRecorder{header: http.Header{}, status: http.StatusOK}
	a.mux.ServeHTTP(w, r.WithContext(context.WithValue(ctx, callerKey{}, as)))
	if w.status < 300 {
		return ""
	}
	var p apiv1.Problem
	if json.Unmarshal(w.body.Bytes(), &p) != nil || p.Detail == "" {
		p.Detail = http.StatusText(w.status)
	}
	return fmt.Sprintf("%d: %.500s", w.status, p.Detail)
}

// replayRecorder captures the response to a replayed request.
type replayRecorder struct {
	header http.Header
	status int
	body   bytes.Buffer
}

// Header implements http.ResponseWriter.
func (r *replayRecorder) Header() http.Header { return r.header }

// Write implements http.ResponseWriter.
func (r *replayRecorder) Write(b []byte) (int, error) { return r.body.Write(b) }

// WriteHeader implements http.ResponseWriter.
func (r *replayRecorder) WriteHeader(status int) { r.status = status }

// An upload is too large to store in an approval, so only its digest is stored. After approval the requester uploads
// the same bytes again, which executes the approval.

// uploadDigest returns the approval body for an upload: its SHA-256 in hex, as sha256sum prints it.
func uploadDigest(in any) (string, error) {
	i, ok := in.(*RestoreInput)
	if !ok {
		return "", fmt.Errorf("%T is not an upload that supports approval", in)
	}
	sum, err := contentDigest(i.Digest)
	return fmt.Sprintf(`{"sha256":%q}`, hex.EncodeToString(sum)), err
}

// uploadApprovalKey is the context key of the approval that admitted an upload.
type uploadApprovalKey struct{}

// withUploadApproval returns the context for the command that executes an approved upload. The state machine checks
// that the approval is still valid.
func withUploadApproval(ctx context.Context) context.Context {
	ap, ok := ctx.Value(uploadApprovalKey{}).(fleet.Approval)
	if !ok {
		return ctx
	}
	c := callerOf(ctx)
	c.approval, c.approvedBy = ap.ID, ap.Approver
	return context.WithValue(ctx, callerKey{}, c)
}
