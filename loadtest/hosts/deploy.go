package hosts

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

const (
	// deployTimeout limits the time until every node has every certificate.
	deployTimeout = 2 * time.Minute
	// tablePollInterval is the polling interval for the certificate tables, and therefore the maximum measurement
	// error.
	tablePollInterval = 5 * time.Millisecond
)

// deploy measures the time from committing a certificate until a hundred nodes serve it.
func (r *run) deploy(ctx context.Context) error {
	w, err := r.fleet(ctx)
	if err != nil {
		return err
	}
	n, certificates := bench.Pick(r.env, 100, 20, 3), bench.Pick(r.env, 40, 5, 1)
	r.env.Logf("deploying certificates to %d nodes", n)
	nodes, err := r.env.Simulate(ctx, w.Members, n, nil)
	if err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	var sessions errgroup.Group
	for _, s := range nodes {
		sessions.Go(func() error { return s.Session.Run(running) })
	}
	delays, err := r.measureDeploy(ctx, w, nodes, certificates)
	stop()
	if err = errors.Join(err, sessions.Wait()); err != nil {
		return err
	}
	r.rep.Add("certificate deployed p99", delays.Quantile(0.99).Seconds(), "s",
		report.AtMost(2),
		fmt.Sprintf("from commit to the certificate table of each of %d simulated nodes in one process: %d "+
			"certificates, p50 %.2f s, worst %.2f s", n, certificates, delays.Quantile(0.5).Seconds(),
			delays.Max().Seconds()))
	return nil
}

// measureDeploy adds n hosts and returns the delay between each certificate's commit and its arrival on each node.
func (r *run) measureDeploy(
	ctx context.Context, w *localfleet.Fleet, nodes []*bench.Simulated, n int,
) (bench.Samples, error) {
	if err := w.Members.WaitConverged(ctx, len(nodes)); err != nil {
		return nil, err
	}
	cs := make([]localfleet.Customer, n)
	for i := range cs {
		cs[i] = localfleet.Customer{
			Host:   fleet.HostName(fmt.Sprintf("www.deploy%05d.example", i)),
			Tenant: fleet.TenantID(fmt.Sprintf("deploy-%d", i/hostsPerTenant)),
		}
		if i%hostsPerTenant == 0 {
			if err := w.AddTenants(ctx, cs[i].Tenant); err != nil {
				return nil, err
			}
		}
	}
	if err := w.AddHosts(ctx, cs); err != nil {
		return nil, err
	}
	for _, c := range cs {
		if err := w.SetRecords(c); err != nil {
			return nil, err
		}
	}
	waitProfiles := r.env.TakeProfiles(ctx, "deploy", profileTime, w.Members.All, nil)
	seen, err := watchTables(ctx, nodes, cs)
	if err := errors.Join(err, waitProfiles()); err != nil {
		return nil, err
	}
	var delays bench.Samples
	for i, c := range cs {
		cert, err := w.Client.GetCertificate(ctx, c.Tenant, c.Host)
		if err != nil {
			return nil, fmt.Errorf("certificate of %s: %w", c.Host, err)
		}
		for _, at := range seen[i] {
			delays = append(delays, at.Sub(cert.CreatedAt))
		}
	}
	return delays.Sorted(), nil
}

// watchTables returns, per host and node, the time at which the node had the host's certificate.
func watchTables(ctx context.Context, nodes []*bench.Simulated, cs []localfleet.Customer) ([][]time.Time, error) {
	seen := make([][]time.Time, len(cs))
	for i := range seen {
		seen[i] = make([]time.Time, len(nodes))
	}
	missing := len(cs) * len(nodes)
	return seen, localfleet.Until(ctx, deployTimeout, tablePollInterval, func(context.Context) error {
		for i, c := range cs {
			for j, node := range nodes {
				if !seen[i][j].IsZero() {
					continue
				}
				if _, ok := node.Table.Lookup(string(c.Host)); ok {
					seen[i][j] = time.Now()
					missing--
				}
			}
		}
		if missing > 0 {
			return fleet.NewError(fleet.ErrUnavailable, "deploy", "%d certificates have not reached their nodes", missing)
		}
		return nil
	})
}
