package fleet

import (
	"slices"
	"strings"
	"time"
)

// IntegrationID names an integration within its tenant.
type IntegrationID string

// Integration sends a tenant's attack events to a receiver of the tenant's own.
type Integration struct {
	ID     IntegrationID   `json:"id"`
	Tenant TenantID        `json:"tenant"`
	Kind   IntegrationKind `json:"kind"`
	// Target is what may be shown of the receiver's address: the rest may be a secret, and is sealed.
	Target string          `json:"target"`
	Spec   IntegrationSpec `json:"spec"`
	// Generation counts the sealed secrets that it had, from 1.
	Generation uint64 `json:"generation"`
	// Replay is the last request to send events of the past again.
	Replay *IntegrationReplay `json:"replay,omitempty"`
	Meta
}

// IntegrationSpec is what people decide about an integration, but for its secrets.
type IntegrationSpec struct {
	Format EventFormat `json:"format,omitempty" enum:",json,cef,ecs,ocsf,otlp,text" doc:"how events are written, see docs/integrations.md; default: the first that the kind can send"`
	// NDJSON sends one JSON document a line instead of an array.
	NDJSON bool `json:"lines,omitempty" doc:"webhooks: one JSON document a line (NDJSON) instead of an array"`
	// CA are the certificates (PEM) that the receiver's is verified with; empty are those that the member trusts.
	CA string `json:"ca,omitempty" maxLength:"16384" doc:"CA certificates, PEM, that the receiver's certificate is verified with; default: those that members trust"`
	// Types, Hosts, Blocked and Severity choose events; all must hold, and an empty one always does.
	Types    []AttackType `json:"types,omitempty" maxItems:"64" doc:"only these attack types"`
	Hosts    []HostName   `json:"hosts,omitempty" maxItems:"100" doc:"only these hosts"`
	Blocked  bool         `json:"blocked,omitempty" doc:"only requests that were blocked"`
	Severity Severity     `json:"severity,omitempty" enum:",notice,warning,error,critical" doc:"only events with a rule of at least this severity"`
	// Disabled keeps it from sending.
	Disabled bool `json:"disabled,omitempty" doc:"send nothing"`
}

// EventFormat is how an integration writes events.
type EventFormat string

// The formats.
const (
	FormatJSON EventFormat = "json"
	FormatCEF  EventFormat = "cef"
	FormatECS  EventFormat = "ecs"
	FormatOCSF EventFormat = "ocsf"
	FormatOTLP EventFormat = "otlp"
	FormatText EventFormat = "text"
)

// Severity orders rules by how bad a match is.
type Severity string

// Severities are those that a filter may ask for, the mildest first.
var Severities = []Severity{"notice", "warning", "error", "critical"}

// Severity is that of the event's worst rule; rules that say none, or something else, are notices.
func (e Event) Severity() Severity {
	worst := 0
	for _, r := range e.Rules {
		s := Severity(strings.ToLower(r.Severity))
		if s == "alert" || s == "emergency" {
			s = "critical"
		}
		worst = max(worst, slices.Index(Severities, s))
	}
	return Severities[worst]
}

// Matches reports whether e is one of the events that s chooses. Of notices only the types choose: who made a trigger asked for
// its, and an incident has neither host nor client.
func (s IntegrationSpec) Matches(e Event) bool {
	if e.Type.IsNotice() {
		return len(s.Types) == 0 || slices.Contains(s.Types, e.Type)
	}
	switch {
	case len(s.Types) > 0 && !slices.Contains(s.Types, e.Type),
		len(s.Hosts) > 0 && !slices.Contains(s.Hosts, e.Host),
		s.Blocked && e.Status != Blocked:
		return false
	}
	return s.Severity == "" || slices.Index(Severities, e.Severity()) >= slices.Index(Severities, s.Severity)
}

// Limits of integrations.
const (
	// MaxIntegrationsPerTenant bounds the integrations of one tenant.
	MaxIntegrationsPerTenant = 20
	// MaxIntegrationSecretBytes bounds what is sealed of an integration: its address, headers and keys.
	MaxIntegrationSecretBytes = 16 << 10
	maxIntegrationTypes       = 64
	maxIntegrationHosts       = 100
)

// Validate checks the invariants of i.
func (i Integration) Validate() error {
	if err := ValidateID("integration", i.ID); err != nil {
		return err
	}
	formats, ok := kindFormats[i.Kind]
	if !ok {
		return Invalid("kind", "%q is not a kind of integration", string(i.Kind))
	}
	s := i.Spec
	if !slices.Contains(formats, s.Format) {
		return Invalid("format", "a %s cannot send the format %q: use one of %v", i.Kind, string(s.Format), formats)
	}
	if s.NDJSON && (i.Kind != IntegrationWebhook || s.Format == FormatCEF) {
		return Invalid("lines", "only JSON that is sent to a webhook can be an array or lines")
	}
	if len(s.CA) > maxCABytes || len(i.Target) > 512 {
		return NewError(ErrTooLarge, "ca", "%d bytes of certificates; the limit is %d", len(s.CA), maxCABytes)
	}
	if len(s.Types) > maxIntegrationTypes || len(s.Hosts) > maxIntegrationHosts {
		return NewError(ErrTooLarge, "hosts", "%d types and %d hosts; the limits are %d and %d", len(s.Types), len(s.Hosts), maxIntegrationTypes, maxIntegrationHosts)
	}
	for _, t := range s.Types {
		if !t.IsNotice() && !slices.Contains(AttackTypes, t) {
			return Invalid("types", "%.50q is not an attack type: use those of docs/glossary.md, such as sqli", string(t))
		}
	}
	for _, h := range s.Hosts {
		name := h
		if below, ok := h.Wildcard(); ok {
			name = below
		}
		if _, err := ParseHostName(string(name)); err != nil {
			return err
		}
	}
	if s.Severity != "" && !slices.Contains(Severities, s.Severity) {
		return Invalid("severity", "%.50q is not a severity: use one of %v", string(s.Severity), Severities)
	}
	return nil
}

// maxCABytes bounds the certificates that a receiver is verified with.
const maxCABytes = 16 << 10

// IntegrationReplay asks to send the events of a time again.
type IntegrationReplay struct {
	// ID tells one request from the next.
	ID    string    `json:"id"`
	Since time.Time `json:"since"`
	Until time.Time `json:"until"`
}

// IntegrationRecord is an integration with its secrets, sealed by the KEK.
type IntegrationRecord struct {
	Integration
	Secret Sealed `json:"secret"`
}

// IntegrationSecret is what is sealed of an integration.
type IntegrationSecret struct {
	// URL is the whole address.
	URL string `json:"url"`
	// Headers go with each request to a webhook or a collector.
	Headers map[string]string `json:"headers,omitempty"`
	// Keys sign webhooks: the newest first, and those before it for as long as both are good.
	Keys []SigningKey `json:"keys,omitempty"`
}

// SigningKey signs webhooks (Standard Webhooks, symmetric).
type SigningKey struct {
	Key []byte `json:"key"`
	// Until is when it ends; zero never.
	Until time.Time `json:"until,omitzero"`
}

// ActiveKeys are the keys that sign at that time.
func (s IntegrationSecret) ActiveKeys(now time.Time) []SigningKey {
	return slices.DeleteFunc(slices.Clone(s.Keys), func(k SigningKey) bool { return !k.Until.IsZero() && !now.Before(k.Until) })
}
