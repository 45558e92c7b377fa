package proxy

import (
	"net/url"
	"strings"

	"github.com/edgefleet/edgefleet/fleet/request"
)

// setPath sets the path that the origin receives (ADR 30). By default, net/url would re-encode a path that contains an
// unexpected byte, and turn an encoded slash into a slash.
func (x *exchange) setPath(out *url.URL) {
	path, _, _ := strings.Cut(requestTarget(x.r), "?")
	if !strings.HasPrefix(path, "/") {
		return
	}
	if !x.host.Forwarding.PreservePath {
		l := request.Locate(path)
		out.Path, out.RawPath = l.Readings[0], l.Forward
		return
	}
	l := request.LocateLiteral(path)
	out.Path, out.RawPath = l.Readings[0], l.Forward
	// Opaque is sent byte for byte, but net/url takes a leading // for an authority. An origin might cut the path at a #,
	// which the rules did not do.
	if !strings.HasPrefix(path, "//") && !strings.Contains(path, "#") {
		out.Opaque = path
	}
}
