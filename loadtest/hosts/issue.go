package hosts

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

const (
	// issueTimeout limits the time until all names serve HTTPS.
	issueTimeout = 4 * time.Minute
	// Polling must not take CPU from the issuance that it measures. Each name has one poller, which tries the nodes in
	// order. Between attempts it waits for probeInterval or 1/probeBackoffDivisor of the elapsed time, whichever is
	// longer. At most maxProbes probes run at once. Polling every node every 200 ms would spend 40% of two CPUs on
	// failing handshakes.
	probeInterval       = 250 * time.Millisecond
	probeBackoffDivisor = 10
	maxProbes           = 4
	// profileTime is the duration of CPU profiles.
	profileTime = 8 * time.Second
	// hostsPerTenant is the number of hosts in each tenant.
	hostsPerTenant = 10
)

// issueResult holds the time-to-HTTPS quantiles of one round.
type issueResult struct {
	p50, p95 time.Duration
	note     string
}

// issue measures the time from creating a customer's DNS records to serving HTTPS.
func (r *run) issue(ctx context.Context) error {
	w, err := r.fleet(ctx)
	if err != nil {
		return err
	}
	out, err := r.timeToHTTPS(ctx, w, "a")
	if err != nil {
		return err
	}
	r.baseline = &out
	r.rep.Add("DNS to HTTPS p50", out.p50.Seconds(), "s", report.AtMost(6), out.note+" (stretch: 3 s)")
	r.rep.Add("DNS to HTTPS p95", out.p95.Seconds(), "s", report.AtMost(15), out.note+" (stretch: 10 s)")
	return nil
}

// broken repeats the issue part in a fleet with many permanently broken names, and compares the results.
func (r *run) broken(ctx context.Context) error {
	if r.baseline == nil { // issue was not selected
		if err := errors.Join(r.issue(ctx), r.closeShared(ctx)); err != nil {
			return err
		}
	}
	s := seeded{n: bench.Pick(r.env, 10_000, 1000, 50), prefix: "broken", tenantHosts: hostsPerTenant}
	w, err := r.env.StartFleet(ctx, "broken",
		localfleet.FleetOptions{Members: members, Nodes: nodes, Seed: func(w *localfleet.Fleet) error {
			w.DNS.Break(s.dnsFailure)
			return r.env.Seed(ctx, w.Members.All[0], func(store *state.Store) error {
				s.seedBroken(store, w.OriginURL)
				return nil
			})
		}})
	if err != nil {
		return err
	}
	out, err := r.timeToHTTPS(ctx, w, "b")
	if err != nil {
		return err
	}
	note := fmt.Sprintf("with %d names broken for three days (NXDOMAIN, wrong target, SERVFAIL or no response); %s",
		s.n, out.note)
	for _, q := range []struct {
		name           string
		with, baseline time.Duration
	}{{"p50", out.p50, r.baseline.p50}, {"p95", out.p95, r.baseline.p95}} {
		r.rep.Add("DNS to HTTPS with broken names "+q.name, q.with.Seconds(), "s",
			report.AtMost(1.1*q.baseline.Seconds()),
			fmt.Sprintf("%.2f × the baseline; %s", q.with.Seconds()/q.baseline.Seconds(), note))
	}
	return w.Close(ctx)
}

// timeToHTTPS adds a batch of hosts, creates their records, and measures the time until all nodes serve each host.
func (r *run) timeToHTTPS(ctx context.Context, w *localfleet.Fleet, round string) (issueResult, error) {
	n := bench.Pick(r.env, 200, 20, 3)
	r.env.Logf("%d names to HTTPS on %d nodes", n, len(w.Nodes))
	cs := make([]localfleet.Customer, n)
	tenants := map[fleet.TenantID]bool{}
	for i := range cs {
		cs[i] = localfleet.Customer{
			Host:   fleet.HostName(fmt.Sprintf("www.%s%05d.example", round, i)),
			Tenant: fleet.TenantID(fmt.Sprintf("new-%s-%d", round, i/hostsPerTenant)),
		}
		tenants[cs[i].Tenant] = true
	}
	for id := range tenants {
		if err := w.AddTenants(ctx, id); err != nil {
			return issueResult{}, err
		}
	}
	if err := w.AddHosts(ctx, cs); err != nil {
		return issueResult{}, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, issueTimeout,
		fleet.NewError(fleet.ErrTimeout, "issue", "not all %d names serve HTTPS after %s", n, issueTimeout))
	defer cancel()
	delays := make(bench.Samples, n)
	g, probeCtx := errgroup.WithContext(ctx)
	slots := make(chan struct{}, maxProbes)
	waitProfiles := r.env.TakeProfiles(ctx, "issue "+round, profileTime, w.Members.All, w.Nodes)
	visible := time.Now()
	for i, c := range cs {
		if err := w.SetRecords(c); err != nil {
			return issueResult{}, err
		}
		g.Go(func() error {
			for _, node := range w.Nodes {
				if err := probeUntilServed(probeCtx, visible, slots, node.HTTPS(), c.Host, w); err != nil {
					return err
				}
			}
			delays[i] = time.Since(visible)
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return issueResult{}, err
	}
	if err := waitProfiles(); err != nil {
		return issueResult{}, err
	}
	delays.Sorted()
	note := fmt.Sprintf(
		"from creating the records of %d names at once to the first verified origin response through each of %d "+
			"nodes; worst %.1f s", n, len(w.Nodes), delays.Max().Seconds())
	return issueResult{delays.Quantile(0.5), delays.Quantile(0.95), note}, nil
}

// probeUntilServed retries a request until it succeeds or ctx is done.
func probeUntilServed(
	ctx context.Context, since time.Time, slots chan struct{}, address string, host fleet.HostName, w *localfleet.Fleet,
) error {
	for {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		err := probe(ctx, address, host, w.CA.Roots)
		<-slots
		if err == nil {
			return nil
		}
		if ctxErr := sleepUntil(ctx,
			time.Now().Add(max(probeInterval, time.Since(since)/probeBackoffDivisor))); ctxErr != nil {
			return errors.Join(ctxErr, err)
		}
	}
}

// probeTimeout limits one probe.
const probeTimeout = 5 * time.Second

// probe sends one request for host to the node at address. The certificate must verify and the response must come from
// the origin.
func probe(ctx context.Context, address string, host fleet.HostName, roots *x509.CertPool) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	conn, err := dial(ctx, address, &tls.Config{
		ServerName: string(host), RootCAs: roots, MinVersion: tls.VersionTLS13,
		CurvePreferences: []tls.CurveID{tls.X25519}, NextProtos: []string{"http/1.1"},
	})
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	return request(conn, host)
}

// dial connects and completes the TLS handshake.
func dial(ctx context.Context, address string, config *tls.Config) (*tls.Conn, error) {
	raw, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, err
	}
	return conn, conn.SetDeadline(time.Now().Add(probeTimeout))
}

// request sends one request and expects the origin's response.
func request(conn net.Conn, host fleet.HostName) error {
	if _, err := fmt.Fprintf(conn,
		"GET / HTTP/1.1\r\nHost: %s\r\nUser-Agent: loadtest\r\nAccept: */*\r\nConnection: close\r\n\r\n", host); err != nil {
		return err
	}
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return err
	}
	_ = res.Body.Close()
	if res.StatusCode != http.StatusNoContent {
		return fleet.NewError(fleet.ErrUnavailable, "visit", "%s returned %s, want 204 from the origin", host, res.Status)
	}
	return nil
}
