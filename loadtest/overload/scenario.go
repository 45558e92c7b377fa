// Package overload is the load scenario in which a few clients saturate a node's WAF with large, harmless requests. It
// checks that no attack passes meanwhile, that other clients are served, and that the worker's memory stays limited.
package overload

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/loadgen"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "overload"

// About describes the scenario in one line.
const About = "attacks that pass, latency and worker memory while a few clients saturate the WAF with large JSON requests"

// Parts lists the parts in the order in which they run.
var Parts = []string{"block-8", "block-32", "monitoring"}

// blockParts are the parts in block mode, with their numbers of heavy connections.
var blockParts = []struct {
	name        string
	connections int
}{{Parts[0], 8}, {Parts[1], 32}}

const (
	// maxMemoryMB limits the worker's peak resident memory. maxMemoryRatio limits the ratio of that peak to the peak of
	// the baseline binaries.
	maxMemoryMB    = 300
	maxMemoryRatio = 0.3
	// reportTimeout limits the wait for a node's counts to reach the tenant.
	reportTimeout = 20 * time.Second
)

var (
	tenantA = localfleet.Customer{Tenant: "a", Host: "a.site.example"}
	tenantB = localfleet.Customer{Tenant: "b", Host: "b.site.example"}
)

// testbed is a fleet of one member and one node that serves tenants A and B in block mode.
type testbed struct {
	*localfleet.Fleet
	env  *bench.Env
	a, b loadgen.Site
}

// withTestbed starts a testbed, calls run and stops the testbed.
func withTestbed(ctx context.Context, e *bench.Env, name string, run func(*testbed) error) (err error) {
	e.Logf("starting %s", name)
	t := &testbed{env: e}
	if t.Fleet, err = e.StartFleet(ctx, name,
		localfleet.FleetOptions{Members: 1, Nodes: 1, Origin: loadgen.Origin()}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.Close(ctx)) }()
	if t.a, err = bench.OpenSite(ctx, t.Fleet, tenantA, 0); err != nil {
		return err
	}
	if t.b, err = bench.OpenSite(ctx, t.Fleet, tenantB, 0); err != nil {
		return err
	}
	return run(t)
}

// load sends one period of traffic. It returns the results and the worker's peak memory since its start, in MB.
func (t *testbed) load(ctx context.Context, name string, site loadgen.Site, connections int) (*traffic, float64, error) {
	period := bench.Pick(t.env, 12*time.Second, 4*time.Second, time.Second)
	t.env.Logf("%s: %d heavy connections for %s", name, connections, period)
	wait := t.env.TakeProfiles(ctx, name, period, nil, t.Nodes)
	result := sendTraffic(ctx, site, t.b, connections, period)
	peak, err := t.Nodes[0].PeakMemory()
	return result, float64(peak) / 1e6, errors.Join(err, wait(), ctx.Err())
}

// Run runs the scenario and adds its checks to rep.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) error {
	baseline, err := runBaseline(ctx, e, rep)
	if err != nil {
		return err
	}
	return withTestbed(ctx, e, "fleet", func(t *testbed) error {
		if err := t.runBlock(ctx, rep, baseline); err != nil || !e.Wants("monitoring") {
			return err
		}
		return t.runMonitoring(ctx, rep)
	})
}

// runBaseline runs the block parts with the baseline binaries, if configured. It returns the peak memory per part.
func runBaseline(ctx context.Context, e *bench.Env, rep *report.Report) (map[string]float64, error) {
	peaks := map[string]float64{}
	if e.Baseline == "" {
		return peaks, nil
	}
	own := e.Binaries
	e.Binaries = e.Baseline
	defer func() { e.Binaries = own }()
	err := withTestbed(ctx, e, "baseline", func(t *testbed) error {
		for _, part := range blockParts {
			if !e.Wants(part.name) {
				continue
			}
			name := "baseline " + part.name
			got, peak, err := t.load(ctx, name, t.a, part.connections)
			if err != nil {
				return err
			}
			peaks[part.name] = peak
			rep.Add(name+": attacks on A passed", float64(got.attacksA.passed()), "", report.Bound{}, got.attacksA.String())
			addRates(rep, name, got)
			rep.Add(name+": worker peak memory", peak, "MB", report.Bound{}, "")
		}
		return nil
	})
	return peaks, err
}

