package fleet

import (
	"maps"
	"net/url"
	"slices"
	"strconv"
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

// Matches reports whether e passes the filters of s. Notices are filtered only by type: a trigger requests its notice
// explicitly, and an incident has no host or client to filter by.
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
		return Invalid("ndjson", "newline-delimited output is supported only for webhooks with a JSON format")
	}
	if len(i.Target) > 512 {
		return NewError(ErrTooLarge, "url", "the URL's scheme and host have %d bytes; the limit is 512", len(i.Target))
	}
	if len(s.CA) > maxCABytes {
		return NewError(ErrTooLarge, "ca", "%d bytes of certificates; the limit is %d", len(s.CA), maxCABytes)
	}
	if len(s.Types) > maxIntegrationTypes || len(s.Hosts) > maxIntegrationHosts {
		return NewError(ErrTooLarge, "hosts", "%d types and %d hosts; the limits are %d and %d", len(s.Types),
			len(s.Hosts), maxIntegrationTypes, maxIntegrationHosts)
	}
	for _, t := range s.Types {
		if !t.IsNotice() && !slices.Contains(AttackTypes, t) {
			return Invalid("types", "invalid attack type %.50q: use one of %v", string(t), AttackTypes)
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
	return slices.DeleteFunc(slices.Clone(s.Keys), func(k SigningKey) bool {
		return !k.Until.IsZero() && !now.Before(k.Until)
	})
}

// IntegrationKind is the transport of an integration.
type IntegrationKind string

// Integration kinds.
const (
	// IntegrationWebhook is an HTTPS endpoint. Requests are signed according to Standard Webhooks.
	IntegrationWebhook IntegrationKind = "webhook"
	// IntegrationSyslog is RFC 5424 over TCP or TLS, with octet counting.
	IntegrationSyslog IntegrationKind = "syslog"
	// IntegrationOTLP is an OpenTelemetry collector that accepts OTLP/HTTP.
	IntegrationOTLP IntegrationKind = "otlp"
	// IntegrationChat is a chat or paging service.
	IntegrationChat IntegrationKind = "chat"
)

// kindFormats lists the formats that each kind supports, default first.
var kindFormats = map[IntegrationKind][]EventFormat{
	IntegrationWebhook: {FormatJSON, FormatCEF, FormatECS, FormatOCSF},
	IntegrationSyslog:  {FormatCEF, FormatJSON, FormatECS, FormatOCSF},
	IntegrationOTLP:    {FormatOTLP},
	IntegrationChat:    {FormatText},
}

// DefaultFormat returns the format used if an integration specifies none.
func (k IntegrationKind) DefaultFormat() EventFormat { return kindFormats[k][0] }

// chatServices contains the URL schemes of the supported chat and paging services. The value is true if the host part
// of the URL names a server, and false if it is a secret or a placeholder.
var chatServices = map[string]bool{
	"discord": false, "mattermost": true, "ntfy": true, "pagerduty": false, "pushover": false,
	"rocketchat": true, "slack": false,
}

// ChatServices returns the sorted URL schemes of the supported chat and paging services.
func ChatServices() []string { return slices.Sorted(maps.Keys(chatServices)) }

// IntegrationTarget is the parsed address of a receiver.
type IntegrationTarget struct {
	Kind IntegrationKind
	// URL is the address without the "otlp+" scheme prefix.
	URL *url.URL
	// Host is the server's name or IP address. Host and Port are zero if the service implies the server.
	Host string
	Port uint16
	// TLS reports whether the connection is encrypted.
	TLS bool
	// Display is the address with potentially secret parts redacted.
	Display string
}

const targetFormats = "use https://… for a webhook, syslog+tls://HOST:6514 or syslog+tcp://HOST:601, " +
	"otlp+https://COLLECTOR:4318, or the shoutrrr URL of a chat (slack, discord, mattermost, rocketchat, " +
	"ntfy) or pager (pagerduty, pushover)"

// ParseIntegrationTarget parses the address of a receiver. Errors never quote the address, which may be a secret.
func ParseIntegrationTarget(text string) (IntegrationTarget, error) {
	u, err := url.Parse(strings.TrimSpace(text))
	if err != nil || u.Scheme == "" || len(text) > 2048 {
		return IntegrationTarget{}, Invalid("url", "the address must be a URL of at most 2048 bytes: %s", targetFormats)
	}
	if hasServer, ok := chatServices[u.Scheme]; ok {
		t := IntegrationTarget{Kind: IntegrationChat, URL: u, TLS: true, Display: u.Scheme + "://…"}
		if !hasServer {
			return t, nil
		}
		return t.withServer(443)
	}
	t := IntegrationTarget{URL: u}
	switch u.Scheme {
	case "https":
		t.Kind, t.TLS = IntegrationWebhook, true
		return t.withServer(443)
	case "syslog+tls", "syslog+tcp":
		t.Kind, t.TLS = IntegrationSyslog, u.Scheme == "syslog+tls"
		if u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" {
			return t, Invalid("url",
				"a syslog address must have only a host and port, such as syslog+tls://siem.example.com:6514")
		}
		if t.TLS {
			return t.withServer(6514)
		}
		return t.withServer(601)
	case "otlp+https", "otlp+http":
		t.Kind, t.TLS = IntegrationOTLP, u.Scheme == "otlp+https"
		copied := *u
		t.URL = &copied
		if t.URL.Scheme = strings.TrimPrefix(u.Scheme, "otlp+"); strings.Trim(u.Path, "/") == "" {
			t.URL.Path = "/v1/logs"
		}
		return t.withServer(4318)
	case "http":
		return t, Invalid("url", "events would be sent unencrypted: use https")
	}
	return t, Invalid("url", "unsupported URL scheme: %s", targetFormats)
}

