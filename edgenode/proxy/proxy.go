package proxy

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/edgenode/admission"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/observability"
)

// sweepInterval is how often connections to origins that are no longer configured are closed.
const sweepInterval = time.Minute

// Proxy serves the protected hosts of a snapshot. It is safe for concurrent use.
type Proxy struct {
	options    Options
	limits     Limits
	log        *slog.Logger
	metrics    *metrics
	counters   counters
	health     *healthCounters
	buffers    *bufferPool
	origins    *origins
	sockets    sockets
	tickets    *tickets
	limiter    limiter
	admission  *admission.Controller
	background *background
	// missingCerts tracks hosts without a certificate, for reports to the control plane.
	missingCerts missingCertTracker
	uninspected  uninspectedCounts
	// via is this node's name in the Via header.
	via string
	// loop is the fleet's name in the CDN-Loop header.
	loop string

	inProgress inProgress
	active     atomic.Int64
	draining   atomic.Bool
}

// New validates o and returns a Proxy. No connections are opened before Run.
func New(o Options) (*Proxy, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	if o.Telemetry == nil {
		o.Telemetry = observability.Discard()
	}
	if o.HTTPSPort == 0 {
		o.HTTPSPort = 443
	}
	p := &Proxy{
		options: o, limits: o.Limits.withDefaults(), log: o.Telemetry.Logger,
		buffers: newBufferPool(), via: "edgefleet-" + string(o.Node), loop: loopName(o.Cluster),
	}
	p.admission = admission.New(admission.Options{
		CPUs: p.limits.InspectCPUs, MemoryBytes: p.limits.InspectMemoryBytes, Timeout: p.limits.InspectWait,
	})
	p.background = newBackground()
	p.inProgress.tenants, p.inProgress.clients = map[fleet.TenantID]int{}, map[netip.Prefix]int{}
	o.Telemetry.Gauge("edgefleet_waf_queued_inspections", func() []observability.Sample {
		return []observability.Sample{{Value: float64(p.admission.Stats().Queued)}}
	})
	o.Telemetry.Gauge("edgefleet_waf_reserved_bytes", func() []observability.Sample {
		return []observability.Sample{{Value: float64(p.admission.Stats().ReservedBytes)}}
	})
	p.metrics = newMetrics(o.Telemetry, &p.active)
	p.health = &p.metrics.health
	p.origins = newOrigins(o, p.limits, p.log)
	o.Telemetry.Gauge("edgefleet_proxy_ejected_origins", func() []observability.Sample {
		return []observability.Sample{{Value: float64(p.origins.countDown(time.Now()))}}
	})
	p.tickets = newTickets(o)
	return p, nil
}

// loopName returns a fleet's name for the CDN-Loop header. The name is public and does not reveal the cluster ID.
func loopName(c fleet.ClusterID) string {
	sum := sha256.Sum256([]byte("edgefleet loop " + c))
	return "edgefleet-" + hex.EncodeToString(sum[:8])
}

// Counters returns the totals of each tenant since the process started, sorted by tenant.
func (p *Proxy) Counters() []fleet.TenantCounters {
	all := p.counters.list()
	addLockouts(all, p.snapshot().Canaries)
	return all
}

// Run serves HTTPS and plain HTTP until ctx ends, and then drains. plain may be nil.
//
// Draining stops accepting connections and sends Connection: close or GOAWAY on open ones. Idle connections are closed
// after Limits.Linger. At Limits.Drain, WebSockets are closed with status 1001 and all other requests are aborted. Run
// closes both listeners and returns nil unless a listener failed.
func (p *Proxy) Run(ctx context.Context, https, plain net.Listener) error {
	g, ctx := errgroup.WithContext(ctx)
	secure, insecure := p.newServer(ctx, p.handler(p.serveHTTPS)), p.newServer(ctx, p.handler(p.serveHTTP))
	secure.TLSConfig = p.tlsConfig() //nolint:contextcheck // a handshake uses the context of its ClientHello
	g.Go(func() error { return p.serveError(secure.ServeTLS(clientListener{https}, "", "")) })
	listeners := []net.Listener{https}
	if plain != nil {
		listeners = append(listeners, plain)
		g.Go(func() error { return p.serveError(insecure.Serve(clientListener{plain})) })
	}
	g.Go(func() error {
		p.sweepLoop(ctx)
		return nil
	})
	g.Go(func() error {
		p.origins.runHealthChecks(ctx, p.snapshot,
			http.Header{"Via": {"1.1 " + p.via}, loopHeader: {p.loop}, "User-Agent": {probeAgent}})
		return nil
	})
	g.Go(func() error {
		<-ctx.Done()
		p.drain(context.WithoutCancel(ctx), listeners, []*http.Server{secure, insecure})
		return nil
	})
	return g.Wait()
}

