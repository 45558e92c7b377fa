package fleet

import (
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// IntegrationKind is how events are sent.
type IntegrationKind string

// The kinds of integration.
const (
	// IntegrationWebhook is HTTPS, signed as Standard Webhooks says.
	IntegrationWebhook IntegrationKind = "webhook"
	// IntegrationSyslog is RFC 5424 over TCP or TLS, with octet counting.
	IntegrationSyslog IntegrationKind = "syslog"
	// IntegrationOTLP is an OpenTelemetry collector, by HTTP.
	IntegrationOTLP IntegrationKind = "otlp"
	// IntegrationChat is a chat or a pager.
	IntegrationChat IntegrationKind = "chat"
)

// kindFormats are the formats that each kind can send, the default first.
var kindFormats = map[IntegrationKind][]EventFormat{
	IntegrationWebhook: {FormatJSON, FormatCEF, FormatECS, FormatOCSF},
	IntegrationSyslog:  {FormatCEF, FormatJSON, FormatECS, FormatOCSF},
	IntegrationOTLP:    {FormatOTLP},
	IntegrationChat:    {FormatText},
}

// DefaultFormat is the format of an integration that names none.
func (k IntegrationKind) DefaultFormat() EventFormat { return kindFormats[k][0] }

// chatServices are the chats and pagers that can be sent to, by the scheme of their URL. Whether the address names the
// server is said beside: with the others it is a secret or means nothing.
var chatServices = map[string]bool{
	"discord": false, "mattermost": true, "ntfy": true, "pagerduty": false, "pushover": false, "rocketchat": true, "slack": false,
}

// ChatServices lists the schemes of the chats and pagers that can be sent to.
func ChatServices() []string { return slices.Sorted(maps.Keys(chatServices)) }

// IntegrationTarget is the parsed address of a receiver.
type IntegrationTarget struct {
	Kind IntegrationKind
	// URL is the address without the part of its scheme that chooses the kind.
	URL *url.URL
	// Host is the server's name or IP address; empty where only the service knows it. Port is zero then.
	Host string
	Port uint16
	// TLS: the connection is encrypted.
	TLS bool
	// Display is what may be shown of it.
	Display string
}

const targetFormats = "give https://… for a webhook, syslog+tls://HOST:6514 or syslog+tcp://HOST:601, otlp+https://COLLECTOR:4318, or the shoutrrr URL of a chat (slack, discord, mattermost, rocketchat, ntfy) or pager (pagerduty, pushover)"

// ParseIntegrationTarget reads the address of a receiver. What an error says is never out of the address: that may be a
// secret.
func ParseIntegrationTarget(text string) (IntegrationTarget, error) {
	u, err := url.Parse(strings.TrimSpace(text))
	if err != nil || u.Scheme == "" || len(text) > 2048 {
		return IntegrationTarget{}, Invalid("url", "the address is no URL of at most 2048 bytes: %s", targetFormats)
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
			return t, Invalid("url", "a syslog receiver has a host and a port only, such as syslog+tls://siem.example.com:6514")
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
		return t, Invalid("url", "events would cross the network in the clear: use https")
	}
	return t, Invalid("url", "events cannot be sent to such an address: %s", targetFormats)
}

// withServer fills in the server and what is shown of the address.
func (t IntegrationTarget) withServer(port uint16) (IntegrationTarget, error) {
	t.Host, t.Port = strings.TrimSuffix(strings.ToLower(t.URL.Hostname()), "."), port
	if p := t.URL.Port(); p != "" {
		n, err := strconv.ParseUint(p, 10, 16)
		if err != nil || n == 0 {
			return t, Invalid("url", "the port of the address is none: use 1 to 65535")
		}
		t.Port = uint16(n)
	}
	if t.Host == "" || strings.ContainsAny(t.Host, "%\\ ") {
		return t, Invalid("url", "the address names no server: %s", targetFormats)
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

// reservedHeaders are set by the sender.
var reservedHeaders = []string{"host", "connection", "transfer-encoding", "upgrade", "te", "trailer", "expect", "user-agent", "keep-alive", "proxy-"}

// ValidateHeaders checks the headers that go with what an integration sends. No value is in an error.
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
			return Invalid("headers", "%.64q is not the name of a header", name)
		}
		for _, edgeAddrs := range append(reservedHeaders, "content-", "webhook-") {
			if lower == edgeAddrs || strings.HasSuffix(edgeAddrs, "-") && strings.HasPrefix(lower, edgeAddrs) {
				return Invalid("headers", "the header %s is set by the edge itself", name)
			}
		}
		if len(value) > 4096 || strings.ContainsFunc(value, func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f }) {
			return Invalid("headers", "the value of the header %s has more than 4096 bytes, or control characters", name)
		}
	}
	return nil
}
