package api

import (
	"context"
	"net/http"

	"github.com/edgefleet/edgefleet/controlplane/api/server"
	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/command"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func (a *API) registerApprovals() {
	server.Handle(a.Server, server.Operation{
		ID: "approval-list", Tag: tagApprovals,
		Method: http.MethodGet, Path: "/v1/approvals",
		Scope: server.Operators, Permission: fleet.PermUsersRead, Duty: fleet.DutyAccess,
		Watch:   []state.Table{state.Approvals},
		Summary: "List approval requests",
	}, a.approvalList)
	server.Handle(a.Server, server.Operation{
		ID: "approval-show", Tag: tagApprovals,
		Method: http.MethodGet, Path: "/v1/approvals/{id}",
		Scope: server.Operators, Permission: fleet.PermUsersRead, Duty: fleet.DutyAccess,
		Watch:   []state.Table{state.Approvals},
		Summary: "Get an approval request",
	}, a.approvalShow)
	server.Handle(a.Server, server.Operation{
		ID: "approval-approve", Tag: tagApprovals,
		Method: http.MethodPost, Path: "/v1/approvals/{id}/approve",
		Scope: server.Operators, Permission: fleet.PermApprovalsDecide, Duty: fleet.DutyAccess,
		Audit: command.TypeApprovalDecide, NoIdempotencyKey: true, Status: http.StatusOK,
		Summary: "Approve and execute another user's request",
	}, a.approvalApprove)
	server.Handle(a.Server, server.Operation{
		ID: "approval-deny", Tag: tagApprovals,
		Method: http.MethodPost, Path: "/v1/approvals/{id}/deny",
		Scope: server.Operators, Permission: fleet.PermSelf, Duty: fleet.DutyAccess,
		Audit: command.TypeApprovalDecide, Status: http.StatusOK,
		Summary: "Deny another user's request, or withdraw your own",
	}, a.approvalDeny)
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
	c := server.CallerOf(ctx)
	if c.Token.Owner == "" || ap.Requester != c.Token.Owner {
		if err := a.Require(c.Token, fleet.PermApprovalsDecide); err != nil {
			return nil, err
		}
	}
	ap, err = propose[fleet.Approval](ctx, a, command.ApprovalDecide{ID: ap.ID, By: c.Token.Owner})
	return &approvalBody{Body: ap}, err
}

// approvalApprove records the approval and then executes the request on behalf of both users. If the member stops in
// between, the approver can repeat the call, and the request still executes at most once.
func (a *API) approvalApprove(ctx context.Context, in *IDPath) (*approvalBody, error) {
	ap, err := a.approval(in.ID)
	if err != nil {
		return nil, err
	}
	c := server.CallerOf(ctx)
	op, known := a.Lookup(ap.Operation)
	switch {
	case !c.Token.IsPersonal():
		return nil, server.PersonalTokenError("approved")
	case !known:
		return nil, fleet.NewError(fleet.ErrConflict, "approval",
			"this member does not support the operation %s: it may run an older version than the member that received the request",
			ap.Operation)
	}
	if err := a.Authorize(op, server.Caller{Token: c.Token}, ""); err != nil {
		return nil, err
	}
	if ap.State != fleet.ApprovalApproved || ap.Approver != c.Token.Owner {
		ap, err = propose[fleet.Approval](ctx, a, command.ApprovalDecide{ID: ap.ID, Approve: true, By: c.Token.Owner})
		if err != nil {
			return nil, err
		}
	}
	if op.UploadLimit == 0 { // an upload runs when the requester sends it again
		err = a.executeApproved(ctx, op, ap, c)
	}
	if err != nil {
		return nil, err
	}
	ap, err = a.approval(in.ID)
	return &approvalBody{Body: ap}, err
}

// executeApproved runs the stored request as the requester, who must still be authorized, and records the approver. If
// the request fails, the failure is stored in the approval instead of being returned.
func (a *API) executeApproved(ctx context.Context, op server.Operation, ap fleet.Approval, approver server.Caller) error {
	var failure string
	requester, ok := a.ActiveToken(ap.Token)
	switch {
	case !ok || requester.Owner != ap.Requester:
		failure = "the requester's token has expired or was revoked: submit the request again"
	case op.Audit == 0: // no command will mark the approval as used, so mark it first to run at most once
		if err := a.finishApproval(ctx, ap.ID, ""); err != nil {
			return err
		}
		fallthrough
	default:
		failure = a.ServeApproved(ctx, ap, server.Caller{
			Token: requester, Reason: ap.Reason, Source: approver.Source, RequestID: approver.RequestID,
			Approval: ap.ID, ApprovedBy: approver.Token.Owner,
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
