package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/fleet"
)

const (
	typeProblem = "application/problem+json"
	// problemType is the URN prefix of problem types. The error kind is appended.
	problemType = "urn:edgefleet:problem:"
)

// problemError adapts a Problem and its response headers to huma.
type problemError struct {
	*apiv1.Problem
	header http.Header
}

// GetStatus implements huma.StatusError.
func (p problemError) GetStatus() int { return p.Status }

// GetHeaders implements huma.HeadersError.
func (p problemError) GetHeaders() http.Header { return p.header }

// ContentType implements huma.ContentTypeFilter.
func (problemError) ContentType(string) string { return typeProblem }

// newProblem returns a problem with an explicit status.
func newProblem(status int, kind, field, detail string) problemError {
	return problemError{&apiv1.Problem{
		Type: problemType + kind, Title: http.StatusText(status), Status: status, Detail: detail, Kind: kind, Field: field,
	}, http.Header{}}
}

// problem converts an error to a response. Internal errors expose only the request and trace IDs.
func problem(err error, c Caller) problemError {
	var p problemError
	if !errors.As(err, &p) {
		k, e := fleet.KindOf(err), fleet.AsError(err)
		p = newProblem(k.Status, k.Name, e.Field, e.Message)
		if k.Status == http.StatusInternalServerError {
			p.Field, p.Detail = "", "internal error; search the control plane logs for the request ID"
		}
	}
	p.RequestID, p.TraceID = c.RequestID, c.traceID
	p.OutcomeUnknown = errors.Is(err, fleet.ErrOutcomeUnknown)
	var retry retryError
	switch {
	case errors.As(err, &retry):
		p.header.Set("Retry-After", strconv.Itoa(max(1, int((retry.after+time.Second-1)/time.Second))))
	case p.Kind == "unavailable", p.Kind == "rate_limited":
		p.header.Set("Retry-After", "1")
	case p.Status == http.StatusUnauthorized:
		p.header.Set("WWW-Authenticate", `Bearer realm="edgefleet"`)
	}
	return p
}

// retryError adds a Retry-After delay to an error.
type retryError struct {
	error
	after time.Duration
}

func (e retryError) Unwrap() error { return e.error }

func writeProblem(w http.ResponseWriter, p problemError) {
	maps.Copy(w.Header(), p.header)
	w.Header().Set("Content-Type", typeProblem)
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(p) // fails only if the client disconnected
}

// transformError converts huma's errors, such as validation failures, to problems. The field comes from the first
// detail.
func transformError(ctx huma.Context, _ string, v any) (any, error) {
	e, ok := v.(*huma.ErrorModel)
	if !ok {
		return v, nil
	}
	p := newProblem(e.Status, kindOf(e.Status), "", e.Detail)
	for i, d := range e.Errors {
		if i == 0 {
			p.Field = d.Location
		}
		p.Detail += ": " + d.Message
		if d.Location != "" {
			p.Detail += " (" + d.Location + ")"
		}
	}
	return problem(p, CallerOf(ctx.Context())), nil
}

func kindOf(status int) string {
	switch status {
	case http.StatusBadRequest, http.StatusUnprocessableEntity, http.StatusUnsupportedMediaType, http.StatusNotAcceptable:
		return "invalid"
	case http.StatusNotFound, http.StatusMethodNotAllowed:
		return "not_found"
	case http.StatusRequestEntityTooLarge:
		return "too_large"
	case http.StatusRequestTimeout:
		return "timeout"
	}
	return "internal"
}

// WriteError writes err as a problem response. It is for handlers that write their own response.
func WriteError(ctx context.Context, w http.ResponseWriter, err error) {
	writeProblem(w, problem(err, CallerOf(ctx)))
}

// RangeError returns the 416 response to a Range header that is not within a blob of the given size.
func RangeError(header string, size int) error {
	detail := fmt.Sprintf("range %.64q is not within the %d bytes of the blob", header, size)
	p := newProblem(http.StatusRequestedRangeNotSatisfiable, "invalid", "range", detail)
	p.header.Set("Content-Range", fmt.Sprintf("bytes */%d", size))
	return p
}
