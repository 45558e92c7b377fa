package fleet

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Affinity selects how requests are balanced across the origins of a host.
type Affinity string

// Affinity values.
const (
	// AffinityNone selects round robin.
	AffinityNone Affinity = ""
	// AffinityClientIP sends a client's requests to the same origin while that origin is healthy.
	AffinityClientIP Affinity = "client_ip"
)

// Forwarding configures how requests are proxied to the origins of a host. The zero value selects round robin, no
// active health checks and the default limits.
type Forwarding struct {
	// Affinity is client_ip to pin each client to one origin, or empty for round robin.
	Affinity Affinity `json:"affinity,omitempty" enum:",client_ip" doc:"client_ip pins each client to one origin; default round robin"`
	// Health is the active health check of the origins. It is disabled if its path is empty.
	Health HealthCheck `json:"health,omitzero"`
	// ConnectSeconds is the timeout in seconds for connecting to an origin, including the TLS handshake. The default is
	// 5.
	ConnectSeconds int `json:"connect_seconds,omitempty" minimum:"0" maximum:"60" doc:"connection timeout in seconds; default 5"`
	// ResponseSeconds is the timeout in seconds for receiving response headers. The default is 60.
	ResponseSeconds int `json:"response_seconds,omitempty" minimum:"0" maximum:"600" doc:"response header timeout in seconds; default 60"`
	// IdleSeconds is the maximum time in seconds that a client may pause while it sends a body or receives a response.
	// The default is 60.
	IdleSeconds int `json:"idle_seconds,omitempty" minimum:"0" maximum:"86400" doc:"maximum time in seconds that a client may pause while it sends a body or receives a response; default 60"`
	// MaxConnections is the maximum number of connections from one node to one origin. 0 means no limit.
	MaxConnections int `json:"max_connections,omitempty" minimum:"0" maximum:"10000" doc:"maximum connections from one node to one origin; default unlimited"`
	// MaxBodyBytes is the maximum size of a request body in bytes. Larger requests receive status 413. The default is 1
	// GiB.
	MaxBodyBytes int64 `json:"max_body_bytes,omitempty" minimum:"0" maximum:"1099511627776" doc:"maximum size of a request body in bytes; larger requests receive 413; default 1073741824 (1 GiB)"`
	// UpgradeProtocols is the list of Upgrade protocols to forward in addition to WebSocket, such as SPDY/3.1. h2c is
	// never allowed.
	UpgradeProtocols []string `json:"upgrade_protocols,omitempty" maxItems:"16" doc:"Upgrade protocols that are forwarded in addition to websocket, such as SPDY/3.1; h2c is never allowed"`
	// PreservePath reports whether the path is forwarded exactly as received. By default, dot segments are removed.
	PreservePath bool `json:"preserve_path,omitempty" doc:"forward the path as the client sent it; by default, dot segments are removed"`
}

const (
	// DefaultMaxBodyBytes is the maximum size of a request body for a host that sets none.
	DefaultMaxBodyBytes = 1 << 30
	// MaxBodyBytesLimit is the largest value of Forwarding.MaxBodyBytes.
	MaxBodyBytesLimit = 1 << 40
)

// Equal reports whether f and g are the same settings.
func (f Forwarding) Equal(g Forwarding) bool {
	return slices.Equal(f.UpgradeProtocols, g.UpgradeProtocols) && f.Affinity == g.Affinity && f.Health == g.Health &&
		f.ConnectSeconds == g.ConnectSeconds && f.ResponseSeconds == g.ResponseSeconds &&
		f.MaxConnections == g.MaxConnections &&
		f.IdleSeconds == g.IdleSeconds && f.MaxBodyBytes == g.MaxBodyBytes && f.PreservePath == g.PreservePath
}

