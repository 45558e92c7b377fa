package fleet

import (
	"fmt"
	"time"
)

// MaxUninspected is the maximum length of Report.Uninspected. Further hosts follow in later reports.
const MaxUninspected = 128

// Uninspected counts the requests for one host that got no inspection slot because a node was overloaded.
type Uninspected struct {
	// Forwarded is the number of requests that were forwarded to the origin without inspection.
	Forwarded uint64 `json:"forwarded" doc:"requests that were forwarded to the origin without inspection"`
	// Rejected is the number of requests that were rejected with status 429 or 503.
	Rejected uint64 `json:"rejected" doc:"requests that were rejected with status 429 or 503"`
	// Since is the time of the first counted request.
	Since time.Time `json:"since" doc:"time of the first counted request"`
	// Last is the time of the last counted request.
	Last time.Time `json:"last" doc:"time of the last counted request"`
}

// HostUninspected is one node's running total for a host. Since identifies the total: it changes when counting restarts.
type HostUninspected struct {
	// Host is the protected hostname.
	Host HostName `json:"host"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	Uninspected
}

// Add returns the sum of u and other, over the period that covers both.
func (u Uninspected) Add(other Uninspected) Uninspected {
	u.Forwarded += other.Forwarded
	u.Rejected += other.Rejected
	if u.Since.IsZero() || other.Since.Before(u.Since) {
		u.Since = other.Since
	}
	if other.Last.After(u.Last) {
		u.Last = other.Last
	}
	return u
}

// Advice returns the recommended next step for the owner of h.
func (u Uninspected) Advice(h Host) string {
	const capacity = "limit heavy clients with a rate limit rule, or ask the operator of the nodes for more capacity"
	switch {
	case u.Forwarded == 0:
		return capacity
	case h.Spec.Mode == ModeMonitoring:
		return "monitoring skips inspection under overload, so events may be missing; " + capacity
	case h.Spec.FailPolicy.ActionFor(FailTimeout) == FailOpen:
		return fmt.Sprintf("attacks may have reached the origin; to reject such requests, run 'fleetctl host set %s --fail timeout=close'", h.Name)
	}
	return "attacks may have reached the origin while a monitoring mode or timeout=open applied; " + capacity
}

// Notice returns the event that notifies the tenant's integrations of requests forwarded without inspection.
func (u Uninspected) Notice(h Host) Event {
	message := fmt.Sprintf("overload: %d requests were forwarded without inspection since %s: %s",
		u.Forwarded, u.Since.UTC().Format(time.RFC3339), u.Advice(h))
	return Event{
		ID:   EventID(fmt.Sprintf("%s:%s:%d", h.Name, h.Tenant, u.Last.UnixNano())),
		Time: u.Last, Tenant: h.Tenant, Host: h.Name, Type: AttackUninspected,
		Rules: []MatchedRule{{ID: string(h.Name), Message: message, Severity: "warning"}},
	}
}

func (r Report) validateUninspected() error {
	if n := len(r.Uninspected); n > MaxUninspected {
		return NewError(ErrTooLarge, "uninspected", "%d hosts with uninspected requests are reported; the limit is %d", n, MaxUninspected)
	}
	return nil
}
