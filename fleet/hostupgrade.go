package fleet

import (
	"slices"
	"strings"
)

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
		return Invalid(field, "%d upgrade protocols exceed the maximum of %d: remove some", len(protocols), maxUpgradeProtocols)
	}
	for _, p := range protocols {
		// RFC 9110 section 7.8: protocol-name ["/" protocol-version].
		name, version, versioned := strings.Cut(p, "/")
		if len(p) > maxUpgradeProtocolLength || !isHTTPToken(name) || versioned && !isHTTPToken(version) {
			return Invalid(field, "%.80q is not a protocol name: use one name of at most %d characters, such as SPDY/3.1",
				p, maxUpgradeProtocolLength)
		}
		if IsHTTPUpgrade(p) {
			return Invalid(field, "upgrade to %s is never allowed, because the requests that follow would bypass inspection: "+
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
