package hosts

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

const (
	// renewTimeout limits the renewal of all certificates. They expire renewMargin after that.
	renewTimeout = 500 * time.Second
	renewMargin  = 100 * time.Second
	// stallTimeout ends the measurement if no certificate is renewed for this long.
	stallTimeout = 60 * time.Second
	// progressPollInterval is the polling interval for renewal progress.
	progressPollInterval = time.Second
	// progressLogInterval is the time between progress messages.
	progressLogInterval = 20 * time.Second
	// dueHosts is the number of hosts per tenant.
	dueHosts = 20
)

// renewalFleet is a fleet whose certificates all become due for renewal at the same time.
type renewalFleet struct {
	*localfleet.Fleet
	seeded
	due, end time.Time
	// quiet and busy hold the handshakes in equal periods before and after the due time.
	quiet, busy handshakeTimes
	// bare is a control server that is unrelated to renewals. It shows how much the machine's load slows any server.
	bare server
	// selections counts certificate and configuration lookups during busy, and slowSelections those that took over 1
	// ms.
	selections, slowSelections float64
}

// startRenewal starts a fleet with n certificates that all become due at once. start is the time allowed for startup,
// and the certificates are due one measured period later. It records handshake latency for one measured period before
// and one after the due time.
func (r *run) startRenewal(ctx context.Context, name string, n int, start, measured time.Duration) (*renewalFleet, error) {
	now := time.Now().UTC().Truncate(time.Second)
	f := &renewalFleet{seeded: seeded{n: n, prefix: name, tenantHosts: dueHosts}, due: now.Add(start + measured)}
	f.end = f.due.Add(renewTimeout + renewMargin)
	r.env.Logf("starting a fleet with %d certificates due at %s", n, f.due.Format(time.TimeOnly))
	a, err := newSeedCA(now)
	if err != nil {
		return nil, err
	}
	f.Fleet, err = r.env.StartFleet(ctx, name,
		localfleet.FleetOptions{Members: members, Nodes: nodes, Seed: func(w *localfleet.Fleet) error {
			if err := f.setRecords(w); err != nil {
				return err
			}
			return r.env.Seed(ctx, w.Members.All[0], func(s *state.Store) error {
				return f.seedActive(s, a, w.Members.KEK(), w.OriginURL, f.due, f.end)
			})
		}})
	if err != nil {
		return nil, err
	}
	for _, node := range f.Nodes {
		if err := probe(ctx, node.HTTPS(), f.host(n-1), a.roots()); err != nil {
			return nil, fmt.Errorf("%s through %s, before the renewal: %w", f.host(n-1), node.ID, err)
		}
	}
	if late := time.Since(f.due.Add(-measured)); late > 0 {
		return nil, errors.Join(fleet.NewError(fleet.ErrTimeout, name,
			"the fleet started %s too late to measure a baseline before renewals: the machine is overloaded",
			late.Round(time.Second)), f.Close(ctx))
	}
	if f.bare, err = r.startBare(ctx); err != nil {
		return nil, err
	}
	handshakeLoad, err := r.startHandshakeLoad(f, f.due.Add(measured))
	if err != nil {
		return nil, err
	}
	prioritized := []int{f.bare.pid, handshakeLoad.PID()}
	for _, n := range f.Nodes {
		worker, err := n.WorkerPID()
		if err != nil {
			return nil, err
		}
		prioritized = append(prioritized, worker)
	}
	restorePriority, err := r.env.Prioritize(f.Fleet, prioritized...)
	if err != nil {
		return nil, err
	}
	r.env.Logf("handshakes before the renewal")
	if err := sleepUntil(ctx, f.due); err != nil {
		return nil, err
	}
	r.env.Logf("handshakes during the renewal")
	waitProfiles := r.env.TakeProfiles(ctx, name, min(profileTime, measured), f.Members.All, f.Nodes)
	all, slow, err := certSelections(ctx, f.Fleet)
	if err != nil {
		return nil, err
	}
	if err := sleepUntil(ctx, f.due.Add(measured)); err != nil {
		return nil, err
	}
	if f.selections, f.slowSelections, err = certSelections(ctx, f.Fleet); err != nil {
		return nil, err
	}
	f.selections, f.slowSelections = f.selections-all, f.slowSelections-slow
	if f.quiet, f.busy, err = r.collectHandshakes(ctx, f, handshakeLoad, f.due.Add(-measured)); err != nil {
		return nil, err
	}
	return f, errors.Join(waitProfiles(), restorePriority())
}

