package e2e_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/deploy/devfleet"
	"github.com/edgefleet/edgefleet/fleet"
)

// originName is the name in the origins' certificates. The origins are dialed by address.
const originName = "origin.internal"

// mtlsOrigin is an origin that requires a client certificate. It responds with its name and the certificate's common
// name.
type mtlsOrigin struct {
	t      *testing.T
	name   string
	config *tls.Config
	addr   string
	server *http.Server
	done   chan error
}

func newMTLSOrigin(t *testing.T, name string, cert tls.Certificate, clients *x509.CertPool) *mtlsOrigin {
	t.Helper()
	o := &mtlsOrigin{
		t: t, name: name,
		addr: "127.0.0.1:0", config: &tls.Config{
			Certificates: []tls.Certificate{cert}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: clients,
			MinVersion: tls.VersionTLS13,
		},
	}
	o.start()
	t.Cleanup(o.stop)
	return o
}

func (o *mtlsOrigin) url() string { return "https://" + o.addr }

func (o *mtlsOrigin) start() {
	o.t.Helper()
	l, err := net.Listen("tcp", o.addr)
	if err != nil {
		o.t.Fatal(err)
	}
	o.addr = l.Addr().String()
	o.server = &http.Server{TLSConfig: o.config, ReadHeaderTimeout: waitTimeout, ErrorLog: slog.NewLogLogger(slog.DiscardHandler,
		slog.LevelInfo), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = fmt.Fprintf(w, "%s saw %s", o.name, r.TLS.PeerCertificates[0].Subject.CommonName)
	})}
	o.done = make(chan error, 1)
	go func() { o.done <- o.server.ServeTLS(l, "", "") }()
}

// stop closes the listener and all connections, like a machine that is switched off.
func (o *mtlsOrigin) stop() {
	if o.server == nil {
		return
	}
	if err := o.server.Close(); err != nil {
		o.t.Error(err)
	}
	if err := <-o.done; !errors.Is(err, http.ErrServerClosed) {
		o.t.Error(err)
	}
	o.server = nil
}

// fleetctl runs a command as the demo tenant.
func (f *devFleet) fleetctl(t *testing.T, args ...string) result {
	t.Helper()
	var addrs []string
	for _, m := range f.Members {
		addrs = append(addrs, m.API)
	}
	env := []string{
		"FLEETCTL_ADDR=" + strings.Join(addrs, ","), "FLEETCTL_CACERT=" + f.CACert, "FLEETCTL_TOKEN=" + f.TenantToken,
		"FLEETCTL_TENANT=" + string(f.Tenant),
	}
	return run(t, "fleetctl", env, args...)
}

func (f *devFleet) must(t *testing.T, args ...string) string {
	t.Helper()
	r := f.fleetctl(t, args...)
	if r.code != fleet.ExitOK {
		t.Fatalf("fleetctl %s: %d %s", strings.Join(args, " "), r.code, r.stderr)
	}
	return r.stdout
}

// requestFlow is a continuous flow of requests through every node. Each must reach an origin.
type requestFlow struct {
	stop func()

	mu     sync.Mutex
	seen   map[string]int
	failed []string
}

func startRequestFlow(t *testing.T, vs []edgeClient) *requestFlow {
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	var wg sync.WaitGroup
	v := &requestFlow{seen: map[string]int{}, stop: func() { cancel(); wg.Wait() }}
	for _, from := range vs {
		wg.Go(func() {
			tick := time.NewTicker(5 * time.Millisecond)
			defer tick.Stop()
			for ctx.Err() == nil {
				status, body, err := from.get(context.WithoutCancel(ctx), "https", "/")
				v.mu.Lock()
				if v.seen[from.edge+" "+body]++; err != nil || status != http.StatusOK {
					v.failed = append(v.failed, fmt.Sprintf("%s: %d %v %.100q", from.edge, status, err, body))
				}
				v.mu.Unlock()
				<-tick.C
			}
		})
	}
	t.Cleanup(v.stop)
	return v
}

// saw reports whether both origins have seen the client certificate commonName through every node.
func (v *requestFlow) saw(vs []edgeClient, commonName string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return !slices.ContainsFunc(vs, func(from edgeClient) bool {
		return v.seen[from.edge+" one saw "+commonName] == 0 || v.seen[from.edge+" two saw "+commonName] == 0
	})
}

