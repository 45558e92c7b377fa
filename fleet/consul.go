package fleet

import (
	"net/url"
	"slices"
	"strings"
)

// Limits on origins that are Consul services.
const (
	// MaxConsulServices is the maximum number of distinct services across all hosts. The leader runs one blocking query
	// per service, and a Consul agent accepts 200 connections per client by default.
	MaxConsulServices = 128
	// MaxInstances is the maximum number of instances used per service.
	MaxInstances = MaxOriginsPerHost
	// maxConsulTags and maxConsulName limit the number of tags and the length of each name.
	maxConsulTags = 8
	maxConsulName = 128
)

// ConsulOrigin is an origin that refers to a Consul service, such as consul://web?dc=eu1&tag=blue&scheme=https.
// Requests are forwarded to its healthy instances.
type ConsulOrigin struct {
	// Service is the service's name.
	Service string
	// Datacenter is the Consul datacenter. Empty selects the datacenter of the agent.
	Datacenter string
	// Tags is the sorted list of tags that an instance must have.
	Tags []string
	// Scheme is http (the default) or https.
	Scheme string
}

// IsConsul reports whether o has the consul scheme. The URL may still be invalid.
func (o Origin) IsConsul() bool { return len(o.URL) >= 7 && strings.EqualFold(o.URL[:7], "consul:") }

// Validate checks the syntax of o, which may be a server or a Consul service.
func (o Origin) Validate() error {
	if o.IsConsul() {
		_, err := o.ParseConsul()
		return err
	}
	_, err := o.Parse()
	return err
}

// ParseConsul parses an origin that refers to a Consul service.
func (o Origin) ParseConsul() (ConsulOrigin, error) {
	const want = "use consul://SERVICE, optionally with ?dc=DATACENTER&tag=TAG&scheme=https"
	u, err := url.Parse(o.URL)
	if err != nil || !o.IsConsul() || u.Host == "" || u.Port() != "" || u.User != nil || (u.Path != "" && u.Path != "/") || u.Fragment != "" {
		return ConsulOrigin{}, Invalid("origin", "%q is not a Consul service: %s", o.URL, want)
	}
	c := ConsulOrigin{Service: u.Hostname(), Scheme: "http"}
	q, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return ConsulOrigin{}, Invalid("origin", "%q is not a Consul service: %s", o.URL, want)
	}
	names := []string{c.Service}
	for key, values := range q {
		switch {
		case key == "tag" && len(values) <= maxConsulTags:
			c.Tags = slices.Compact(slices.Sorted(slices.Values(values)))
			names = append(names, values...)
		case key == "dc" && len(values) == 1:
			c.Datacenter = values[0]
			names = append(names, values[0])
		case key == "scheme" && len(values) == 1 && (values[0] == "http" || values[0] == "https"):
			c.Scheme = values[0]
		default:
			return ConsulOrigin{}, Invalid("origin", "%q: parameter %q is unknown or has an invalid value; %s", o.URL, key, want)
		}
	}
	if i := slices.IndexFunc(names, func(n string) bool { return !isConsulName(n) }); i >= 0 {
		return ConsulOrigin{}, Invalid("origin", "%q: invalid Consul name %q: use 1 to %d letters, digits, '-', '_', '.', '=' or ':'", o.URL, names[i], maxConsulName)
	}
	return c, nil
}

// isConsulName reports whether s is a valid service, datacenter or tag name that is safe in a URL path or query.
func isConsulName(s string) bool {
	invalid := func(r rune) bool {
		letter := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9'
		return !letter && !strings.ContainsRune("-_.=:", r)
	}
	return s != "" && len(s) <= maxConsulName && strings.Trim(s, ".") != "" && !strings.ContainsFunc(s, invalid)
}

// Query returns a key for the Consul query of c. Origins that differ only in their scheme share a key.
func (c ConsulOrigin) Query() string {
	q := url.Values{}
	if c.Datacenter != "" {
		q.Set("dc", c.Datacenter)
	}
	if len(c.Tags) > 0 {
		q["tag"] = c.Tags
	}
	if len(q) == 0 {
		return c.Service
	}
	return c.Service + "?" + q.Encode()
}
