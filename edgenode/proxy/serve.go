package proxy

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
)

// challengePrefix is the path prefix of HTTP-01 challenges (RFC 8555 section 8.3).
const challengePrefix = "/.well-known/acme-challenge/"

// loopHeader is the loop detection header of content delivery networks (RFC 8586).
const loopHeader = "Cdn-Loop"

// maxToken is the maximum length of a challenge token. CAs use 43 characters.
const maxToken = 256

// serveHTTPS serves a request on the TLS listener.
func (p *Proxy) serveHTTPS(x *exchange) {
	name, ok := canonicalHost(x.r.Host)
	if !ok || x.r.TLS == nil {
		x.respondError("unknown_host", http.StatusMisdirectedRequest)
		return
	}
	sni, ok := canonicalHost(x.r.TLS.ServerName)
	if x.name, x.host = name, x.snapshot.Host(name); x.host == nil {
		x.respondError("unknown_host", http.StatusMisdirectedRequest)
		return
	}
	// Check the host against the connection's SNI name. Otherwise a client could reuse the connection for another
	// tenant's host, or to bypass a stricter client certificate policy.
	if !ok || !x.connectionAllows(name, sni) {
		x.host = nil // reveal nothing about the host
		x.respondError("other_host", http.StatusMisdirectedRequest)
		return
	}
	p.counters.forTenant(x.host.Tenant).requests.Add(1)
	// A CA may have followed a redirect to HTTPS.
	if token, challenge := challengeToken(x.r); challenge {
		x.serveChallenge(token)
		return
	}
	if x.checkRequest() && x.admit() {
		x.forward()
	}
}

// serveChallenge responds to a known challenge token. Other tokens are forwarded, because the customer may run an ACME
// client on the origin. Such a request is not inspected, so all headers are dropped except those used for loop
// detection.
func (x *exchange) serveChallenge(token string) {
	if keyAuth, known := x.snapshot.Challenges[state.ChallengeKey{Host: x.name, Token: token}]; known {
		x.writeChallengeResponse(keyAuth)
		return
	}
	if x.host.Contested { // its origin could otherwise obtain a certificate for another tenant's name
		x.respondError("contested_host", http.StatusMisdirectedRequest)
		return
	}
	if x.checkRequest() {
		x.r.Header = http.Header{"Via": x.r.Header["Via"], loopHeader: x.r.Header[loopHeader]}
		x.forward()
	}
}

// serveHTTP serves a request on the plain listener, which handles challenges and redirects to HTTPS.
func (p *Proxy) serveHTTP(x *exchange) {
	name, ok := canonicalHost(x.r.Host)
	if !ok {
		x.respondError("unknown_host", http.StatusMisdirectedRequest)
		return
	}
	token, challenge := challengeToken(x.r)
	// A challenge may be published before its host, because the certificate is issued first.
	if keyAuth, known := x.snapshot.Challenges[state.ChallengeKey{Host: name, Token: token}]; challenge && known {
		x.writeChallengeResponse(keyAuth)
		return
	}
	if x.name, x.host = name, x.snapshot.Host(name); x.host == nil {
		x.respondError("unknown_host", http.StatusMisdirectedRequest)
		return
	}
	p.counters.forTenant(x.host.Tenant).requests.Add(1)
	switch {
	case challenge:
		x.serveChallenge(token)
	case x.checkRequest():
		x.servePlain(string(name))
	}
}

// challengeToken returns the token of a request that has exactly the form of an HTTP-01 validation request.
func challengeToken(r *http.Request) (token string, ok bool) {
	token, ok = strings.CutPrefix(requestTarget(r), challengePrefix)
	if !ok || token == "" || len(token) > maxToken || (r.Method != http.MethodGet && r.Method != http.MethodHead) {
		return "", false
	}
	if r.ContentLength != 0 || len(r.TransferEncoding) > 0 {
		return "", false
	}
	for i := range len(token) {
		c := token[i]
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' {
			return "", false
		}
	}
	return token, true
}