// ejections returns the reason for which each node has ejected an origin, according to fleetctl.
func (f *devFleet) ejections(t *testing.T, host, origin string) map[string]string {
	t.Helper()
	var v apiv1.OriginViews
	if err := json.Unmarshal([]byte(f.must(t, "origin", "health", host, "-o", "json")), &v); err != nil {
		t.Fatal(err)
	}
	i := slices.IndexFunc(v.Origins, func(o apiv1.OriginView) bool { return o.URL == origin })
	if i < 0 {
		t.Fatalf("no origin %s: %+v", origin, v)
	}
	out := map[string]string{}
	for _, o := range v.Origins[i].Outages {
		out[string(o.Node)] = o.Reason
	}
	return out
}

func TestOrigins_MutualTLS(t *testing.T) {
	t.Parallel()
	f := sharedFleet(t)
	const host = "demanding.shop.example"
	dir, servers := t.TempDir(), newTestCA(t, "origin CA")
	first, second := newTestCA(t, "current client CA"), newTestCA(t, "next client CA")
	clients := x509.NewCertPool()
	clients.AddCert(first.cert)
	clients.AddCert(second.cert)
	origins := []*mtlsOrigin{
		newMTLSOrigin(t, "one", servers.issue(originName, x509.ExtKeyUsageServerAuth), clients),
		newMTLSOrigin(t, "two", servers.issue(originName, x509.ExtKeyUsageServerAuth), clients),
	}
	ca := filepath.Join(dir, "ca.pem")
	write(t, ca, servers.pem())
	setClientCert := func(issuer *testCA, name string) {
		t.Helper()
		cert, key := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
		c, k := issuer.encodePEM(issuer.issue(name, x509.ExtKeyUsageClientAuth))
		write(t, cert, c)
		write(t, key, k)
		for _, o := range origins {
			f.must(t, "origin", "set", host, o.url(), "--client-cert", cert, "--client-key", key, "--reason", name)
		}
	}

	f.must(t, "host", "add", host, "--origin", origins[0].url())
	for _, o := range origins {
		f.must(t, "origin", "add", host, o.url(), "--server-name", originName, "--ca", ca)
	}
	h, err := f.tenant(t).GetHost(t.Context(), f.Tenant, fleet.HostName(host))
	if err != nil {
		t.Fatal(err)
	}
	traffic := record(t, h, "traffic")
	f.setDNS(t, traffic.Name, traffic.Type, traffic.Value)
	f.awaitHost(t, host, "active", isActive)
	vs := f.edgeClients(t, host)
	for _, v := range vs {
		v.expect(t, http.StatusBadGateway, "/")
	}
	eventually(t, "the nodes report the missing client certificate", func() bool {
		out := f.ejections(t, host, origins[0].url())
		return len(out) == len(vs) && !slices.ContainsFunc(f.Edges, func(e devfleet.ReadyEdge) bool {
			return !strings.Contains(out[e.ID], "client_cert")
		})
	})

	setClientCert(first, "first")
	flow := startRequestFlow(t, vs)
	eventually(t, "the nodes present the first certificate", func() bool { return flow.saw(vs, "first") })
	flow.stop()
	flow = startRequestFlow(t, vs)
	eventually(t, "requests flow", func() bool { return flow.saw(vs, "first") })
	setClientCert(second, "second")
	eventually(t, "the nodes present the second certificate", func() bool { return flow.saw(vs, "second") })
	flow.stop()
	if len(flow.failed) > 0 {
		t.Errorf("%d requests failed, first: %s; responses: %v", len(flow.failed), flow.failed[0], flow.seen)
	}
	if text := f.must(t, "origin", "health", host); strings.Count(text, "CN=second") != 2 ||
		strings.Contains(text, "CN=first") {
		t.Errorf("origin health output:\n%s", text)
	}

	f.must(t, "host", "set", host, "--health-path", "/healthz", "--health-interval", "1s")
	origins[0].stop()
	eventually(t, "every node has ejected the origin", func() bool {
		return len(f.ejections(t, host, origins[0].url())) == len(vs)
	})
	if text := f.must(t, "origin", "health", host); !strings.Contains(lineWith(text, origins[0].url()),
		"ejected on 2 of 2") || strings.Contains(lineWith(text, origins[1].url()), "ejected") {
		t.Errorf("origin health output:\n%s", text)
	}
	for _, v := range vs {
		for range 4 {
			v.expect(t, http.StatusOK, "/")
		}
	}
	origins[0].start()
	eventually(t, "the origin has recovered", func() bool { return len(f.ejections(t, host, origins[0].url())) == 0 })
}
