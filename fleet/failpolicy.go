package fleet

// FailAction is what becomes of a request that could not be judged.
type FailAction string

// What becomes of a request that could not be judged.
const (
	// FailOpen forwards it.
	FailOpen FailAction = "open"
	// FailClose refuses it where the mode would have blocked an attack.
	FailClose FailAction = "close"
)

// FailCause is why a request could not be judged, or not wholly.
type FailCause string

// The causes.
const (
	// FailEngineError: a part of the engine failed or panicked.
	FailEngineError FailCause = "engine_error"
	// FailOverLimit: the request is larger, deeper or has more values than what is inspected.
	FailOverLimit FailCause = "over_limit"
	// FailTimeout: the node is overloaded, and the request got no inspection slot or no memory.
	FailTimeout FailCause = "timeout"
	// FailConfigNotLoaded: the node does not have the tenant's rules.
	FailConfigNotLoaded FailCause = "config_not_loaded"
)

// FailCauses lists the causes in the order in which they are looked at.
var FailCauses = []FailCause{FailTimeout, FailEngineError, FailConfigNotLoaded, FailOverLimit}

// FailPolicy selects, for each cause, the action for a host's requests that could not be inspected in full. The default
// is close for timeout, because any client can cause overload, and open for the other causes.
type FailPolicy struct {
	EngineError     FailAction `json:"engine_error,omitempty" yaml:"engine_error,omitempty" enum:",open,close" doc:"a part of the engine failed"`
	OverLimit       FailAction `json:"over_limit,omitempty" yaml:"over_limit,omitempty" enum:",open,close" doc:"the request is larger, deeper or has more values than what is inspected"`
	Timeout         FailAction `json:"timeout,omitempty" yaml:"timeout,omitempty" enum:",open,close" doc:"the node is overloaded and has no inspection slot; default close (429 or 503 with Retry-After)"`
	ConfigNotLoaded FailAction `json:"config_not_loaded,omitempty" yaml:"config_not_loaded,omitempty" enum:",open,close" doc:"the node does not have the tenant's rules"`
}

// ActionFor returns the action for cause.
func (p FailPolicy) ActionFor(cause FailCause) FailAction {
	if a := p.field(cause); a != nil && *a != "" {
		return *a
	}
	if cause == FailTimeout {
		return FailClose
	}
	return FailOpen
}

// With is p with another action for one cause.
func (p FailPolicy) With(cause FailCause, a FailAction) (FailPolicy, error) {
	f := p.field(cause)
	if f == nil {
		return p, Invalid("fail_policy", "%q is not a cause: use one of %v", string(cause), FailCauses)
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
			return Invalid("fail_policy."+string(cause), "%q is not a fail policy: use open or close", string(a))
		}
	}
	return nil
}