func sleepUntil(ctx context.Context, at time.Time) error {
	if !retry.Sleep(ctx, time.Until(at)) {
		return context.Cause(ctx)
	}
	return nil
}

// renew measures a mass renewal to completion.
func (r *run) renew(ctx context.Context) error {
	n := bench.Pick(r.env, 10_000, 40, 6)
	f, err := r.startRenewal(ctx, "renew", n, bench.Pick(r.env, 40*time.Second, 18*time.Second, 14*time.Second),
		bench.Pick(r.env, 60*time.Second, 3*time.Second, time.Second))
	if err != nil {
		return err
	}
	r.reportHandshakeSlowdown(f)
	result, err := r.watchRenewal(ctx, f)
	if err != nil {
		return err
	}
	minRate, comparison := 20.0, "the CA's maximum rate is unknown"
	limit, err := r.bareOrders(ctx, f.Fleet)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		r.rep.Fail("CA orders", "1/s", err.Error())
	default:
		minRate, comparison = min(minRate, limit), fmt.Sprintf("%.0f %% of the CA's maximum rate", 100*result.rate/limit)
		r.rep.Add("CA orders", limit, "1/s",
			report.Bound{},
			fmt.Sprintf("Pebble's maximum rate: %d acmez clients ordering with DNS-01 while the fleet has nothing to renew",
				bareClients))
	}
	r.rep.Add("renewals", result.rate, "1/s", report.AtLeast(minRate),
		fmt.Sprintf("%s; %d certificates in %.0f s%s", comparison, result.renewed, result.elapsed.Seconds(),
			result.abortNote))
	r.rep.Add("certificates renewed", float64(result.renewed), "certificates", report.AtLeast(float64(n)),
		fmt.Sprintf("of %d that were due at the same time, within %s", n, renewTimeout))
	r.rep.Add("minimum remaining lifetime", result.minLifetime, "s", report.AtLeast(0),
		"of any certificate during the renewal; must not expire")
	r.renewed = f
	return f.Close(ctx)
}

// reportHandshakeSlowdown compares handshake latency during renewals with the baseline. It divides by the control
// server's slowdown to remove the effect of machine load.
func (r *run) reportHandshakeSlowdown(f *renewalFleet) {
	const name = "handshake p99 during renewals"
	p99 := func(s bench.Samples) float64 { return bench.Millis(s.Quantile(0.99)) }
	if min(len(f.quiet.nodes), len(f.busy.nodes), len(f.quiet.bare), len(f.busy.bare)) == 0 {
		r.rep.Fail(name, "×", "no handshakes were recorded")
		return
	}
	nodes, bare := p99(f.busy.nodes)/p99(f.quiet.nodes), p99(f.busy.bare)/p99(f.quiet.bare)
	r.rep.Add(name, nodes/bare, "×",
		report.AtMost(1.1),
		fmt.Sprintf("%.2f ms, %.2f × the baseline of %.2f ms (%d handshakes), divided by the %.2f × slowdown of a "+
			"bare crypto/tls server", p99(f.busy.nodes), nodes, p99(f.quiet.nodes), len(f.quiet.nodes), bare))
}

// renewalResult is the result of a mass renewal.
type renewalResult struct {
	renewed     int
	elapsed     time.Duration
	rate        float64
	minLifetime float64
	// abortNote explains why the measurement ended early, if it did.
	abortNote string
}

