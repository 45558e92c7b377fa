package server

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
)

// ApprovalRule reports whether a request needs two-person approval, given the input of its handler.
type ApprovalRule func(in any) bool

// Always is the ApprovalRule that applies to every request.
func Always(any) bool { return true }

// When returns an ApprovalRule that calls applies with the handler's input. An input that is not an *I always needs
// approval.
func When[I any](applies func(*I) bool) ApprovalRule {
	return func(in any) bool {
		i, ok := in.(*I)
		return !ok || applies(i)
	}
}

// pendingApprovalError produces a 202 response with the pending approval.
type pendingApprovalError struct{ fleet.Approval }

// Error implements error.
func (h pendingApprovalError) Error() string { return "approval " + string(h.ID) + " is pending" }

// GetStatus implements huma.StatusError.
func (pendingApprovalError) GetStatus() int { return http.StatusAccepted }

// requireApproval stores a request that needs two-person approval and returns a pendingApprovalError. If the request
// needs no approval or already has it, the handler must run with the returned context.
func (s *Server) requireApproval(ctx context.Context, op Operation, in any) (context.Context, error) {
	c := CallerOf(ctx)
	if op.Approval == nil || c.Approval != "" || !s.view().Access().TwoPersonApproval || !op.Approval(in) {
		return ctx, nil
	}
	if !c.Token.IsPersonal() {
		return ctx, PersonalTokenError("requested")
	}
	ap := fleet.Approval{
		ID: fleet.ApprovalID("ap-" + randomHex(8)), Operation: op.ID, Method: c.request.Method,
		Path: c.request.URL.RequestURI(), Reason: c.Reason,
		IfMatch: c.request.Header.Get(headerIfMatch), Requester: c.Token.Owner, Token: c.Token.ID,
		ExpiresAt: s.o.Now().UTC().Add(fleet.ApprovalLifetime),
	}
	var err error
	if ap.Body, err = c.approvalPayload(op); err != nil {
		return ctx, err
	}
	existing, found := s.findOpenApproval(ap)
	switch {
	case found && existing.State == fleet.ApprovalPending:
		return ctx, pendingApprovalError{existing}
	case found && op.UploadLimit > 0:
		return context.WithValue(ctx, uploadApprovalKey{}, existing), nil
	}
	obj, err := s.o.Consensus.Propose(ctx, s.CommandHeader(ctx), command.ApprovalPut{Approval: ap})
	if err != nil {
		return ctx, err
	}
	created, _ := obj.(fleet.Approval)
	return ctx, pendingApprovalError{created}
}

// approvalPayload returns the body to store in an approval: the whole body, or the digest of an upload.
func (c Caller) approvalPayload(op Operation) (string, error) {
	if op.UploadLimit > 0 {
		return uploadDigest(c.request)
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
func (s *Server) findOpenApproval(like fleet.Approval) (fleet.Approval, bool) {
	now := s.o.Now()
	for _, ap := range s.view().Approvals() {
		same := ap.Operation == like.Operation && ap.Method == like.Method && ap.Path == like.Path &&
			ap.Body == like.Body && ap.IfMatch == like.IfMatch
		open := ap.State == fleet.ApprovalPending || ap.State == fleet.ApprovalApproved
		if same && open && ap.Requester == like.Requester && now.Before(ap.ExpiresAt) {
			return ap, true
		}
	}
	return fleet.Approval{}, false
}

// PersonalTokenError rejects a token that cannot take part in two-person approval. verb is "requested" or "approved".
func PersonalTokenError(verb string) error {
	return fleet.NewError(fleet.ErrDenied, "token",
		"two-person approval must be %s with a personal token, not a service token or one that another user "+
			"created for you ('fleetctl token rotate' turns your first token into a personal token)", verb)
}

// ServeApproved serves the stored request in process. It returns the failure message, or "" on success.
func (s *Server) ServeApproved(ctx context.Context, ap fleet.Approval, as Caller) string {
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
	w := &bufferedResponse{header: http.Header{}}
	s.mux.ServeHTTP(w, r.WithContext(context.WithValue(ctx, callerKey{}, as)))
	if w.status < 300 {
		return ""
	}
	var p apiv1.Problem
	if json.Unmarshal(w.body.Bytes(), &p) != nil || p.Detail == "" {
		p.Detail = http.StatusText(w.status)
	}
	return fmt.Sprintf("%d: %.500s", w.status, p.Detail)
}

// An upload is too large to store in an approval, so only its digest is stored. After approval the requester uploads
// the same bytes again, which executes the approval.

// uploadDigest returns the approval body for an upload: its SHA-256 in hex, as sha256sum prints it.
func uploadDigest(r *http.Request) (string, error) {
	sum, err := ContentDigest(r.Header.Get("Content-Digest"))
	return fmt.Sprintf(`{"sha256":%q}`, hex.EncodeToString(sum)), err
}

// uploadApprovalKey is the context key of the approval that admitted an upload.
type uploadApprovalKey struct{}

// WithUploadApproval returns the context for the command that applies an approved upload. The state machine checks that
// the approval is still valid.
func WithUploadApproval(ctx context.Context) context.Context {
	ap, ok := ctx.Value(uploadApprovalKey{}).(fleet.Approval)
	if !ok {
		return ctx
	}
	c := CallerOf(ctx)
	c.Approval, c.ApprovedBy = ap.ID, ap.Approver
	return context.WithValue(ctx, callerKey{}, c)
}
