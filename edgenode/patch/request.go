package patch

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxRequest is the maximum size of a request file, in bytes.
const maxRequest = 4 << 10

// Request is the unprivileged supervisor's request to the patch service, which runs as root. The service does not trust
// the request and verifies the plan's signatures itself.
type Request struct {
	Plan   string       `json:"plan"`
	Digest fleet.Digest `json:"digest"`
	// AssignmentVersion lets the service skip requests that it has already processed.
	AssignmentVersion fleet.Version `json:"assignment_version"`
	// Expires is the deadline for starting the plan.
	Expires time.Time `json:"expires"`
}

// Write writes r to the path that edgefleet-patch.path watches.
func (r Request) Write(path string) error {
	b, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("encode patch request: %w", err)
	}
	return writeFile(path, b, 0o600)
}

// ReadRequest reads the supervisor's request. A compromised supervisor could put anything at path, such as a link to a
// root-only file, so errors never include the file's contents.
func ReadRequest(path string) (r Request, err error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return r, fmt.Errorf("read patch request: %w", err)
	}
	defer func() { _ = f.Close() }()
	errInvalid := fleet.Invalid("request", "%s is not a valid patch request", path)
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return r, errInvalid
	}
	b, err := io.ReadAll(io.LimitReader(f, maxRequest))
	if err != nil || fleet.DecodeStrict(b, &r) != nil || fleet.ValidateID("plan", r.Plan) != nil ||
		r.Digest.Validate() != nil {
		return Request{}, errInvalid
	}
	return r, nil
}

// ApplyRequest applies the plan that r names, unless r has expired or was already processed. fetchSigned returns the
// verified plan, and its error is recorded as the request's failure. If ctx is canceled, Resume continues the plan.
func (patcher *Patcher) ApplyRequest(
	ctx context.Context, r Request, fetchSigned func(context.Context) (fleet.PatchPlan, error),
) error {
	return patcher.withLock(ctx, func(j journal) error {
		if r.AssignmentVersion.Compare(j.AssignmentVersion) <= 0 || !time.Now().Before(r.Expires) {
			return nil
		}
		if j.inProgress() {
			return j.errInProgress()
		}
		j = journal{
			Plan: fleet.PatchPlan{Name: r.Plan}, State: fleet.PatchFetching, AssignmentVersion: r.AssignmentVersion,
			Done: j.Done,
		}
		p, err := fetchSigned(ctx)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			return patcher.runSteps(ctx, j.advance("", err))
		}
		j.Plan = p
		return patcher.runSteps(ctx, j)
	})
}