// watchRenewal polls until all certificates are renewed, the renewal stalls or the timeout expires.
func (r *run) watchRenewal(ctx context.Context, f *renewalFleet) (renewalResult, error) {
	out := renewalResult{minLifetime: math.Inf(1)}
	r.env.Logf("waiting for all renewals")
	limit := bench.Pick(r.env, renewTimeout, 20*time.Second, 20*time.Second)
	last, lastLog := time.Now(), time.Now()
	for {
		count, minLifetime, err := renewalProgress(ctx, f.Fleet)
		if err != nil {
			return out, err
		}
		if count > out.renewed {
			last = time.Now()
		}
		if time.Since(lastLog) > progressLogInterval {
			lastLog = time.Now()
			r.env.Logf("%d of %d renewed after %.0f s", count, f.n, time.Since(f.due).Seconds())
		}
		out.renewed, out.elapsed, out.minLifetime = count, time.Since(f.due), min(out.minLifetime, minLifetime)
		out.rate = float64(count) / out.elapsed.Seconds()
		if count >= f.n || out.elapsed > limit {
			return out, nil
		}
		if time.Since(last) > stallTimeout {
			out.abortNote = fmt.Sprintf("; aborted after %s without a renewal", stallTimeout)
			return out, nil
		}
		if err := sleepUntil(ctx, time.Now().Add(progressPollInterval)); err != nil {
			return out, err
		}
	}
}

// renewalProgress returns the number of issued certificates and the minimum remaining lifetime in seconds.
func renewalProgress(ctx context.Context, w *localfleet.Fleet) (issued int, minLifetime float64, err error) {
	minLifetime = math.Inf(1)
	for _, m := range w.Members.All {
		err := bench.Scrape(ctx, m.Admin(), func(name, labels string, v float64) {
			switch {
			case name == "edgefleet_acme_orders_total" && strings.Contains(labels, `outcome="issued"`):
				issued += int(v)
			case name == "edgefleet_certificate_min_remaining_lifetime_seconds":
				minLifetime = min(minLifetime, v)
			}
		})
		if err != nil {
			return 0, 0, fmt.Errorf("metrics of %s: %w", m.ID, err)
		}
	}
	return issued, minLifetime, nil
}

// due checks that handshakes do not wait for their certificate while many names are due for renewal.
func (r *run) due(ctx context.Context) error {
	if f := r.renewed; f != nil && (r.env.Short || r.env.Smoke) {
		r.reportHandshakeDelays(f) // a second small fleet would add nothing
		return nil
	}
	n := bench.Pick(r.env, 100_000, 500, 6)
	f, err := r.startRenewal(ctx, "due", n, bench.Pick(r.env, 150*time.Second, 20*time.Second, 14*time.Second),
		bench.Pick(r.env, 20*time.Second, 3*time.Second, time.Second))
	if err != nil {
		return err
	}
	r.reportHandshakeDelays(f)
	return f.Close(ctx)
}

// reportHandshakeDelays reports certificate selection delays as measured by the nodes, and the longest handshake as
// seen by clients. The latter includes scheduling noise.
func (r *run) reportHandshakeDelays(f *renewalFleet) {
	format := func(s bench.Samples) string {
		return fmt.Sprintf("%d handshakes, p50 %.2f ms, p99 %.2f ms, longest %.2f ms", len(s),
			bench.Millis(s.Quantile(0.5)), bench.Millis(s.Quantile(0.99)), bench.Millis(s.Max()))
	}
	r.rep.Add("handshakes delayed by more than 1 ms", f.slowSelections, "handshakes", report.AtMost(0),
		fmt.Sprintf("by certificate and configuration selection, of %.0f while %d names were due", f.selections, f.n))
	r.rep.Add("longest handshake while names are due", bench.Millis(f.busy.nodes.Max()), "ms", report.Bound{},
		fmt.Sprintf("%s; before: %s", format(f.busy.nodes), format(f.quiet.nodes)))
}

// certSelections returns how often the nodes selected a certificate or configuration for a handshake, and how often
// that took over 1 ms.
func certSelections(ctx context.Context, w *localfleet.Fleet) (all, slow float64, err error) {
	for _, n := range w.Nodes {
		err := bench.Scrape(ctx, n.Admin(), func(name, labels string, v float64) {
			switch {
			case name == "edgefleet_proxy_certificate_seconds_count":
				all, slow = all+v, slow+v
			case name == "edgefleet_proxy_certificate_seconds_bucket" && strings.Contains(labels, `le="0.001"`):
				slow -= v
			}
		})
		if err != nil {
			return 0, 0, fmt.Errorf("metrics of %s: %w", n.ID, err)
		}
	}
	return all, slow, nil
}
