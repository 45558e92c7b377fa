package hosts

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

const (
	// renewLimit bounds a renewal of all certificates, renewMargin is how much longer they last than that.
	renewLimit  = 500 * time.Second
	renewMargin = 100 * time.Second
	// stallLimit is how long no certificate may be renewed before the renewal counts as over.
	stallLimit = 60 * time.Second
	// lookPause is between two looks at how far the renewal is.
	lookPause = time.Second
	// tellPause is how often somebody who waits is told.
	tellPause = 20 * time.Second
	// dueHosts is how many hosts each tenant has whose certificates are due.
	dueHosts = 20
)

// renewing is a fleet whose certificates all become due at a moment.
type renewing struct {
	*harness.Fleet
	seeded
	due, end time.Time
	// quiet are the handshakes of as long a time before that moment as after it.
	quiet, busy handshakeTimes
	// bare is a server that has nothing to do with the renewal: it is slowed down by what else the machine does.
	bare server
	// chosen is how often certificate or settings were chosen for a handshake of busy, held how often that took more than a
	// millisecond.
	chosen, held float64
}

// renewal starts a fleet with n certificates that are due when it runs and has been measured, and measures handshakes for a
// time before that and after.
func (r *run) renewal(ctx context.Context, name string, n int, start, measured time.Duration) (*renewing, error) {
	now := time.Now().UTC().Truncate(time.Second)
	f := &renewing{seeded: seeded{n: n, prefix: name, tenantHosts: dueHosts}, due: now.Add(start + measured)}
	f.end = f.due.Add(renewLimit + renewMargin)
	r.env.Logf("a fleet with %d certificates, which are due at %s", n, f.due.Format(time.TimeOnly))
	a, err := newAuthority(now)
	if err != nil {
		return nil, err
	}
	f.Fleet, err = r.env.StartFleet(ctx, name, harness.FleetOptions{Members: members, Nodes: nodes, Seed: func(w *harness.Fleet, s *state.Store) error {
		if err := f.setRecords(w); err != nil {
			return err
		}
		return f.active(s, a, w.Members.KEK(), w.OriginURL, f.due, f.end)
	}})
	if err != nil {
		return nil, err
	}
	for _, node := range f.Nodes {
		if err := visit(ctx, node.HTTPS(), f.host(n-1), a.roots()); err != nil {
			return nil, fmt.Errorf("%s through %s, before the renewal: %w", f.host(n-1), node.ID, err)
		}
	}
	if late := time.Since(f.due.Add(-measured)); late > 0 {
		return nil, errors.Join(fleet.NewError(fleet.ErrTimeout, name, "the fleet was %s too late to be measured before its certificates were due: the machine is busy", late.Round(time.Second)), f.Close(ctx))
	}
	if f.bare, err = r.startBare(ctx); err != nil {
		return nil, err
	}
	visitors, err := r.startVisitors(f, f.due.Add(measured))
	if err != nil {
		return nil, err
	}
	first := []int{f.bare.pid, visitors.PID()}
	for _, n := range f.Nodes {
		worker, err := n.WorkerPID()
		if err != nil {
			return nil, err
		}
		first = append(first, worker)
	}
	together, err := f.Prioritize(r.env, first...)
	if err != nil {
		return nil, err
	}
	r.env.Logf("handshakes before the renewal")
	if err := waitUntil(ctx, f.due); err != nil {
		return nil, err
	}
	r.env.Logf("handshakes during the renewal")
	profiled := r.env.TakeProfiles(ctx, name, min(profileTime, measured), f.Members.All, f.Nodes)
	all, long, err := choices(ctx, f.Fleet)
	if err != nil {
		return nil, err
	}
	if err := waitUntil(ctx, f.due.Add(measured)); err != nil {
		return nil, err
	}
	if f.chosen, f.held, err = choices(ctx, f.Fleet); err != nil {
		return nil, err
	}
	f.chosen, f.held = f.chosen-all, f.held-long
	if f.quiet, f.busy, err = r.seen(ctx, f, visitors, f.due.Add(-measured)); err != nil {
		return nil, err
	}
	return f, errors.Join(profiled(), together())
}

