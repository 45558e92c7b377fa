package fleet

import (
	"fmt"
	"time"
)

// FailAction is the action for a request that could not be inspected.
type FailAction string

// Fail actions.
const (
	// FailOpen forwards the request.
	FailOpen FailAction = "open"
	// FailClose rejects the request if the mode would block an attack.
	FailClose FailAction = "close"
)

// FailCause is the reason why a request could not be fully inspected.
type FailCause string

// Fail causes.
const (
	// FailEngineError means that part of the engine failed or panicked.
	FailEngineError FailCause = "engine_error"
	// FailOverLimit means that the request exceeds the size, depth or value count that is inspected.
	FailOverLimit FailCause = "over_limit"
	// FailTimeout means that the node is overloaded and the request got no inspection slot or memory.
	FailTimeout FailCause = "timeout"
	// FailConfigNotLoaded means that the node has not loaded the tenant's rules.
	FailConfigNotLoaded FailCause = "config_not_loaded"
)

// FailCauses lists the causes in evaluation order.
var FailCauses = []FailCause{FailTimeout, FailEngineError, FailConfigNotLoaded, FailOverLimit}

// FailPolicy selects, for each cause, the action for a host's requests that could not be inspected in full. The default
// is close for timeout, because any client can cause overload, and open for the other causes.
type FailPolicy struct {
	// EngineError is the action if the inspection engine fails: open (default) or close.
	EngineError FailAction `json:"engine_error,omitempty" yaml:"engine_error,omitempty" enum:",open,close" doc:"action if the inspection engine fails; default open"`
	// OverLimit is the action if the request exceeds the inspected size, depth or value count: open (default) or close.
	OverLimit FailAction `json:"over_limit,omitempty" yaml:"over_limit,omitempty" enum:",open,close" doc:"action if the request exceeds the inspection limits; default open"`
	// Timeout is the action if the node is overloaded and has no inspection slot: open or close (default). Close
	// responds with 429 or 503 and Retry-After.
	Timeout FailAction `json:"timeout,omitempty" yaml:"timeout,omitempty" enum:",open,close" doc:"the node is overloaded and has no inspection slot; default close (429 or 503 with Retry-After)"`
	// ConfigNotLoaded is the action if the node has not loaded the tenant's rules: open (default) or close.
	ConfigNotLoaded FailAction `json:"config_not_loaded,omitempty" yaml:"config_not_loaded,omitempty" enum:",open,close" doc:"action if the node has not loaded the tenant's rules; default open"`
}

// ActionFor returns the action for cause, with the default applied.
func (p FailPolicy) ActionFor(cause FailCause) FailAction {
	if a := p.field(cause); a != nil && *a != "" {
		return *a
	}
	if cause == FailTimeout {
		return FailClose
	}
	return FailOpen
}

// With returns p with the action for cause set to a.
func (p FailPolicy) With(cause FailCause, a FailAction) (FailPolicy, error) {
	f := p.field(cause)
	if f == nil {
		return p, Invalid("fail_policy", "invalid cause %q: use one of %v", string(cause), FailCauses)
	}
	*f = a
	return p, p.Validate()
}

func (p *FailPolicy) field(cause FailCause) *FailAction {
	switch cause {
	case FailEngineError:
		return &p.EngineError
	case FailOverLimit:
		return &p.OverLimit
	case FailTimeout:
		return &p.Timeout
	case FailConfigNotLoaded:
		return &p.ConfigNotLoaded
	}
	return nil
}

// Validate checks the invariants of p.
func (p FailPolicy) Validate() error {
	for _, cause := range FailCauses {
		if a := *p.field(cause); a != "" && a != FailOpen && a != FailClose {
			return Invalid("fail_policy."+string(cause), "invalid fail action %q: use open or close", string(a))
		}
	}
	return nil
}

// Sensitivity configures how readily the managed rules classify a request as malicious.
type Sensitivity struct {
	// ParanoiaLevel is the level of managed rules to apply, from 1 (fewest false positives) to 4 (all rules). 0 selects
	// the node's default, normally 1.
	ParanoiaLevel int `json:"paranoia_level,omitempty" yaml:"paranoia_level,omitempty" minimum:"0" maximum:"4" doc:"level of managed rules, from 1 (fewest false positives) to 4 (all rules); 0 selects the node's default, normally 1"`
	// Threshold is the anomaly score at which a request is malicious. A single critical match scores 5, the default.
	Threshold int `json:"threshold,omitempty" yaml:"threshold,omitempty" minimum:"0" maximum:"10000" doc:"anomaly score at which a request is malicious; a single critical match scores 5; default 5"`
	// InspectResponses reports whether the start of origin responses is inspected for database errors, source code and
	// web shells.
	InspectResponses bool `json:"inspect_responses,omitempty" yaml:"inspect_responses,omitempty" doc:"inspect the start of origin responses for database errors, source code and web shells"`
}

const (
	// MaxParanoiaLevel is the level that enables all managed rules.
	MaxParanoiaLevel = 4
	// DefaultThreshold is the score of a single critical match.
	DefaultThreshold = 5
	// MaxThreshold is the maximum value of Sensitivity.Threshold.
	MaxThreshold = 10_000
)

// Validate checks the invariants of s.
func (s Sensitivity) Validate() error {
	if s.ParanoiaLevel < 0 || s.ParanoiaLevel > MaxParanoiaLevel {
		return Invalid("sensitivity.paranoia_level",
			"invalid paranoia level %d: use 1 to %d, or 0 for the node's default", s.ParanoiaLevel, MaxParanoiaLevel)
	}
	if s.Threshold < 0 || s.Threshold > MaxThreshold {
		return Invalid("sensitivity.threshold", "invalid threshold %d: use 1 to %d, or 0 for the default of %d",
			s.Threshold, MaxThreshold, DefaultThreshold)
	}
	return nil
}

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

// HostUninspected is one node's running total of uninspected requests for a host. A change in Since means that the node
// restarted counting.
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
		return fmt.Sprintf(
			"attacks may have reached the origin; to reject such requests, run 'fleetctl host set %s --fail timeout=close'",
			h.Name)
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
		return NewError(ErrTooLarge, "uninspected", "%d hosts with uninspected requests are reported; the limit is %d",
			n, MaxUninspected)
	}
	return nil
}
