package api

import (
	"context"
	"encoding/hex"
	"fmt"

	"github.com/edgefleet/edgefleet/fleet"
)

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
