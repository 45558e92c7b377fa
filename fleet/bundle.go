package fleet

import (
	"net/netip"
)

// ConfigBundle is a tenant's host configuration as sent to nodes.
type ConfigBundle struct {
	// Tenant is the tenant that owns the hosts.
	Tenant TenantID `json:"tenant"`
	// AllowedOrigins is the list of non-public ranges that the tenant's origins may use.
	AllowedOrigins []netip.Prefix `json:"allowed_origins,omitempty"`
	// Hosts is the list of the tenant's hosts.
	Hosts []HostConfig `json:"hosts"`
	// Format is the lowest bundle format that supports all settings of the hosts.
	Format int `json:"format,omitempty"`
}

// HostConfig is a host as sent to nodes.
type HostConfig struct {
	// Name is the canonical hostname or wildcard.
	Name HostName `json:"name"`
	// Origins is the list of origin servers, with Consul services resolved.
	Origins []Origin `json:"origins"`
	// Mode is the filtering mode.
	Mode Mode `json:"mode"`
	// Regions is the list of regions that serve the host. Empty means all regions.
	Regions []RegionName `json:"regions,omitempty"`
	// TLS is the configuration of client-facing TLS.
	TLS HostTLS `json:"tls,omitzero"`
	// Forwarding is the configuration of load balancing, health checks and proxy limits.
	Forwarding Forwarding `json:"forwarding,omitzero"`
	// PlainHTTP reports whether HTTP is served without a redirect because another CDN terminates TLS.
	PlainHTTP bool `json:"plain_http,omitempty"`
	// Contested reports whether the host is unproven and another tenant claims an overlapping name.
	Contested bool `json:"contested,omitempty"`
	// FailPolicy is the handling of requests that could not be fully inspected.
	FailPolicy FailPolicy `json:"fail_policy,omitzero"`
	// Sensitivity is the sensitivity of the managed rules.
	Sensitivity Sensitivity `json:"sensitivity,omitzero"`
	// Instance is the name of the application that the host belongs to.
	Instance string `json:"instance,omitempty"`
}

// RulesetBundle is a tenant's rules as sent to nodes.
type RulesetBundle struct {
	// Tenant is the tenant that owns the rules.
	Tenant TenantID `json:"tenant"`
	// Rules is the list of the tenant's rules.
	Rules []BundleRule `json:"rules"`
	// Format is the lowest bundle format that supports all settings of the rules.
	Format int `json:"format,omitempty"`
}

// BundleRule is a rule as sent to nodes.
type BundleRule struct {
	// ID is the identifier of the rule.
	ID RuleID `json:"id"`
	// Spec is the definition of the rule.
	Spec RuleSpec `json:"spec"`
}

// CertsBundle is a tenant's certificates and pending challenges as sent to nodes.
type CertsBundle struct {
	// Tenant is the tenant that owns the certificates.
	Tenant TenantID `json:"tenant"`
	// Certificates is the list of host certificates.
	Certificates []BundleCert `json:"certificates,omitempty"`
	// Challenges is the list of pending ACME challenges that nodes must serve.
	Challenges []BundleChallenge `json:"challenges,omitempty"`
	// Origins is the list of client certificates that nodes present to origins.
	Origins []BundleOriginCert `json:"origins,omitempty"`
}

// BundleCert is a host certificate as sent to nodes.
type BundleCert struct {
	// Host is the hostname that the certificate is served for.
	Host HostName `json:"host"`
	// Generation is the sequence number of the host's certificate.
	Generation uint64 `json:"generation"`
	// SPKI is the hex-encoded SHA-256 of the subject public key info.
	SPKI string `json:"spki"`
	// Chain is the PEM-encoded certificate chain, leaf first.
	Chain string `json:"chain"`
	// Key is the private key, encrypted with the group key.
	Key Sealed `json:"key"`
}

// BundleChallenge is a pending ACME challenge as sent to nodes.
type BundleChallenge struct {
	// Host is the hostname being validated.
	Host HostName `json:"host"`
	// Token is the challenge token.
	Token string `json:"token"`
	// Response is the key authorization.
	Response string `json:"response"`
	// Type is tls-alpn-01, or empty for HTTP-01.
	Type ChallengeType `json:"type,omitempty"`
}