func waitUntil(ctx context.Context, at time.Time) error {
	t := time.NewTimer(time.Until(at))
	defer t.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-t.C:
		return nil
	}
}

// renew measures the renewal of many certificates to its end.
func (r *run) renew(ctx context.Context) error {
	n := harness.Pick(r.env, 10_000, 40, 6)
	f, err := r.renewal(ctx, "renew", n, harness.Pick(r.env, 40*time.Second, 18*time.Second, 14*time.Second), harness.Pick(r.env, 60*time.Second, 3*time.Second, time.Second))
	if err != nil {
		return err
	}
	r.beside(f)
	seen, err := r.watchRenewal(ctx, f)
	if err != nil {
		return err
	}
	wanted, beside := 20.0, "the CA's own limit is not known"
	limit, err := r.bareOrders(ctx, f.Fleet)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		r.rep.Fail("the CA's orders", "1/s", err.Error())
	default:
		wanted, beside = min(wanted, limit), fmt.Sprintf("%.0f %% of the CA's own limit", 100*seen.rate/limit)
		r.rep.Add("the CA's orders", limit, "1/s", report.Bound{}, fmt.Sprintf("Pebble's own limit: %d clients of acmez that make orders by DNS-01, beside the same fleet with nothing to renew", bareClients))
	}
	r.rep.Add("renewals", seen.rate, "1/s", report.AtLeast(wanted), fmt.Sprintf("%s; %d certificates in %.0f s%s", beside, seen.renewed, seen.took.Seconds(), seen.ended))
	r.rep.Add("certificates renewed", float64(seen.renewed), "certificates", report.AtLeast(float64(n)), fmt.Sprintf("of %d that were due at one moment, within %s", n, renewLimit))
	r.rep.Add("least life left", seen.least, "s", report.AtLeast(0), "of any certificate, while they were renewed: none expired")
	r.renewed = f
	return f.Close(ctx)
}

// beside compares handshakes during renewals with those before. The bare server has nothing to do with renewals: how much slower it got is
// the machine's part.
func (r *run) beside(f *renewing) {
	const name = "handshake p99 during renewals"
	p99 := func(s harness.Samples) float64 { return harness.Millis(s.Quantile(0.99)) }
	if min(len(f.quiet.nodes), len(f.busy.nodes), len(f.quiet.bare), len(f.busy.bare)) == 0 {
		r.rep.Fail(name, "×", "no handshakes were made")
		return
	}
	nodes, bare := p99(f.busy.nodes)/p99(f.quiet.nodes), p99(f.busy.bare)/p99(f.quiet.bare)
	r.rep.Add(name, nodes/bare, "×", report.AtMost(1.1), fmt.Sprintf("beside crypto/tls: %.2f ms, %.2f × the %.2f ms before (%d handshakes), while a bare server, which has nothing to do with renewals, took %.2f × as long as before", p99(f.busy.nodes), nodes, p99(f.quiet.nodes), len(f.quiet.nodes), bare))
}

// renewed is how a renewal went.
type renewed struct {
	renewed int
	took    time.Duration
	rate    float64
	least   float64
	// ended says why it was over before its time; empty if it was not.
	ended string
}

