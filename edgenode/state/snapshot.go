package state

import (
	"crypto/tls"
	"crypto/x509"
	"net/netip"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/fleet/rules"
	"github.com/edgefleet/edgefleet/tls/keyring"
)

// Host is a protected host as the proxy uses it. It is immutable once published.
type Host struct {
	Name   fleet.HostName
	Tenant fleet.TenantID
	// Mode is the host's default mode. The tenant's rules may override it per request.
	Mode fleet.Mode
	// Origins has at least one entry.
	Origins []fleet.Endpoint
	// AllowedOrigins are the private address ranges that an operator allowed for the tenant. They are checked again
	// when dialing.
	AllowedOrigins []netip.Prefix
	// MinVersion is the minimum TLS version. Zero means the node's default.
	MinVersion uint16
	// HSTS is the Strict-Transport-Security value to set, or empty for none.
	HSTS string
	// ClientPolicy identifies the client certificate policy, and is empty if clients are not authenticated. A tenant's
	// hosts with equal values have the same policy. ClientAuth determines whether a certificate is required, and
	// ClientCAs verifies it.
	ClientPolicy string
	ClientAuth   fleet.ClientAuth
	ClientCAs    *x509.CertPool
	// Plain reports that plain HTTP is served instead of redirected.
	Plain bool
	// Contested reports that the host is unproven and that another tenant claims an overlapping name.
	Contested bool
	// Forwarding configures how requests are forwarded to origins.
	Forwarding fleet.Forwarding
	// OriginCerts are the client certificates for origins that request them.
	OriginCerts *OriginCerts
	// Rules are the tenant's compiled rules, or nil if it has none.
	Rules *rules.Set
	// RulesMissing reports that the tenant's rules bundle could not be loaded.
	RulesMissing bool
	// FailPolicy determines how uninspected requests are handled.
	FailPolicy fleet.FailPolicy
	// Sensitivity configures the managed rules.
	Sensitivity fleet.Sensitivity
	// Instance is the application that the host belongs to.
	Instance string
}

// ChallengeKey identifies an HTTP-01 challenge. The node responds only to known tokens.
type ChallengeKey struct {
	Host  fleet.HostName
	Token string
}

// Snapshot contains all state needed to serve a request. It is immutable and is replaced atomically.
type Snapshot struct {
	// Hosts is keyed by exact or wildcard name, such as *.example.com. Use Host to look up a requested name.
	Hosts map[fleet.HostName]*Host
	// Canaries tracks, by host, the changes that this node runs as a canary.
	Canaries map[fleet.HostName]*Canary
	// Challenges contains the response body of each HTTP-01 challenge.
	Challenges map[ChallengeKey]string
	// Validations are the TLS-ALPN-01 certificates, which are served only in a CA's validation handshake.
	Validations map[fleet.HostName]*tls.Certificate
	// Lists are the tenants' IP lists. A tenant is absent if it has none or they failed to load.
	Lists map[fleet.TenantID]*iplist.Table
	// Versions are the versions of the manifests in the snapshot. A kind that was never applied is absent.
	Versions map[fleet.ManifestKind]fleet.Version
	// GroupKey is the node's newest group key, from which session ticket keys are derived. Its Epoch is 0 until the
	// first key arrives.
	GroupKey keyring.GroupKey
	// Managed are the managed rules, or nil for the built-in rules.
	Managed *waf.Managed
}

// Host returns the host that serves a canonical name, or nil. It prefers an exact match over a single-label wildcard.
func (s *Snapshot) Host(name fleet.HostName) *Host {
	if h := s.Hosts[name]; h != nil {
		return h
	}
	label, parent, found := strings.Cut(string(name), ".")
	if !found || label == "" || label == "*" {
		return nil
	}
	return s.Hosts[fleet.HostName("*."+parent)]
}

// Listed returns the IP list that contains a client of h. locate may be nil.
func (s *Snapshot) Listed(h *Host, client netip.Addr, locate func(netip.Addr) iplist.Place, now time.Time) rules.Source {
	if h.Rules.ListsOff() {
		return ""
	}
	return s.Lists[h.Tenant].List(client, locate, now)
}
