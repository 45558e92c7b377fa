package proxy

import (
	"cmp"
	"errors"
	"net/http"
	"strconv"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/rules"
)

// rejection is a response of the edge itself. It is an error because the decision can fall while the body is being
// forwarded, on another goroutine than the one that writes the response.
type rejection struct {
	status int
	// retryAfter is the value of Retry-After in seconds. Zero selects the default for the status.
	retryAfter int
	// page is the tenant's block page, if there is one.
	page *fleet.BlockPage
}

func (r *rejection) Error() string { return "request rejected with status " + strconv.Itoa(r.status) }

// refusal counts and returns the rejection of a request in which no attack was found.
func (x *exchange) refusal(reason string, status int) *rejection {
	x.proxy.metrics.refused.Add(x.r.Context(), 1, byReason(reason))
	return &rejection{status: status}
}

// refuse responds to a request that goes no further.
func (x *exchange) refuse(reason string, status int) { x.reject(x.refusal(reason, status)) }

// blocked counts and returns the rejection for a decision that blocks.
func (x *exchange) blocked(d waf.Decision, in waf.Input) *rejection {
	switch {
	case d.Reason != rules.BlockedFailure:
	case d.Cause == fleet.FailOverLimit:
		return x.refusal("fail_policy", http.StatusRequestEntityTooLarge)
	case d.OverQuota: // not a 5xx status, with which any client could fail the gate of a rollout
		return x.refusal("fail_policy", http.StatusTooManyRequests)
	default:
		return x.refusal("fail_policy", http.StatusServiceUnavailable)
	}
	x.proxy.counters.of(x.host.Tenant).blocked.Add(1)
	x.proxy.metrics.blocked.Add(x.r.Context(), 1)
	x.proxy.vitals.blocked.Add(1)
	return &rejection{status: http.StatusForbidden, page: in.Rules.Page(in.Request, in.Now)}
}

// rejectionOf returns the response to an error of the inspection or the request body, or nil if the client is gone.
func (x *exchange) rejectionOf(err error) *rejection {
	if r, ok := errors.AsType[*rejection](err); ok {
		return r
	}
	var timeout interface{ Timeout() bool }
	switch {
	case errors.Is(err, errBodyTooLarge):
		return x.refusal("body_too_large", http.StatusRequestEntityTooLarge)
	case errors.As(err, &timeout) && timeout.Timeout():
		return x.refusal("body_timeout", http.StatusRequestTimeout)
	case x.r.Context().Err() != nil:
		return nil
	}
	return x.refusal("body_malformed", http.StatusBadRequest)
}

// reject writes the response to err. The response must not have begun.
func (x *exchange) reject(err error) {
	switch r := x.rejectionOf(err); {
	case r == nil:
		x.abandon()
	case r.page != nil && !x.grpc:
		x.writeBlockPage(*r.page)
	case r.retryAfter > 0:
		writePage(x.w, x.r, r.status, x.id, [2]string{"Retry-After", strconv.Itoa(r.retryAfter)})
	default:
		writePage(x.w, x.r, r.status, x.id)
	}
}

func (x *exchange) writeBlockPage(page fleet.BlockPage) {
	content := rules.RenderPage(page, rules.PageValues{RequestID: x.id, Host: string(x.name), ClientAddress: x.client.Addr().String()})
	h := x.w.Header()
	clear(h)
	h.Set("Content-Type", page.ContentType+"; charset=utf-8")
	h.Set("Content-Length", strconv.Itoa(len(content)))
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Request-Id", x.id)
	x.w.WriteHeader(cmp.Or(page.Status, http.StatusForbidden))
	_, _ = x.w.Write([]byte(content)) // fails only if the client is gone
}
