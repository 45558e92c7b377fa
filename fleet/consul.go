package fleet

import (
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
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
	if err != nil || !o.IsConsul() || u.Host == "" || u.Port() != "" || u.User != nil ||
		(u.Path != "" && u.Path != "/") || u.Fragment != "" {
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
			return ConsulOrigin{}, Invalid("origin", "%q: parameter %q is unknown or has an invalid value; %s",
				o.URL, key, want)
		}
	}
	if i := slices.IndexFunc(names, func(n string) bool { return !isConsulName(n) }); i >= 0 {
		return ConsulOrigin{}, Invalid("origin",
			"%q: invalid Consul name %q: use 1 to %d letters, digits, '-', '_', '.', '=' or ':'", o.URL,
			names[i], maxConsulName)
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

// Condition reasons for origins that are Consul services.
const (
	// ReasonOriginUnresolved means that the service has never had a usable instance. The edge treats the host as
	// unknown.
	ReasonOriginUnresolved = "ORIGIN_UNRESOLVED"
	// ReasonOriginNoInstance means that no instance is healthy. The last healthy instances stay in use.
	ReasonOriginNoInstance = "ORIGIN_NO_INSTANCE"
	// ReasonOriginRejected means that an instance has an address that is not allowed for origins.
	ReasonOriginRejected = "ORIGIN_REFUSED"
)

// HostOrigins is the resolved state of a host's Consul origins. Only the leader writes it.
type HostOrigins struct {
	// Host is the hostname.
	Host HostName `json:"host"`
	// Tenant is the tenant that owns the host.
	Tenant TenantID `json:"tenant"`
	// Services is the list of the host's Consul origins with their instances.
	Services []ResolvedOrigin `json:"services"`
}

// ResolvedOrigin is a Consul origin with its instances.
type ResolvedOrigin struct {
	// URL is the origin's URL as written in the host's spec.
	URL string `json:"url"`
	// Instances is the sorted list of servers that receive requests.
	Instances []Origin `json:"instances"`
	// Rejected is the list of healthy instances that are not allowed as origins.
	Rejected []RejectedInstance `json:"rejected,omitempty"`
	// Condition is the status of the resolution. Its state is true if the instances match the Consul catalog.
	Condition Condition `json:"condition"`
}

// RejectedInstance is a service instance that is not allowed as an origin.
type RejectedInstance struct {
	// Instance is the URL of the instance.
	Instance string `json:"instance"`
	// Reason is the cause of the rejection and the next step.
	Reason string `json:"reason"`
}

// Instance is the address of a service instance. It comes from a registry and is untrusted.
type Instance struct {
	// Address is an IP address or a name.
	Address string
	// Port is the port, or 0 for the scheme's default.
	Port int
}

// Origin returns i as an origin with the given scheme.
func (i Instance) Origin(scheme string) Origin {
	host := i.Address
	if a, err := netip.ParseAddr(host); err == nil && a.Is6() {
		host = "[" + host + "]"
	}
	if i.Port != 0 {
		host = net.JoinHostPort(i.Address, strconv.Itoa(i.Port))
	}
	return Origin{URL: scheme + "://" + host}
}

// CheckInstance applies the checks of CheckOrigins to a service instance.
func (h Host) CheckInstance(o Origin, zone HostName, allowed []netip.Prefix, edgeAddrs []netip.Addr) error {
	h.Spec.Origins = []Origin{o}
	return h.CheckOrigins(zone, allowed, edgeAddrs)
}

// Servers returns the origins of h as sent to nodes, with each Consul service replaced by its allowed instances. The
// result has at most MaxOriginsPerHost origins. It is empty if h has only services without instances.
func (h Host) Servers(resolved HostOrigins, allowed []netip.Prefix) []Origin {
	hasConsul := false
	for _, o := range h.Spec.Origins {
		hasConsul = hasConsul || o.IsConsul()
	}
	if !hasConsul {
		return h.Spec.Origins
	}
	var out []Origin
	seen := map[string]bool{}
	add := func(o Origin) {
		if !seen[o.URL] && len(out) < MaxOriginsPerHost {
			seen[o.URL] = true
			out = append(out, o)
		}
	}
	for _, o := range h.Spec.Origins {
		if !o.IsConsul() {
			add(o)
			continue
		}
		for _, r := range resolved.Services {
			if r.URL != o.URL {
				continue
			}
			for _, i := range r.Instances {
				// Check again because the allowlist may have changed. One disallowed address would make nodes reject
				// the tenant's whole bundle.
				if h.CheckInstance(i, "", allowed, nil) == nil {
					i.ServerName, i.CA = o.ServerName, o.CA // inherited from the service
					if !strings.HasPrefix(i.URL, "https://") {
						i.ServerName, i.CA = "", ""
					}
					add(i)
				}
			}
		}
	}
	return out
}