func (x *exchange) writeChallengeResponse(keyAuth string) {
	h := x.w.Header()
	h.Set("Content-Type", "text/plain; charset=utf-8")
	h.Set("Content-Length", strconv.Itoa(len(keyAuth)))
	h.Set("Cache-Control", "no-store")
	h.Set("X-Request-Id", x.id)
	_, _ = x.w.Write([]byte(keyAuth)) // fails only if the client is gone
}

// servePlain redirects to HTTPS. It forwards the request instead if the host allows plain HTTP and has no client
// certificate policy. Plain HTTP is for hosts whose TLS is terminated by a CDN.
func (x *exchange) servePlain(name string) {
	if !x.host.Plain || x.host.ClientPolicy != "" {
		x.redirect(name)
		return
	}
	if x.admit() {
		x.forward()
	}
}

// redirect redirects to HTTPS, preserving the method, path and query.
func (x *exchange) redirect(name string) {
	if port := x.proxy.options.HTTPSPort; port != 443 {
		name += ":" + strconv.Itoa(int(port))
	}
	path := requestTarget(x.r)
	if path == "*" {
		path = "/"
	}
	h := x.w.Header()
	h.Set("Location", "https://"+name+path)
	h.Set("X-Request-Id", x.id)
	h.Set("Content-Length", "0")
	x.w.WriteHeader(http.StatusPermanentRedirect)
}

// checkRequest rejects requests that must never be forwarded, regardless of rules. It reports whether the request
// passed.
func (x *exchange) checkRequest() bool {
	switch r := x.r; {
	case r.Method == http.MethodConnect || r.Method == http.MethodTrace:
		x.respondError("method", http.StatusMethodNotAllowed)
	case !strings.HasPrefix(requestTarget(r), "/") && (r.Method != http.MethodOptions || r.RequestURI != "*"):
		// With an opaque form such as "http:admin", the origin would see a different path from the rules.
		x.respondError("target", http.StatusBadRequest)
	case x.isLoop():
		x.respondError("loop", http.StatusLoopDetected)
	case r.ContentLength > x.maxBodyBytes():
		x.respondError("body_too_large", http.StatusRequestEntityTooLarge)
	default:
		return true
	}
	return false
}

// isLoop reports whether this node or another node of its fleet has already forwarded the request.
func (x *exchange) isLoop() bool {
	for _, line := range x.r.Header[loopHeader] {
		for hop := range strings.SplitSeq(line, ",") {
			// RFC 8586: a name, followed by parameters after semicolons.
			id, _, _ := strings.Cut(hop, ";")
			if strings.TrimSpace(id) == x.proxy.loop {
				return true
			}
		}
	}
	for _, line := range x.r.Header["Via"] {
		for hop := range strings.SplitSeq(line, ",") {
			// RFC 9110 section 7.6.3: protocol, received-by, optional comment.
			if f := strings.Fields(hop); len(f) >= 2 && strings.EqualFold(f[1], x.proxy.via) {
				return true
			}
		}
	}
	return false
}

// maxHostHeader is the length of the longest hostname with a trailing dot, a colon and a port.
const maxHostHeader = 253 + 1 + 1 + 5

// canonicalHost converts a Host, :authority or SNI value to the stored form: lower case, without port or trailing dot.
// ok is false if s is not a hostname, for example an IP address or a value with userinfo or spaces.
func canonicalHost(s string) (_ fleet.HostName, ok bool) {
	if len(s) > maxHostHeader {
		return "", false
	}
	name, port, found := strings.Cut(s, ":")
	if found && port != "" {
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || port[0] == '+' {
			return "", false
		}
	}
	lower := strings.Map(asciiLower, strings.TrimSuffix(name, "."))
	h, err := fleet.ParseHostName(lower)
	return h, err == nil
}

// asciiLower folds only A to Z. strings.ToLower also maps some non-ASCII letters, such as the Kelvin sign, to ASCII.
func asciiLower(r rune) rune {
	if 'A' <= r && r <= 'Z' {
		return r + ('a' - 'A')
	}
	return r
}
