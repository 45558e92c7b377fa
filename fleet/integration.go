package fleet

import (
	"slices"
	"strings"
	"time"
)

// IntegrationID identifies an integration within its tenant.
type IntegrationID string

// Integration forwards a tenant's attack events to an external receiver.
type Integration struct {
	// ID is the identifier of the integration, unique within the tenant.
	ID IntegrationID `json:"id"`
	// Tenant is the tenant that owns the integration.
	Tenant TenantID `json:"tenant"`
	// Kind is webhook, syslog, otlp or chat.
	Kind IntegrationKind `json:"kind"`
	// Target is the receiver's address with potentially secret parts redacted.
	Target string `json:"target"`
	// Spec is the user-defined configuration.
	Spec IntegrationSpec `json:"spec"`
	// Generation is the version of the integration's secrets, starting at 1.
	Generation uint64 `json:"generation"`
	// Replay is the most recent request to resend past events.
	Replay *IntegrationReplay `json:"replay,omitempty"`
	Meta
}

// IntegrationSpec is the user-defined configuration of an integration, excluding secrets. An event is sent if it
// matches all filters that are set.
type IntegrationSpec struct {
	// Format is the event format: json, cef, ecs, ocsf, otlp or text. The default depends on the kind.
	Format EventFormat `json:"format,omitempty" enum:",json,cef,ecs,ocsf,otlp,text" doc:"event format, see docs/integrations.md; the default depends on the kind"`
	// NDJSON reports whether a webhook receives newline-delimited JSON instead of an array.
	NDJSON bool `json:"ndjson,omitempty" doc:"send newline-delimited JSON instead of an array (webhooks only)"`
	// CA is the PEM-encoded CA bundle for verifying the receiver. The default is the member's trust store.
	CA string `json:"ca,omitempty" maxLength:"16384" doc:"PEM-encoded CA bundle for verifying the receiver; default is the member's trust store"`
	// Types is the list of attack types to send. Empty means all types.
	Types []AttackType `json:"types,omitempty" maxItems:"64" doc:"only these attack types"`
	// Hosts is the list of hosts whose events are sent. Empty means all hosts.
	Hosts []HostName `json:"hosts,omitempty" maxItems:"100" doc:"only these hosts"`
	// Blocked reports whether only blocked requests are sent.
	Blocked bool `json:"blocked,omitempty" doc:"only requests that were blocked"`
	// Severity is the minimum rule severity to send: notice, warning, error or critical.
	Severity Severity `json:"severity,omitempty" enum:",notice,warning,error,critical" doc:"only events with a rule of at least this severity"`
	// Disabled reports whether delivery is turned off.
	Disabled bool `json:"disabled,omitempty" doc:"turn delivery off"`
}

// EventFormat is the encoding of delivered events.
type EventFormat string

// Event formats.
const (
	FormatJSON EventFormat = "json"
	FormatCEF  EventFormat = "cef"
	FormatECS  EventFormat = "ecs"
	FormatOCSF EventFormat = "ocsf"
	FormatOTLP EventFormat = "otlp"
	FormatText EventFormat = "text"
)

// Severity is the severity of a rule match.
type Severity string

// Severities lists the severities in ascending order.
var Severities = []Severity{"notice", "warning", "error", "critical"}

// Severity returns the highest severity among the matched rules. A missing or unknown severity counts as notice.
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

// Matches reports whether e passes the filters of s. Notices are filtered only by type, because triggers request them
// explicitly and incidents have no host or client.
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

// Integration limits.
const (
	// MaxIntegrationsPerTenant is the maximum number of integrations per tenant.
	MaxIntegrationsPerTenant = 20
	// MaxIntegrationSecretBytes is the maximum size of an integration's URL, headers and keys.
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
		return Invalid("kind", "invalid integration kind %q", string(i.Kind))
	}
	s := i.Spec
	if !slices.Contains(formats, s.Format) {
		return Invalid("format", "a %s cannot send the format %q: use one of %v", i.Kind, string(s.Format), formats)
	}
	if s.NDJSON && (i.Kind != IntegrationWebhook || s.Format == FormatCEF) {
		return Invalid("lines", "newline-delimited output is supported only for webhooks with a JSON format")
	}
	if len(s.CA) > maxCABytes || len(i.Target) > 512 {
		return NewError(ErrTooLarge, "ca", "%d bytes of certificates; the limit is %d", len(s.CA), maxCABytes)
	}
	if len(s.Types) > maxIntegrationTypes || len(s.Hosts) > maxIntegrationHosts {
		return NewError(ErrTooLarge, "hosts", "%d types and %d hosts; the limits are %d and %d", len(s.Types), len(s.Hosts), maxIntegrationTypes, maxIntegrationHosts)
	}
	for _, t := range s.Types {
		if !t.IsNotice() && !slices.Contains(AttackTypes, t) {
			return Invalid("types", "invalid attack type %.50q: use a type such as sqli, see docs/glossary.md", string(t))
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

// maxCABytes is the maximum size of IntegrationSpec.CA.
const maxCABytes = 16 << 10

// IntegrationReplay is a request to resend the events in a time range.
type IntegrationReplay struct {
	// ID is the identifier of the replay request.
	ID string `json:"id"`
	// Since is the start of the time range.
	Since time.Time `json:"since"`
	// Until is the end of the time range.
	Until time.Time `json:"until"`
}

// IntegrationRecord is the stored form of an integration.
type IntegrationRecord struct {
	Integration
	// Secret is the IntegrationSecret, encrypted with the KEK.
	Secret Sealed `json:"secret"`
}

// IntegrationSecret is the encrypted part of an integration.
type IntegrationSecret struct {
	// URL is the receiver's full address.
	URL string `json:"url"`
	// Headers is the set of HTTP headers sent with each webhook or OTLP request.
	Headers map[string]string `json:"headers,omitempty"`
	// Keys is the list of webhook signing keys, newest first. Older keys remain during a rotation's overlap period.
	Keys []SigningKey `json:"keys,omitempty"`
}

// SigningKey is a symmetric Standard Webhooks signing key.
type SigningKey struct {
	// Key is the secret key.
	Key []byte `json:"key"`
	// Until is when the key expires. The zero value means never.
	Until time.Time `json:"until,omitzero"`
}

// ActiveKeys returns the signing keys that have not expired at now.
func (s IntegrationSecret) ActiveKeys(now time.Time) []SigningKey {
	return slices.DeleteFunc(slices.Clone(s.Keys), func(k SigningKey) bool { return !k.Until.IsZero() && !now.Before(k.Until) })
}
