package proxy

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/usage"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/iplist"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// Inspector inspects one request or response. It is called concurrently and does no I/O. The request passes unless the
// Decision blocks it.
type Inspector interface {
	Inspect(ctx context.Context, in waf.Input) waf.Decision
}

// Sink receives masked events. Append must not block. It drops and counts the events that it cannot store.
type Sink interface {
	Append(ev fleet.Event)
}

// Options configures a Proxy. Snapshot, Certificates, Inspector and Events are required. The other fields have
// defaults.
type Options struct {
	// Snapshot returns the current configuration, or nil if none is loaded yet. It is called once per request.
	Snapshot func() *state.Snapshot
	// Certificates are looked up by SNI. The handshake fails for a name that is not in the table.
	Certificates *sni.Table
	Inspector    Inspector
	Events       Sink
	// Usage collects endpoint usage statistics. It may be nil.
	Usage *usage.Counter

	// Cluster determines the CDN-Loop name by which the nodes of a fleet detect forwarding loops.
	Cluster fleet.ClusterID
	// Node and Region are recorded in events. Node also determines the Via pseudonym used for loop detection.
	Node   fleet.NodeID
	Region fleet.RegionName
	// TrustedProxies are the proxies in front of the node whose X-Forwarded-For entries are trusted.
	TrustedProxies []netip.Prefix
	// Geolocate looks up an address for IP list entries that name a country, an ASN or datacenters. It may be nil.
	Geolocate func(netip.Addr) iplist.Place
	// OwnAddresses are the node's addresses. They are never dialed as an origin.
	OwnAddresses []netip.Addr
	// HTTPSPort is the public port of the TLS listener, used in redirects. The default is 443.
	HTTPSPort uint16

	// OnMissingCertificate, if set, signals new MissingCertificates. Calls are rate-limited. It must not block.
	OnMissingCertificate func()
	// OnPanic, if set, is called when a panic during a request is attributed to the host's tenant. It must not block.
	OnPanic func(*state.Host)

	Telemetry *observability.Telemetry
	Limits    Limits
	// OriginRoots verifies origin certificates. Nil selects the system roots.
	OriginRoots *x509.CertPool
	// Resolver resolves origin names. Nil selects the system resolver.
	Resolver *net.Resolver
	// Now is the clock for session ticket key rotation. Nil selects time.Now.
	Now func() time.Time
}

// Limits restricts the resources of a client, a request and the node. Zero fields take their defaults.
type Limits struct {
	// HeaderBytes limits the request line and headers; default 64 KiB. Larger requests receive 431.
	HeaderBytes int
	// HeaderTimeout limits a TLS handshake and the time to read request headers; default 10 s.
	HeaderTimeout time.Duration
	// IdleTimeout closes idle connections; default 120 s.
	IdleTimeout time.Duration
	// ProgressTimeout limits each read from or write to a client, not the whole body; default 60 s.
	ProgressTimeout time.Duration
	// BodyBytes is the maximum size of a request body for hosts that set none; default 1 GiB. Larger bodies receive
	// 413.
	BodyBytes int64
	// InspectBytes is the inspected prefix of a body, or of each gRPC message; default 128 KiB.
	InspectBytes int
	// InspectWait limits the wait for an inspection slot; default 5 s. After it, the host's fail policy applies.
	InspectWait time.Duration
	// InspectMemoryBytes limits the bodies that are buffered for inspection on this node; default 64 MiB.
	InspectMemoryBytes int
	// InspectCPUs is the number of expensive inspections that run at once; default GOMAXPROCS.
	InspectCPUs int
	// DialTimeout limits a connection attempt to an origin, and its TLS handshake; default 5 s.
	DialTimeout time.Duration
	// ResponseTimeout limits the wait for an origin's response headers after the request was sent; default 60 s.
	ResponseTimeout time.Duration
	// Concurrent limits the requests in progress on this node; default 10000. Further requests receive 503.
	Concurrent int
	// Streams limits the concurrent requests on one HTTP/2 connection; default 128.
	Streams int
	// Linger is how long a draining proxy keeps serving open connections before it closes idle ones; default 600 ms.
	Linger time.Duration
	// Drain is the total drain timeout; default 10 s. Requests still in progress after it are aborted.
	Drain time.Duration
}

func (l Limits) withDefaults() Limits {
	l.HeaderBytes = cmp.Or(l.HeaderBytes, 64<<10)
	l.HeaderTimeout = cmp.Or(l.HeaderTimeout, 10*time.Second)
	l.IdleTimeout = cmp.Or(l.IdleTimeout, 120*time.Second)
	l.ProgressTimeout = cmp.Or(l.ProgressTimeout, 60*time.Second)
	l.BodyBytes = cmp.Or(l.BodyBytes, fleet.DefaultMaxBodyBytes)
	l.InspectBytes = cmp.Or(l.InspectBytes, 128<<10)
	l.DialTimeout = cmp.Or(l.DialTimeout, 5*time.Second)
	l.ResponseTimeout = cmp.Or(l.ResponseTimeout, 60*time.Second)
	l.Concurrent = cmp.Or(l.Concurrent, 10_000)
	l.Streams = cmp.Or(l.Streams, 128)
	l.Linger = cmp.Or(l.Linger, 600*time.Millisecond)
	l.Drain = cmp.Or(l.Drain, 10*time.Second)
	return l
}

func (l Limits) validate() error {
	durations := []time.Duration{
		l.HeaderTimeout, l.IdleTimeout, l.ProgressTimeout, l.InspectWait,
		l.DialTimeout, l.ResponseTimeout, l.Linger, l.Drain,
	}
	for _, d := range durations {
		if d < 0 {
			return fleet.Invalid("limits", "%s is negative: use a positive duration, or omit it for the default", d)
		}
	}
	for _, n := range []int64{
		int64(l.HeaderBytes), l.BodyBytes, int64(l.InspectBytes), int64(l.InspectMemoryBytes), int64(l.InspectCPUs),
		int64(l.Concurrent), int64(l.Streams),
	} {
		if n < 0 {
			return fleet.Invalid("limits", "%d is negative: use a positive number, or omit it for the default", n)
		}
	}
	return nil
}

func (o *Options) validate() error {
	switch {
	case o.Snapshot == nil:
		return errors.New("proxy: Options.Snapshot is nil")
	case o.Certificates == nil:
		return errors.New("proxy: Options.Certificates is nil")
	case o.Inspector == nil:
		return errors.New("proxy: Options.Inspector is nil")
	case o.Events == nil:
		return errors.New("proxy: Options.Events is nil")
	}
	if err := fleet.ValidateID("node", o.Node); err != nil {
		return err
	}
	return o.Limits.validate()
}
