package fleet

import (
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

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

// chatServices contains the URL schemes of the supported chat and paging services. The value reports whether the URL's
// host is a server name. Otherwise, the host is a secret or a placeholder.
var chatServices = map[string]bool{
	"discord": false, "mattermost": true, "ntfy": true, "pagerduty": false, "pushover": false, "rocketchat": true, "slack": false,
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
			return t, Invalid("url", "a syslog address must have only a host and port, such as syslog+tls://siem.example.com:6514")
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
var reservedHeaders = []string{"host", "connection", "transfer-encoding", "upgrade", "te", "trailer", "expect", "user-agent", "keep-alive", "proxy-"}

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