// HealthCheck configures the active health check that each node runs against an origin.
type HealthCheck struct {
	// Path is the path to request with GET. A status from 200 to 399 is healthy. Empty disables the check.
	Path string `json:"path,omitempty" maxLength:"1024" doc:"path to request; a status from 200 to 399 is healthy" example:"/healthz"`
	// IntervalSeconds is the time in seconds between checks by one node. The default is 10.
	IntervalSeconds int `json:"interval_seconds,omitempty" minimum:"0" maximum:"3600" doc:"default 10"`
	// TimeoutSeconds is the timeout of a check in seconds. The default is 5.
	TimeoutSeconds int `json:"timeout_seconds,omitempty" minimum:"0" maximum:"60" doc:"default 5"`
	// Unhealthy is the number of consecutive failures that eject an origin. The default is 3.
	Unhealthy int `json:"unhealthy,omitempty" minimum:"0" maximum:"20" doc:"consecutive failures that eject an origin; default 3"`
	// Healthy is the number of consecutive successes that restore an origin. The default is 2.
	Healthy int `json:"healthy,omitempty" minimum:"0" maximum:"20" doc:"consecutive successes that restore an origin; default 2"`
}

// WithDefaults returns h with defaults applied to unset fields.
func (h HealthCheck) WithDefaults() HealthCheck {
	h.IntervalSeconds, h.TimeoutSeconds = cmp.Or(h.IntervalSeconds, 10), cmp.Or(h.TimeoutSeconds, 5)
	h.Unhealthy, h.Healthy = cmp.Or(h.Unhealthy, 3), cmp.Or(h.Healthy, 2)
	return h
}

// Interval returns IntervalSeconds as a duration. It does not apply the default.
func (h HealthCheck) Interval() time.Duration { return time.Duration(h.IntervalSeconds) * time.Second }

// Timeout returns TimeoutSeconds as a duration. It does not apply the default.
func (h HealthCheck) Timeout() time.Duration { return time.Duration(h.TimeoutSeconds) * time.Second }

// Validate checks the invariants of f.
func (f Forwarding) Validate() error {
	if f.Affinity != AffinityNone && f.Affinity != AffinityClientIP {
		return Invalid("forwarding.affinity", "invalid affinity %q: use client_ip, or leave it empty for round robin",
			string(f.Affinity))
	}
	h := f.Health
	for _, n := range []struct {
		field      string
		value, max int
	}{
		{"connect_seconds", f.ConnectSeconds, 60},
		{"response_seconds", f.ResponseSeconds, 600},
		{"idle_seconds", f.IdleSeconds, 86_400},
		{"max_connections", f.MaxConnections, 10_000},
		{"health.interval_seconds", h.IntervalSeconds, 3600},
		{"health.timeout_seconds", h.TimeoutSeconds, 60},
		{"health.unhealthy", h.Unhealthy, 20},
		{"health.healthy", h.Healthy, 20},
	} {
		if n.value < 0 || n.value > n.max {
			return Invalid("forwarding."+n.field, "%s of %d is out of range: use at most %d, or 0 for the default",
				n.field, n.value, n.max)
		}
	}
	if f.MaxBodyBytes < 0 || f.MaxBodyBytes > MaxBodyBytesLimit {
		return Invalid("forwarding.max_body_bytes",
			"maximum body size of %d bytes is out of range: use at most 1 TiB, or 0 for the default of 1 GiB", f.MaxBodyBytes)
	}
	if err := validateUpgradeProtocols(f.UpgradeProtocols); err != nil {
		return err
	}
	if h == (HealthCheck{}) {
		return nil
	}
	switch {
	case h.Path == "":
		return Invalid("forwarding.health.path", "a health check needs a path, such as /healthz")
	case len(h.Path) > maxHealthPath || h.Path[0] != '/' ||
		strings.ContainsFunc(h.Path, func(r rune) bool { return r <= ' ' || r >= 0x7f || r == '#' }):
		return Invalid("forwarding.health.path",
			"invalid path %.80q: it must begin with '/' and have at most %d bytes of printable ASCII", h.Path, maxHealthPath)
	}
	return nil
}

