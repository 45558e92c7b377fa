package edgenode

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/edgefleet/edgefleet/edgenode/handoff"
	"github.com/edgefleet/edgefleet/edgenode/proxy"
	"github.com/edgefleet/edgefleet/edgenode/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/observability"
	"github.com/edgefleet/edgefleet/tls/mtls"
	"github.com/edgefleet/edgefleet/tls/sni"
)

// openProbe serves the synthetic host that the supervisor uses for health probes. A probe passes through TLS, the
// production WAF engine and managed rules, and a proxy to an in-process origin. The host belongs to no tenant, needs no
// configuration, produces no events or metrics, and is reachable only by the supervisor.
func (w *worker) openProbe(ctx context.Context, inspector proxy.Inspector) error {
	listener := w.options.Probe
	if listener == nil {
		return nil
	}
	host, err := w.startProbeOrigin(ctx)
	if err != nil {
		return fmt.Errorf("set up probe host: %w", err)
	}
	certificate, err := probeCertificate(time.Now())
	if err != nil {
		return fmt.Errorf("set up probe host: %w", err)
	}
	table := &sni.Table{}
	table.Replace([]sni.Entry{{Name: handoff.ProbeHost, Certificate: certificate}})
	hosts := map[fleet.HostName]*state.Host{handoff.ProbeHost: host}
	p, err := proxy.New(proxy.Options{
		Snapshot:     func() *state.Snapshot { return &state.Snapshot{Hosts: hosts, Managed: w.store.Snapshot().Managed} },
		Certificates: table, Inspector: inspector, Events: discardSink{}, Cluster: w.options.Identity.Trust.Cluster,
		Node:      w.options.Identity.Trust.Node,
		Telemetry: observability.Discard(), Limits: proxy.Limits{Linger: time.Millisecond, Drain: time.Second},
	})
	if err != nil {
		return fmt.Errorf("set up probe host: %w", err)
	}
	w.lifecycle.Start(ctx, "probes", func(ctx context.Context) error { return p.Run(ctx, listener, nil) })
	return nil
}

// startProbeOrigin starts an in-process origin and returns the probe host that forwards to it.
func (w *worker) startProbeOrigin(ctx context.Context) (*state.Host, error) {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	origin := &http.Server{ReadHeaderTimeout: 5 * time.Second, Handler: http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(rw, handoff.ProbeResponse) // a write fails only if the client has disconnected
	})}
	w.lifecycle.Start(ctx, "probes' origin", func(ctx context.Context) error {
		stopped := context.AfterFunc(ctx, func() { _ = origin.Close() })
		defer stopped()
		if err := origin.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	return &state.Host{
		Name: handoff.ProbeHost, Tenant: "edgefleet-probe", Mode: fleet.ModeBlock,
		Origins:        []fleet.Endpoint{{Scheme: "http", Host: "127.0.0.1", Port: portOf(l)}},
		AllowedOrigins: []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")},
	}, nil
}

func probeCertificate(now time.Time) (*tls.Certificate, error) {
	ca, err := mtls.NewCA("edgefleet probe", now, 24*time.Hour)
	if err != nil {
		return nil, err
	}
	key, err := mtls.NewKey()
	if err != nil {
		return nil, err
	}
	leaf, err := ca.SignServer([]string{handoff.ProbeHost}, key.Public(), now)
	if err != nil {
		return nil, err
	}
	keyPEM, err := mtls.EncodeKey(key)
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(leaf, keyPEM)
	return &pair, err
}
