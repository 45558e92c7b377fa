package proxy

import (
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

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