// maxHealthPath is the maximum length of a health check path in bytes.
const maxHealthPath = 1024

// validateEdge validates the TLS, forwarding and origin TLS settings for Host.Validate.
func (s HostSpec) validateEdge() error {
	if err := s.TLS.Validate(); err != nil {
		return err
	}
	if err := s.Forwarding.Validate(); err != nil {
		return err
	}
	for _, o := range s.Origins {
		if err := o.validateTLS(); err != nil {
			return err
		}
	}
	return nil
}

// validateTLS validates the settings for verifying the origin's certificate.
func (o Origin) validateTLS() error {
	if o.ServerName == "" && o.CA == "" {
		return nil
	}
	if secure := strings.HasPrefix(strings.ToLower(o.URL), "https://"); !secure && !o.IsConsul() {
		return Invalid("origin", "%s does not use TLS: remove its server name and CA, or use https", o.URL)
	}
	if o.ServerName != "" {
		if _, err := ParseHostName(o.ServerName); err != nil {
			return Invalid("origin", "%s: invalid TLS server name %q: use a full name such as origin.example.com",
				o.URL, o.ServerName)
		}
	}
	if o.CA != "" {
		return validateCAPEM("origin", o.CA)
	}
	return nil
}

// CABytes returns the total size of the CA certificates in s.
func (s HostSpec) CABytes() int {
	n := len(s.TLS.ClientCA)
	for _, o := range s.Origins {
		n += len(o.CA)
	}
	return n
}

// CheckCAs parses the CA certificates in s. The API and the nodes call it. The state machine must not, because X.509
// parsing varies between Go versions.
func (s HostSpec) CheckCAs() error {
	if s.TLS.ClientCA != "" {
		if _, err := ParseCAs("tls.client_ca", s.TLS.ClientCA); err != nil {
			return err
		}
	}
	for _, o := range s.Origins {
		if o.CA != "" {
			if _, err := ParseCAs("origin", o.CA); err != nil {
				return err
			}
		}
	}
	return nil
}

const (
	maxUpgradeProtocols      = 16
	maxUpgradeProtocolLength = 64
)

// IsHTTPUpgrade reports whether an Upgrade protocol carries further HTTP requests: h2c and its drafts, another HTTP
// version, or TLS (RFC 2817). Those requests would bypass inspection, so such an upgrade is never forwarded.
func IsHTTPUpgrade(protocol string) bool {
	protocol = strings.ToLower(protocol)
	name, _, _ := strings.Cut(protocol, "/")
	return strings.Contains(protocol, "h2c") || strings.HasPrefix(name, "h2-") ||
		slices.Contains([]string{"h2", "http", "http2", "tls"}, name)
}

func validateUpgradeProtocols(protocols []string) error {
	const field = "forwarding.upgrade_protocols"
	if len(protocols) > maxUpgradeProtocols {
		return Invalid(field, "%d upgrade protocols exceed the maximum of %d: remove some", len(protocols),
			maxUpgradeProtocols)
	}
	for _, p := range protocols {
		// RFC 9110 section 7.8: protocol-name ["/" protocol-version].
		name, version, versioned := strings.Cut(p, "/")
		if len(p) > maxUpgradeProtocolLength || !isHTTPToken(name) || versioned && !isHTTPToken(version) {
			return Invalid(field, "%.80q is not a protocol name: use one name of at most %d characters, such as SPDY/3.1",
				p, maxUpgradeProtocolLength)
		}
		if IsHTTPUpgrade(p) {
			return Invalid(field,
				"upgrade to %s is never allowed, because the requests that follow would bypass inspection: "+
					"for an origin that needs cleartext HTTP/2, use an h2c:// origin URL", p)
		}
	}
	return nil
}

// isHTTPToken reports whether s is a token (RFC 9110 section 5.6.2).
func isHTTPToken(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool {
		return r <= ' ' || r >= 0x7f || strings.ContainsRune(`"(),/:;<=>?@[\]{}`, r)
	})
}