// watchRenewal watches until all certificates are renewed, or the time is over.
func (r *run) watchRenewal(ctx context.Context, f *renewing) (renewed, error) {
	out := renewed{least: math.Inf(1)}
	r.env.Logf("renewals to the last one")
	limit := harness.Pick(r.env, renewLimit, 20*time.Second, 20*time.Second)
	last, told := time.Now(), time.Now()
	for {
		count, least, err := progress(ctx, f.Fleet)
		if err != nil {
			return out, err
		}
		if count > out.renewed {
			last = time.Now()
		}
		if time.Since(told) > tellPause {
			told = time.Now()
			r.env.Logf("%d of %d renewed after %.0f s", count, f.n, time.Since(f.due).Seconds())
		}
		out.renewed, out.took, out.least = count, time.Since(f.due), min(out.least, least)
		out.rate = float64(count) / out.took.Seconds()
		if count >= f.n || out.took > limit {
			return out, nil
		}
		if time.Since(last) > stallLimit {
			out.ended = fmt.Sprintf("; given up after %s without one more: the CA's end, or ours", stallLimit)
			return out, nil
		}
		if err := waitUntil(ctx, time.Now().Add(lookPause)); err != nil {
			return out, err
		}
	}
}

// progress is how many certificates were issued, and the least life of any.
func progress(ctx context.Context, w *harness.Fleet) (issued int, least float64, err error) {
	least = math.Inf(1)
	for _, m := range w.Members.All {
		err := harness.Scrape(ctx, m.Admin(), func(name, labels string, v float64) {
			switch {
			case name == "edgefleet_acme_orders_total" && strings.Contains(labels, `outcome="issued"`):
				issued += int(v)
			case name == "edgefleet_certificate_min_remaining_lifetime_seconds":
				least = min(least, v)
			}
		})
		if err != nil {
			return 0, 0, fmt.Errorf("metrics of %s: %w", m.ID, err)
		}
	}
	return issued, least, nil
}

// due looks for handshakes that wait for their certificate while many names are due.
func (r *run) due(ctx context.Context) error {
	if f := r.renewed; f != nil && (r.env.Short || r.env.Smoke) {
		r.longest(f) // another fleet would find no more
		return nil
	}
	n := harness.Pick(r.env, 100_000, 500, 6)
	f, err := r.renewal(ctx, "due", n, harness.Pick(r.env, 150*time.Second, 20*time.Second, 14*time.Second), harness.Pick(r.env, 20*time.Second, 3*time.Second, time.Second))
	if err != nil {
		return err
	}
	r.longest(f)
	return f.Close(ctx)
}

// longest reports what handshakes of a fleet waited for, by the nodes' own clocks, and the longest as visitors saw them, which
// has in it what the machine does between all the processes.
func (r *run) longest(f *renewing) {
	tell := func(s harness.Samples) string {
		return fmt.Sprintf("%d handshakes, p50 %.2f ms, p99 %.2f ms, longest %.2f ms", len(s), harness.Millis(s.Quantile(0.5)), harness.Millis(s.Quantile(0.99)), harness.Millis(s.Max()))
	}
	r.rep.Add("handshakes held up for more than 1 ms", f.held, "handshakes", report.AtMost(0), fmt.Sprintf("by the choice of their certificate and settings, of %.0f while %d names were due", f.chosen, f.n))
	r.rep.Add("longest handshake while names are due", harness.Millis(f.busy.nodes.Max()), "ms", report.Bound{}, fmt.Sprintf("%s; before: %s", tell(f.busy.nodes), tell(f.quiet.nodes)))
}

// choices reads how often the nodes chose a certificate or settings for a handshake, and how often that took more than a
// millisecond.
func choices(ctx context.Context, w *harness.Fleet) (all, long float64, err error) {
	for _, n := range w.Nodes {
		err := harness.Scrape(ctx, n.Admin(), func(name, labels string, v float64) {
			switch {
			case name == "edgefleet_proxy_certificate_seconds_count":
				all, long = all+v, long+v
			case name == "edgefleet_proxy_certificate_seconds_bucket" && strings.Contains(labels, `le="0.001"`):
				long -= v
			}
		})
		if err != nil {
			return 0, 0, fmt.Errorf("metrics of %s: %w", n.ID, err)
		}
	}
	return all, long, nil
}
