package fleet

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

// Validate checks p.
func (p FailPolicy) Validate() error {
	for _, cause := range FailCauses {
		if a := *p.field(cause); a != "" && a != FailOpen && a != FailClose {
			return Invalid("fail_policy."+string(cause), "invalid fail action %q: use open or close", string(a))
		}
	}
	return nil
}