func (t *testbed) runBlock(ctx context.Context, rep *report.Report, baseline map[string]float64) error {
	idle := sendTraffic(ctx, t.a, t.b, 0, bench.Pick(t.env, 5*time.Second, 2*time.Second, time.Second))
	rep.Add("idle: attacks on A, median", idle.attacksA.median(), "ms", report.Bound{}, idle.attacksA.String())
	rep.Add("idle: requests to B, median", idle.harmlessB.median(), "ms", report.Bound{}, idle.harmlessB.String())
	rejected := idle.attacksA.rejected()
	for _, part := range blockParts {
		if !t.env.Wants(part.name) {
			continue
		}
		got, peak, err := t.load(ctx, part.name, t.a, part.connections)
		if err != nil {
			return err
		}
		rejected += got.heavy.rejected() + got.attacksA.rejected()
		addBlockChecks(rep, part.name, got)
		addRates(rep, part.name, got)
		rep.Add(part.name+": worker peak memory", peak, "MB", report.AtMost(maxMemoryMB), "VmHWM")
		if base, ok := baseline[part.name]; ok {
			rep.Add(part.name+": memory / baseline", peak/base, "×", report.AtMost(maxMemoryRatio), "")
		}
	}
	shown, err := t.awaitCounts(ctx, tenantA, func(u fleet.Uninspected) bool { return int(u.Rejected) >= rejected })
	difference := max(float64(shown.Rejected)-float64(rejected), float64(rejected)-float64(shown.Rejected))
	rep.Add("rejections miscounted for A", difference, "", report.AtMost(0),
		fmt.Sprintf("clients saw %d, the host API shows %d", rejected, shown.Rejected))
	rep.Add("forwarded uninspected for A", float64(shown.Forwarded), "", report.AtMost(0), "from the host API")
	return err
}

func addBlockChecks(rep *report.Report, name string, t *traffic) {
	none := func(check string, n int, note string) {
		rep.Add(name+": "+check, float64(n), "", report.AtMost(0), note)
	}
	none("attacks on A passed", t.attacksA.passed(), t.attacksA.String())
	none("attacks on B passed", t.attacksB.passed(), t.attacksB.String())
	none("attacks on A not answered 403", t.attacksA.total()-t.attacksA.statuses[http.StatusForbidden],
		"a light client must not be shed")
	none("requests to B failed", t.harmlessB.total()-t.harmlessB.passed(), t.harmlessB.String())
	none("heavy posts failed", t.heavy.total()-t.heavy.passed()-t.heavy.rejected(), "other than with 429 or 503")
	none("429 or 503 without Retry-After", t.heavy.noRetryAfter+t.attacksA.noRetryAfter+t.attacksB.noRetryAfter+
		t.harmlessB.noRetryAfter, "")
	rep.Add(name+": heavy posts served", float64(t.heavy.passed()), "", report.AtLeast(1), "")
}

func addRates(rep *report.Report, name string, t *traffic) {
	rep.Add(name+": attacks on A, median", t.attacksA.median(), "ms", report.Bound{}, "")
	rep.Add(name+": requests to B, median", t.harmlessB.median(), "ms", report.Bound{}, "")
	rep.Add(name+": heavy posts answered 200", float64(t.heavy.passed())/t.seconds, "/s", report.Bound{}, t.heavy.String())
}

// awaitCounts polls the host API until the host's counts of uninspected requests satisfy done, or until reportTimeout
// has passed. It returns the last counts.
func (t *testbed) awaitCounts(
	ctx context.Context, c localfleet.Customer, done func(fleet.Uninspected) bool,
) (counts fleet.Uninspected, err error) {
	for start := time.Now(); ; retry.Sleep(ctx, 200*time.Millisecond) {
		host, err := t.Client.GetHost(ctx, c.Tenant, c.Host)
		if err != nil {
			return counts, fmt.Errorf("read host %s: %w", c.Host, err)
		}
		if host.Uninspected != nil {
			counts = host.Uninspected.Uninspected
		}
		if done(counts) || time.Since(start) > reportTimeout {
			return counts, nil
		}
	}
}
