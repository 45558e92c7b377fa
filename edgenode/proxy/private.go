package proxy

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/edgefleet/edgefleet/fleet"
)

// connectionSchemes are the authentication schemes with which an origin authenticates the connection instead of the
// request (RFC 4559 section 6, RFC 9110 section 3.3), in lower case. "nego" covers Negotiate and Nego2.
var connectionSchemes = []string{"ntlm", "nego", "kerberos", "pku2u"}

// authenticatesConnection reports whether h carries credentials of one of the connectionSchemes. It matches the scheme
// by prefix, because some servers do too.
func authenticatesConnection(h http.Header) bool {
	for _, value := range h["Authorization"] {
		for credentials := range strings.SplitSeq(value, ",") {
			credentials = strings.TrimSpace(credentials)
			if slices.ContainsFunc(connectionSchemes, func(scheme string) bool {
				return len(credentials) >= len(scheme) && strings.EqualFold(credentials[:len(scheme)], scheme)
			}) {
				return true
			}
		}
	}
	return false
}

// privateRoutes holds the origin connections that belong to one client connection, by host. They are closed when the
// client connection ends.
type privateRoutes struct {
	mu     sync.Mutex
	byHost map[fleet.HostName]*privateRoute
	closed bool
}

// privateRoute is a set of origin connections that serve one client connection only.
type privateRoute struct {
	pool *pool
	// client distinguishes the clients that a trusted proxy sends over one connection.
	client netip.Addr

	mu         sync.Mutex
	transports map[transportKey]*http.Transport
	// pinned is the origin that responded last. The handshake and the session must stay on it.
	pinned *origin
	closed bool
}

type transportKey struct {
	origin *origin
	http1  bool
}

// route returns the private route for the request, or nil if it may use the host's shared connections. A route is
// created by the first request with connection credentials and serves all later requests of that client.
func (x *exchange) route(p *pool) *privateRoute {
	routes, name, client := &connectionOf(x.r.Context()).routes, x.name, x.client.Addr()
	routes.mu.Lock()
	defer routes.mu.Unlock()
	route := routes.byHost[name]
	if route != nil && route.pool == p && route.client == client {
		return route
	}
	if !authenticatesConnection(x.r.Header) {
		return nil
	}
	if route != nil {
		route.close()
	} else if len(routes.byHost) >= maxPrivateRoutes {
		routes.closeLocked()
	}
	if routes.byHost == nil {
		routes.byHost = map[fleet.HostName]*privateRoute{}
	}
	route = &privateRoute{pool: p, client: client, transports: map[transportKey]*http.Transport{}, closed: routes.closed}
	routes.byHost[name] = route
	return route
}

// maxPrivateRoutes limits the routes of one client connection, which can name any number of hosts under a wildcard.
const maxPrivateRoutes = 8

// close is called when the client connection has ended.
func (r *privateRoutes) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	r.closeLocked()
}

func (r *privateRoutes) closeLocked() {
	for _, route := range r.byHost {
		route.close()
	}
	clear(r.byHost)
}

// close closes the idle connections. A connection in use is closed by release.
func (r *privateRoute) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	for _, t := range r.transports {
		t.CloseIdleConnections()
	}
}

// release is called at the end of each request on the route.
func (r *privateRoute) release() {
	r.mu.Lock()
	closed := r.closed
	r.mu.Unlock()
	if closed {
		r.close()
	}
}

// order moves the pinned origin to the front. r may be nil.
func (r *privateRoute) order(members []*origin) []*origin {
	if r == nil {
		return members
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.pinned == nil {
		return members
	}
	others := slices.DeleteFunc(slices.Clone(members), func(m *origin) bool { return m == r.pinned })
	return append([]*origin{r.pinned}, others...)[:len(members)]
}

// pin records that m responded. r may be nil.
func (r *privateRoute) pin(m *origin) {
	if r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.pinned = m
	}
}

// transport returns the route's own transport for sending req to m. If r is nil, it returns a shared transport.
func (r *privateRoute) transport(m *origin, req *http.Request) *http.Transport {
	if r == nil {
		return m.transportFor(req)
	}
	// Connection authentication is defined for HTTP/1.1 only. HTTP/2 is used where there is no alternative.
	key := transportKey{m, req.Header.Get("Upgrade") != "" || m.endpoint.Scheme != "h2c" && !isGRPC(req)}
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.transports[key]
	if t == nil {
		if t = m.newTransport(); key.http1 {
			t = http1Only(t)
		}
		r.transports[key] = t
	}
	return t
}