// withServer returns t with Host, Port and Display set from its URL. port is the default port.
func (t IntegrationTarget) withServer(port uint16) (IntegrationTarget, error) {
	t.Host, t.Port = strings.TrimSuffix(strings.ToLower(t.URL.Hostname()), "."), port
	if p := t.URL.Port(); p != "" {
		n, err := strconv.ParseUint(p, 10, 16)
		if err != nil || n == 0 {
			return t, Invalid("url", "invalid port: use 1 to 65535")
		}
		t.Port = uint16(n)
	}
	if t.Host == "" || strings.ContainsAny(t.Host, "%\\ ") {
		return t, Invalid("url", "the address has no valid host: %s", targetFormats)
	}
	scheme := t.URL.Scheme
	if t.Kind == IntegrationOTLP {
		scheme = "otlp+" + scheme
	}
	t.Display = scheme + "://" + t.URL.Host
	if t.URL.User != nil || strings.Trim(t.URL.Path, "/") != "" && t.Kind != IntegrationOTLP || t.URL.RawQuery != "" {
		t.Display += "/…"
	}
	return t, nil
}

// reservedHeaders are set by the sender. An entry that ends in '-' is a prefix.
var reservedHeaders = []string{
	"host", "connection", "transfer-encoding", "upgrade", "te", "trailer", "expect", "user-agent", "keep-alive", "proxy-",
}

// ValidateHeaders validates the custom headers of an integration. Errors never include header values.
func ValidateHeaders(headers map[string]string) error {
	if len(headers) > 16 {
		return NewError(ErrTooLarge, "headers", "%d headers; the limit is 16", len(headers))
	}
	for name, value := range headers {
		lower := strings.ToLower(name)
		invalid := strings.ContainsFunc(name, func(r rune) bool {
			return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && r != '-' && r != '_'
		})
		if invalid || name == "" || len(name) > 64 {
			return Invalid("headers", "invalid header name %.64q", name)
		}
		for _, reserved := range append(reservedHeaders, "content-", "webhook-") {
			if lower == reserved || strings.HasSuffix(reserved, "-") && strings.HasPrefix(lower, reserved) {
				return Invalid("headers", "header %s is reserved and cannot be set", name)
			}
		}
		if len(value) > 4096 || strings.ContainsFunc(value, func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f }) {
			return Invalid("headers", "the value of header %s exceeds 4096 bytes or contains control characters", name)
		}
	}
	return nil
}
