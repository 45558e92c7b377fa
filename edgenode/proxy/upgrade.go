package proxy

import (
	"net/http"
	"slices"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// filterUpgrade reduces the Upgrade header to the one protocol that the origin may switch to, or removes it.
// httputil.ReverseProxy rejects a 101 response that names any other protocol.
func (x *exchange) filterUpgrade() {
	protocol := selectUpgrade(x.r, x.host.Forwarding.UpgradeProtocols)
	x.r.Header.Del("Http2-Settings")
	x.r.Header.Del("Upgrade")
	if protocol != "" {
		x.r.Header.Set("Upgrade", protocol)
		x.w.webSocket = isWebSocket(protocol)
	}
}

// selectUpgrade returns the first protocol offered by r that is WebSocket or in allowed. It returns "" if there is none,
// or if r also offers a protocol that would tunnel HTTP requests past the rules.
func selectUpgrade(r *http.Request, allowed []string) string {
	if r.ProtoMajor != 1 || r.ProtoMinor == 0 { // RFC 9110 section 7.8: Upgrade is ignored in HTTP/1.0
		return ""
	}
	selected := ""
	for _, line := range r.Header["Upgrade"] {
		for protocol := range strings.SplitSeq(line, ",") {
			protocol = strings.Trim(protocol, " \t")
			if fleet.IsHTTPUpgrade(protocol) {
				return ""
			}
			handshake := isWebSocket(protocol) && r.Method == http.MethodGet && r.ContentLength == 0
			listed := slices.ContainsFunc(allowed, func(a string) bool { return strings.EqualFold(a, protocol) })
			if selected == "" && (handshake || listed) {
				selected = protocol
			}
		}
	}
	return selected
}

func isWebSocket(protocol string) bool { return strings.EqualFold(protocol, "websocket") }

// http1Only restricts an unused transport to HTTP/1.1.
func http1Only(t *http.Transport) *http.Transport {
	t.Protocols = new(http.Protocols)
	t.Protocols.SetHTTP1(true)
	return t
}

// transportFor returns the transport for r. HTTP/2 has no Upgrade, and net/http avoids it only for WebSocket.
func (o *origin) transportFor(r *http.Request) *http.Transport {
	if r.Header.Get("Upgrade") != "" {
		return o.upgrades
	}
	return o.transport
}
