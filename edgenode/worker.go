// Package edgenode implements the worker process of a node. It wires together the stored state, the WAF engine, the
// proxy, the event spool and the control plane session.
//
// The worker serves from last-known-good state before it uses the network, and continues to serve if the control plane,
// the spool's disk or the telemetry collector is unavailable. It inherits its sockets from the supervisor through
// package handoff.
//
// On a stop request the worker first leaves DNS and serves until resolver caches have expired. When it is replaced by
// another worker, it skips that step and stops reporting for the node. It then drains the proxy, event delivery and the
// remaining components, in that order.
package edgenode

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/config"
	"github.com/edgefleet/edgefleet/edgenode/geo"
	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/identity"
	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/edgenode/spool"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/edgenode/usage"
	"github.com/edgefleet/edgefleet/edgenode/waf"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/lifecycle"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// worker contains the components that Run wires together.
type worker struct {
	options   Options
	lifecycle *lifecycle.Group
	table     *sni.Table
	store     *state.Store
	spool     *spool.Spool
	proxy     *proxy.Proxy
	session   *session.Session
	usage     *usage.Counter
	admin     *http.Server
	serving   atomic.Bool
	// retired is canceled when another worker takes over.
	retired context.Context
	retire  context.CancelFunc
	// supervisorReport is forwarded from the supervisor to the control plane. relayed carries messages in the other
	// direction.
	supervisorReport atomic.Pointer[fleet.SupervisorReport]
	relayed          relay
	// reverting is the set of tenants whose rules are being rolled back.
	reverting sync.Map
}

// Run serves until o.Stop is closed, the worker is replaced or ctx is done. It then drains and returns nil. It returns
// an error if a component fails.
func Run(ctx context.Context, o Options) error {
	if err := o.validate(); err != nil {
		return err
	}
	runCtx, cancelRun := context.WithCancel(ctx)
	defer cancelRun()
	lifecycle, ctx := lifecycle.New(runCtx, o.Telemetry.Logger)
	w := &worker{
		options: o, table: &sni.Table{}, lifecycle: lifecycle, usage: usage.New(),
		relayed: relay{notify: make(chan struct{}, 1)},
	}
	w.retired, w.retire = context.WithCancel(ctx)
	defer w.retire()
	err := w.start(ctx)
	if err == nil {
		if o.Commands != nil {
			go w.handleCommands(ctx, cancelRun) // exits with the supervisor or this process
		}
		select {
		case <-o.Stop:
			w.leaveDNS(ctx)
		case <-w.retired.Done():
		}
		if runCtx.Err() == nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
	}
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), o.Config.DrainTimeout)
	defer cancel()
	o.Telemetry.Logger.InfoContext(stopCtx, "draining worker")
	w.markNotServing()
	if w.store != nil {
		w.store.Pause() // the next worker may read the state before this worker exits
	}
	w.lifecycle.Stop(stopCtx)
	return err
}

// handleCommands executes the supervisor's commands and calls cancelRun when the supervisor exits.
func (w *worker) handleCommands(ctx context.Context, cancelRun func()) {
	defer cancelRun()
	for o := range w.options.Commands {
		if o.Report != nil {
			w.supervisorReport.Store(o.Report)
			w.triggerHeartbeat()
		}
		switch o.Action {
		case handoff.ActionPause:
			w.store.Pause()
			if err := w.options.Notify(handoff.Message{Paused: true}); err != nil {
				w.options.Telemetry.Logger.WarnContext(ctx, "failed to notify supervisor", "err", err)
			}
		case handoff.ActionResume:
			w.store.Resume()
		case handoff.ActionRetire:
			w.session.Retire()
			if w.admin != nil {
				_ = w.admin.Close() // the next worker serves metrics from now on
			}
			w.retire()
		case handoff.ActionServe: // already serving
		}
	}
}

// leaveDNS withdraws the node from DNS and continues to serve until resolver caches have expired or ctx is done.
func (w *worker) leaveDNS(ctx context.Context) {
	delay := w.options.Config.DNSDrainDelay
	w.options.Telemetry.Logger.InfoContext(ctx, "leaving DNS", "drain_delay", delay)
	w.markNotServing()
	retry.Sleep(ctx, delay)
}

// markNotServing reports to the control plane that the node should receive no more traffic.
func (w *worker) markNotServing() {
	w.serving.Store(false)
	w.triggerHeartbeat()
}

// triggerHeartbeat makes the session send a heartbeat immediately.
func (w *worker) triggerHeartbeat() {
	if w.session != nil {
		w.session.TriggerHeartbeat()
	}
}

// handlePanic rolls back the rules of h's tenant and notifies the control plane.
func (w *worker) handlePanic(h *state.Host) {
	if _, busy := w.reverting.LoadOrStore(h.Tenant, true); busy {
		return
	}
	go func() { // do not block the request: the store may be locked for a long time while it applies a manifest
		defer w.reverting.Delete(h.Tenant)
		w.store.RollBackRules(context.Background(), h.Tenant, h.Rules)
		w.triggerHeartbeat()
	}()
}

