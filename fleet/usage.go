package fleet

import "strings"

// Limits of what nodes count about endpoints. They bound what a node sends and a member keeps, whatever clients ask for.
const (
	// MaxHostEndpoints bounds the endpoints of one host.
	MaxHostEndpoints = 200
	// MaxEndpointParameters bounds the parameters of one endpoint.
	MaxEndpointParameters = 40
	// MaxEndpointPath bounds the shape of a path, in bytes.
	MaxEndpointPath = 256
	// maxPointText bounds the elements of a point, in bytes.
	maxPointText = 256
)

// UsageSubject carries what a node counted of the endpoints of a host.
func (n NodeID) UsageSubject() string { return "use." + string(n) }

// HostUsage is what a node counted of the endpoints of one host since it last said so. It has names and numbers and never a
// value: of requests in which nothing was found, and that the origin knew an answer to. What fewer than three clients sent
// is not in it.
type HostUsage struct {
	Node      NodeID          `json:"node"`
	Tenant    TenantID        `json:"tenant"`
	Host      HostName        `json:"host"`
	Endpoints []EndpointUsage `json:"endpoints"`
}

// EndpointUsage is a place of an application, a method and the shape of a path, and how it is used.
type EndpointUsage struct {
	Method string `json:"method" example:"GET"`
	// Path has * in the place of what differs from request to request.
	Path     string `json:"path" example:"/users/*/orders"`
	Requests uint64 `json:"requests"`
	// RateExceeded are those by which a client sent more than Patience within a minute, of methods that write.
	RateExceeded uint64           `json:"rate_exceeded,omitempty"`
	Parameters   []ParameterUsage `json:"parameters,omitempty"`
}

// HumanRequestsPerMinute is how many requests a person sends to one endpoint within a minute.
const HumanRequestsPerMinute = 10

// ParameterUsage is where an endpoint takes a value, and how often it was of which kind.
type ParameterUsage struct {
	Point Point `json:"point"`
	// Numbers are of digits, with a sign or a point at most; Words of letters, digits, '-' and '_'; Texts all others.
	Numbers uint64 `json:"numbers,omitempty"`
	Words   uint64 `json:"words,omitempty"`
	Texts   uint64 `json:"texts,omitempty"`
}

// Requests is how many requests had the parameter.
func (p ParameterUsage) Requests() uint64 { return p.Numbers + p.Words + p.Texts }

// Validate holds u against the limits.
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
		return NewError(ErrTooLarge, "endpoints", "%d endpoints of a host; the limit is %d", len(u.Endpoints), MaxHostEndpoints)
	}
	for _, e := range u.Endpoints {
		if len(e.Method) > 32 || len(e.Path) > MaxEndpointPath || !strings.HasPrefix(e.Path, "/") {
			return Invalid("path", "%.50q %.100q is not an endpoint", e.Method, e.Path)
		}
		if len(e.Parameters) > MaxEndpointParameters {
			return NewError(ErrTooLarge, "parameters", "%d parameters of an endpoint; the limit is %d", len(e.Parameters), MaxEndpointParameters)
		}
		for _, p := range e.Parameters {
			size := 0
			for _, element := range p.Point {
				for _, text := range element {
					size += len(text)
				}
			}
			if len(p.Point) == 0 || size > maxPointText {
				return Invalid("point", "a point of %d elements and %d bytes", len(p.Point), size)
			}
		}
	}
	return nil
}
