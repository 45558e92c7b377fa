package issuance

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/edgefleet/edgefleet/fleet"
)

// maxDetail limits the length of the CA's error text, which may quote a response from a customer's server.
const maxDetail = 1024

// Problem is an error from the CA, or a failure to reach it.
type Problem struct { //nolint:errname // named after the problem documents of RFC 8555 and RFC 9457
	// Type is the ACME error type without its namespace, such as rateLimited or dns. It is empty if the CA sent no
	// problem document, for example because it was unreachable.
	Type string
	// Detail is the CA's error text or the transport error.
	Detail string
	// Status is the HTTP status code in the CA's problem document, or 0 if there is none.
	Status int
	// RetryAfter is the delay that the CA requested, or 0 if it requested none.
	RetryAfter time.Duration
	// OrderEnded reports that the order cannot be resumed, so the next attempt creates a new order.
	OrderEnded bool

	err error
}

// Error returns the detail, prefixed with the type.
func (p *Problem) Error() string {
	if p.Type == "" {
		return p.Detail
	}
	return p.Type + ": " + p.Detail
}

// Unwrap returns the ACME client's error.
func (p *Problem) Unwrap() error { return p.err }

// Reason returns the stable reason code for the host's condition.
func (p *Problem) Reason() string {
	switch {
	case p.Type == "rateLimited" || p.Status == http.StatusTooManyRequests:
		return fleet.ReasonCARateLimited
	case p.Type == "caa":
		return fleet.ReasonCAAForbidden
	case p.Type == "rejectedIdentifier" || p.Type == "unsupportedIdentifier":
		return fleet.ReasonCARejectedName
	case p.Type == problemUntrusted:
		return fleet.ReasonCAUntrusted
	case p.Type == "" || p.Type == "serverInternal" || p.Status >= http.StatusInternalServerError:
		return fleet.ReasonCAUnavailable
	}
	return fleet.ReasonCARejected
}

// reasonOf returns the outcome attribute of a failed order for metrics.
func reasonOf(err error) string {
	var p *Problem
	if errors.As(err, &p) {
		return p.Reason()
	}
	return "internal"
}

// classifyError converts an ACME client error to the error types that Issue documents.
func (f *flow) classifyError(ctx context.Context, err error) error {
	f.mu.Lock()
	retryAfter := f.retryAfter
	f.mu.Unlock()
	var p acme.Problem
	switch {
	case f.localErr != nil:
		return f.localErr
	case errors.As(err, &p):
		limited := p.Type == acme.ProblemTypeRateLimited || p.Status == http.StatusTooManyRequests
		return &Problem{
			Type: strings.TrimPrefix(p.Type, acme.ProblemTypeNamespace), Detail: sanitize(detail(p)), Status: p.Status,
			RetryAfter: retryAfter, err: err,
			// The order can be resumed after rate limiting and server errors.
			OrderEnded: f.orderEnded ||
				(!limited && p.Status < http.StatusInternalServerError && p.Type != acme.ProblemTypeServerInternal),
		}
	case errors.Is(context.Cause(ctx), context.Canceled):
		return context.Cause(ctx)
	}
	return &Problem{
		Detail: sanitize(fmt.Sprintf("request to the CA failed: %v", err)), RetryAfter: retryAfter,
		OrderEnded: f.orderEnded, err: err,
	}
}

// detail joins the details of p and its subproblems.
func detail(p acme.Problem) string {
	parts := []string{p.Detail}
	for _, sub := range p.Subproblems {
		parts = append(parts, strings.TrimSpace(sub.Identifier.Value+" "+sub.Detail))
	}
	return strings.Join(parts, "; ")
}

// sanitize truncates s and replaces control characters to prevent terminal escape injection.
func sanitize(s string) string {
	s = strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, s)
	if len(s) > maxDetail {
		s = strings.ToValidUTF8(s[:maxDetail], "") + "…"
	}
	return s
}