// start creates and starts the components. On error, the caller must stop those already started. Components stop in
// reverse order, so the proxy stops producing events before the spool and session stop delivering them.
func (w *worker) start(ctx context.Context) error {
	w.startAdmin(ctx)
	engine, err := w.loadEngine()
	if err != nil {
		return err
	}
	if err := w.openState(ctx, engine); err != nil {
		return err
	}
	inspector := proxy.Inspector(engine)
	if w.options.WrapInspector != nil {
		inspector = w.options.WrapInspector(inspector)
	}
	if err := w.openProxy(inspector); err != nil {
		return err
	}
	if err := w.openSession(); err != nil {
		return err
	}
	if err := w.openProbe(ctx, inspector); err != nil {
		w.options.Telemetry.Logger.ErrorContext(ctx, "failed to start probe listener", "err", err)
	}
	if w.options.Notify != nil {
		w.lifecycle.Start(ctx, "relay", w.runRelay)
	}
	// Register event delivery before the proxy, so that it stops after the proxy. The session starts only once requests
	// are being served.
	served := make(chan struct{})
	w.lifecycle.Start(ctx, "session", func(ctx context.Context) error {
		select {
		case <-served:
			return w.session.Run(ctx)
		case <-ctx.Done():
			return nil
		}
	})
	if w.spool != nil {
		w.lifecycle.Start(ctx, "spool", func(ctx context.Context) error { return w.spool.Run(ctx, w.session) })
	}
	w.lifecycle.Start(ctx, "proxy", func(ctx context.Context) error {
		return w.proxy.Run(ctx, w.options.HTTPS, w.options.HTTP)
	})
	if w.options.Ready != nil {
		if err := w.options.Ready(); err != nil {
			return err
		}
	}
	w.serving.Store(true)
	close(served)
	snap := w.store.Snapshot()
	w.options.Telemetry.Logger.InfoContext(ctx, "worker is serving", "boot", w.options.Boot, "hosts", len(snap.Hosts),
		"certificates", w.table.Len())
	return nil
}

// openState loads the last-known-good state and opens the spool. If the spool cannot be opened, events are dropped but
// traffic is still served.
func (w *worker) openState(ctx context.Context, engine *waf.Engine) error {
	o := w.options
	var err error
	if w.store, err = w.loadStore(engine); err != nil {
		return err
	}
	w.spool, err = spool.Open(spool.Options{
		Dir: o.Config.SpoolDir(), Node: o.Identity.Trust.Node, Boot: o.Boot, Telemetry: o.Telemetry,
	})
	if err != nil {
		o.Telemetry.Health.Set("spool", err)
		o.Telemetry.Logger.ErrorContext(ctx, "failed to open event spool; dropping events until the worker restarts",
			"err", err)
		w.spool = nil
		return nil
	}
	w.lifecycle.OnStop("spool files", func(context.Context) error { return w.spool.Close() })
	return nil
}

// discardSink drops all events. It is used when there is no spool.
type discardSink struct{}

// Append implements proxy.Sink.
func (discardSink) Append(fleet.Event) {}

func (w *worker) openProxy(inspector proxy.Inspector) error {
	o := w.options
	roots, err := originRoots(o.Config.OriginCAFile)
	if err != nil {
		return err
	}
	var sink proxy.Sink = discardSink{}
	if w.spool != nil {
		sink = w.spool
	}
	trust := o.Identity.Trust
	geoDB, err := geo.Open(o.Config.GeoFiles)
	if err != nil {
		return err
	}
	w.lifecycle.OnStop("geo databases", func(context.Context) error { return geoDB.Close() })
	w.proxy, err = proxy.New(proxy.Options{
		TrustedProxies: o.Config.TrustedProxies, Geolocate: geoDB.Place,
		Snapshot: w.store.Snapshot, Certificates: w.table, Inspector: inspector, Events: sink, Usage: w.usage,
		Cluster: trust.Cluster, Node: trust.Node, Region: trust.Region, OwnAddresses: o.Config.Addresses,
		HTTPSPort:            portOf(o.HTTPS),
		OnMissingCertificate: w.triggerHeartbeat, OnPanic: w.handlePanic,
		Telemetry: o.Telemetry, OriginRoots: roots, Resolver: resolver(o.Config.Resolver),
		Limits: proxy.Limits{
			InspectBytes: o.Config.WAF.BodyLimit, InspectMemoryBytes: o.Config.WAF.BufferBytes,
			HeaderBytes: o.Config.Limits.HeaderBytes, Streams: o.Config.Limits.Streams, Concurrent: o.Config.Limits.Requests,
			Drain: o.Config.DrainTimeout * 2 / 3, // the remaining third is for delivering events and stopping
		},
	})
	if err != nil {
		return fmt.Errorf("prepare proxy: %w", err)
	}
	return nil
}

