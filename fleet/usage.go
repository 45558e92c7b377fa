package fleet

import "strings"

// Limits on endpoint usage statistics. They cap message size and member memory regardless of client traffic.
const (
	// MaxHostEndpoints is the maximum number of endpoints per host.
	MaxHostEndpoints = 200
	// MaxEndpointParameters is the maximum number of parameters per endpoint.
	MaxEndpointParameters = 40
	// MaxEndpointPath is the maximum length of a path pattern in bytes.
	MaxEndpointPath = 256
	// maxPointText is the maximum total length of a point's elements in bytes.
	maxPointText = 256
)

// UsageSubject returns the NATS subject on which the node publishes HostUsage.
func (n NodeID) UsageSubject() string { return "use." + string(n) }

// HostUsage is a node's endpoint statistics for a host since its last report. It contains names and counts, never
// values. It covers only requests that the origin handled and in which no attack was detected. Names that fewer than
// three clients sent are omitted.
type HostUsage struct {
	// Node is the reporting node.
	Node NodeID `json:"node"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Host is the protected hostname.
	Host HostName `json:"host"`
	// Endpoints is the list of observed endpoints.
	Endpoints []EndpointUsage `json:"endpoints"`
}

// EndpointUsage is the traffic to an application endpoint, identified by method and path pattern.
type EndpointUsage struct {
	// Method is the HTTP method.
	Method string `json:"method" example:"GET"`
	// Path is the path pattern, with * in place of variable segments.
	Path string `json:"path" example:"/users/*/orders"`
	// Requests is the number of requests.
	Requests uint64 `json:"requests"`
	// RateExceeded is the number of write requests in excess of 10 per minute per client (HumanRequestsPerMinute).
	RateExceeded uint64 `json:"rate_exceeded,omitempty"`
	// Parameters is the list of observed parameters.
	Parameters []ParameterUsage `json:"parameters,omitempty"`
}

// HumanRequestsPerMinute is the highest request rate to one endpoint that is plausible for a human.
const HumanRequestsPerMinute = 10

// ParameterUsage counts the values of an endpoint parameter by character class.
type ParameterUsage struct {
	// Point is the location of the parameter in the request.
	Point Point `json:"point"`
	// Numbers is the number of values that consist of digits with an optional sign or decimal point.
	Numbers uint64 `json:"numbers,omitempty"`
	// Words is the number of values that consist of letters, digits, '-' and '_'.
	Words uint64 `json:"words,omitempty"`
	// Texts is the number of all other values.
	Texts uint64 `json:"texts,omitempty"`
}

// Requests returns the number of requests that had the parameter.
func (p ParameterUsage) Requests() uint64 { return p.Numbers + p.Words + p.Texts }

// Validate checks the identifiers and limits of u.
func (u HostUsage) Validate() error {
	if err := ValidateID("node", u.Node); err != nil {
		return err
	}
	if err := ValidateID("tenant", u.Tenant); err != nil {
		return err
	}
	if _, err := ParseHost(string(u.Host)); err != nil {
		return err
	}
	if len(u.Endpoints) > MaxHostEndpoints {
		return NewError(ErrTooLarge, "endpoints", "the host has %d endpoints; the limit is %d", len(u.Endpoints),
			MaxHostEndpoints)
	}
	for _, e := range u.Endpoints {
		if len(e.Method) > 32 || len(e.Path) > MaxEndpointPath || !strings.HasPrefix(e.Path, "/") {
			return Invalid("path", "%.50q %.100q is not an endpoint", e.Method, e.Path)
		}
		if len(e.Parameters) > MaxEndpointParameters {
			return NewError(ErrTooLarge, "parameters", "an endpoint has %d parameters; the limit is %d",
				len(e.Parameters), MaxEndpointParameters)
		}
		for _, p := range e.Parameters {
			size := 0
			for _, element := range p.Point {
				for _, text := range element {
					size += len(text)
				}
			}
			if len(p.Point) == 0 || size > maxPointText {
				return Invalid("point", "invalid point with %d elements and %d bytes", len(p.Point), size)
			}
		}
	}
	return nil
}