// serveError wraps the error of a server. It returns nil if the listener was closed for draining.
func (p *Proxy) serveError(err error) error {
	if p.draining.Load() && (errors.Is(err, net.ErrClosed) || errors.Is(err, http.ErrServerClosed)) {
		return nil
	}
	return fmt.Errorf("serve: %w", err)
}

func (p *Proxy) newServer(ctx context.Context, h http.Handler) *http.Server {
	base := context.WithoutCancel(ctx)
	return &http.Server{
		Handler:           h,
		MaxHeaderBytes:    p.limits.HeaderBytes,
		ReadHeaderTimeout: p.limits.HeaderTimeout,
		IdleTimeout:       p.limits.IdleTimeout,
		// Bodies have a timeout per read and write instead of a total (see body and recorder). WriteTimeout limits only
		// the writes that net/http initiates.
		WriteTimeout: p.limits.ProgressTimeout,
		// OPTIONS * is forwarded to the origin after the host checks.
		DisableGeneralOptionsHandler: true,
		ErrorLog:                     slog.NewLogLogger(serverLog{p.metrics}, slog.LevelInfo),
		BaseContext:                  func(net.Listener) context.Context { return base },
		ConnContext:                  withConnection,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: p.limits.Streams,
			SendPingTimeout:      p.limits.IdleTimeout,
			PingTimeout:          p.limits.HeaderTimeout,
			WriteByteTimeout:     p.limits.ProgressTimeout,
		},
	}
}

// drain shuts down the servers. To avoid a race with clients that reuse a connection, it first responds with
// Connection: close for a while, and only then closes idle connections.
func (p *Proxy) drain(ctx context.Context, listeners []net.Listener, servers []*http.Server) {
	ctx, cancel := context.WithTimeout(ctx, p.limits.Drain)
	defer cancel()
	p.draining.Store(true)
	for _, l := range listeners {
		_ = l.Close() // already closed if its server failed
	}
	retry.Sleep(ctx, p.limits.Linger)
	var g errgroup.Group
	for _, s := range servers {
		g.Go(func() error { return s.Shutdown(ctx) })
	}
	err := g.Wait()
	p.waitIdle(ctx) // Shutdown does not wait for hijacked connections
	p.WaitForInspections(ctx)
	if remaining := p.active.Load(); remaining > 0 {
		p.log.InfoContext(ctx, "drain deadline reached", "active_requests", remaining, "err", err)
	}
	p.sockets.goAway()
	for _, s := range servers {
		_ = s.Close() // aborts the remaining requests
	}
	abortCtx, cancelAbort := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancelAbort()
	p.waitIdle(abortCtx)
	p.WaitForInspections(abortCtx)
	p.background.cancel()
	p.origins.close()
}

// waitIdle waits until no request is in progress.
func (p *Proxy) waitIdle(ctx context.Context) {
	for p.active.Load() > 0 && ctx.Err() == nil {
		retry.Sleep(ctx, 5*time.Millisecond)
	}
}

func (p *Proxy) sweepLoop(ctx context.Context) {
	for ctx.Err() == nil {
		retry.Sleep(ctx, sweepInterval)
		p.origins.sweep(p.snapshot())
	}
}

// snapshot returns the current snapshot, or an empty snapshot if none is loaded yet.
func (p *Proxy) snapshot() *state.Snapshot {
	if s := p.options.Snapshot(); s != nil {
		return s
	}
	return &state.Snapshot{}
}