func (w *worker) openSession() error {
	o := w.options
	trust := o.Identity.Trust
	boot, onAck, spooled := o.Boot, func(fleet.EventAck) {}, func() []fleet.SpoolTotal { return nil }
	if w.spool != nil {
		boot, onAck, spooled = w.spool.Boot(), w.spool.Ack, w.spool.Totals
	}
	o.Telemetry.Gauge("edgefleet_node_identity_expiry_seconds", func() []observability.Sample {
		return []observability.Sample{{Value: time.Until(o.Identity.Source.Certificate().Leaf.NotAfter).Seconds()}}
	})
	var err error
	w.session, err = session.New(session.Options{
		Node: trust.Node, Group: trust.Group, Cluster: trust.Cluster, Boot: boot, Instance: o.Instance,
		Dir:     o.Config.SessionDir(),
		Members: trust.Members, ControlPlane: o.Config.ControlPlane,
		Source: o.Identity.Source, MemberRoots: o.Identity.Members, APIRoots: o.Identity.API,
		Store: w.store, Counters: w.proxy.Counters, Usage: w.usage.Next,
		MissingCertificates: w.proxy.MissingCertificates, EjectedOrigins: w.proxy.EjectedOrigins,
		Uninspected: w.proxy.Uninspected, Rejected: w.store.Rejected, Serving: w.serving.Load, OnAck: onAck, Spooled: spooled,
		Busiest: w.proxy.Busiest, Weigh: w.proxy.MergeRateCounts, SupervisorReport: w.supervisorReport.Load,
		HealthMetrics: w.healthMetrics, OnMemberMessage: w.relayed.put,
		PollInterval: o.Config.PollInterval, HeartbeatInterval: o.Config.HeartbeatInterval, Telemetry: o.Telemetry,
	})
	if err != nil {
		return fmt.Errorf("prepare session: %w", err)
	}
	return nil
}

// startAdmin serves metrics and health checks. It stops last, and its failure does not stop the worker.
func (w *worker) startAdmin(ctx context.Context) {
	if w.options.Admin == nil {
		return
	}
	w.admin = &http.Server{
		Handler: w.options.Telemetry.Handler(), ReadHeaderTimeout: 5 * time.Second, WriteTimeout: time.Minute,
		MaxHeaderBytes: 16 << 10,
	}
	w.lifecycle.Start(ctx, "admin", func(ctx context.Context) error {
		stopped := context.AfterFunc(ctx, func() { _ = w.admin.Close() })
		defer stopped()
		if err := w.admin.Serve(w.options.Admin); !errors.Is(err, http.ErrServerClosed) {
			w.options.Telemetry.Logger.ErrorContext(ctx, "admin listener failed", "err", err)
		}
		return nil
	})
}

func portOf(l net.Listener) uint16 {
	if a, ok := l.Addr().(*net.TCPAddr); ok {
		return uint16(a.Port)
	}
	return 0
}

// originRoots loads the CA certificates that verify origins. It returns nil, for the system roots, if file is empty.
func originRoots(file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil //nolint:nilnil // proxy.Options documents nil as the system roots
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, fleet.Invalid("origin_ca_file", "cannot be read: %v", err)
	}
	pool, err := mtls.PoolFromPEM(b)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return pool, nil
}

// resolver returns a resolver that queries address. It returns nil, for the system resolver, if address is empty.
func resolver(address string) *net.Resolver {
	if address == "" {
		return nil
	}
	return &net.Resolver{
		PreferGo: true,
		Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, network, address)
		},
	}
}

// Options configures a worker. Fields are required unless documented as optional.
type Options struct {
	Config   config.Config
	Identity *identity.Identity
	// HTTPS and HTTP accept client traffic. Run closes them.
	HTTPS, HTTP net.Listener
	// Admin serves metrics and health checks. It is optional.
	Admin net.Listener
	// Probe serves the supervisor's health probes. It is optional.
	Probe net.Listener
	// WrapInspector optionally wraps the WAF engine that the proxy uses to inspect requests.
	WrapInspector func(engine proxy.Inspector) proxy.Inspector
	// Boot identifies this run of the worker. Event sequence numbers are scoped to it.
	Boot string
	// Instance identifies this run of the supervisor, and changes when the supervisor replaces the worker on purpose.
	// It may be empty.
	Instance string
	// Stop is closed to request a graceful stop. Run then serves for Config.DNSDrainDelay, so that resolver caches can
	// expire, and drains. Stop is optional. Canceling the context drains immediately.
	Stop <-chan struct{}
	// Ready is called once, after the worker has loaded its state. It blocks until the worker may accept clients and
	// report for the node. It is optional.
	Ready func() error
	// Commands delivers the supervisor's commands after Ready. It is closed when the supervisor exits, which makes Run
	// drain immediately. It is optional.
	Commands <-chan handoff.Command
	// Notify sends a message to the supervisor. It is required if Commands is set.
	Notify    func(handoff.Message) error
	Telemetry *observability.Telemetry
}

func (o Options) validate() error {
	switch {
	case o.Identity == nil || o.Telemetry == nil:
		return fleet.Invalid("options", "a worker requires an identity and telemetry")
	case o.HTTPS == nil || o.HTTP == nil:
		return fleet.Invalid("options", "a worker requires HTTPS and HTTP listeners")
	}
	return fleet.ValidateID("boot", o.Boot)
}
