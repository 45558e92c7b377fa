// Package upgrade is the load scenario for upgrades under traffic. Nodes repeatedly replace their worker while serving
// all kinds of requests, and no request may fail. Nodes, members and the CA are real processes.
package upgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/loadgen"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "upgrade"

// About is a one-line description of the scenario.
const About = "failed requests during repeated node upgrades: HTTP/1.1, HTTP/2, slow uploads, WebSockets"

// Parts lists the parts in execution order.
var Parts = []string{"filtered", "unfiltered"}

// MaxUpgrades limits the upgrades per part, because members store the binaries of all releases.
const MaxUpgrades = 1000

const (
	// nodes is the number of edge nodes that serve the site.
	nodes = 3
	// baselineTime is how long traffic runs before the first upgrade.
	baselineTime = 10 * time.Second
)

// part is one measurement: a number of upgrades with the site in the given mode. rate is the minimum number of requests
// per second across all nodes.
type part struct {
	mode           fleet.Mode
	rate, upgrades int
}

// Run runs the scenario. A measurement that cannot be taken is recorded as a failed check; an error aborts the
// scenario.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) error {
	for i, p := range []part{
		{fleet.ModeBlock, 200, bench.Pick(e, 300, 30, 3)}, {fleet.ModeOff, 1000, bench.Pick(e, 30, 3, 3)},
	} {
		if !e.Wants(Parts[i]) {
			continue
		}
		if err := p.run(ctx, e, rep, Parts[i]); err != nil {
			return err
		}
	}
	return nil
}

func (p part) run(ctx context.Context, e *bench.Env, rep *report.Report, name string) (err error) {
	f, err := e.StartFleet(ctx, name, localfleet.FleetOptions{
		Members: bench.Pick(e, 3, 1, 1), Nodes: nodes, Releases: true, Origin: loadgen.Origin(),
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(ctx)) }()
	// Ask for 50% more than the minimum rate, because clients wait for responses and so send less.
	site, err := bench.OpenSite(ctx, f, localfleet.Customer{Host: "www.site.example", Tenant: "site", Mode: p.mode},
		p.rate/nodes*3/2)
	if err != nil {
		return err
	}
	e.Logf("starting traffic")
	traffic := loadgen.Start(ctx, site)
	retry.Sleep(ctx, bench.Pick(e, baselineTime, baselineTime/2, time.Second))
	before := traffic.Take()
	start := time.Now()
	upgrades, err := releases(ctx, e, f, cmp.Or(e.Upgrades, p.upgrades))
	during := traffic.Stop()
	p.addChecks(rep, name+": ", upgrades, time.Since(start), before, during) // reports partial results after an interrupt
	return err
}

// policy upgrades one node at a time, starting with a canary. Failed requests are counted by the clients rather than by
// gates.
var policy = fleet.RolloutPolicy{Waves: []fleet.WaveSpec{{Nodes: 1}, {Percent: 100}}, Probation: 1, HoldTimeout: 600}

// rolloutTimeout limits one rollout to three nodes.
const rolloutTimeout = 3 * time.Minute

// releases rolls out releases until the given number of node upgrades is reached.
func releases(ctx context.Context, e *bench.Env, f *localfleet.Fleet, upgrades int) (n int, err error) {
	if err := f.Releases.SetPolicy(ctx, policy); err != nil {
		return 0, err
	}
	rounds := (upgrades + nodes - 1) / nodes
	for i := range rounds {
		version := fmt.Sprintf("1.0.%d", i+1)
		e.Logf("release %s, after %d of %d upgrades", version, n, rounds*nodes)
		if err := f.Releases.Release(ctx, version, releaser.None); err != nil {
			return n, err
		}
		r, err := f.Releases.Roll(ctx, version, rolloutTimeout, nil)
		for _, t := range r.NodeUpdates {
			if t.State == fleet.NodeUpdateCommitted && !t.Rollback {
				n++
			}
		}
		if err != nil {
			return n, err
		}
		if r.State != fleet.NodeRolloutSucceeded {
			return n, fleet.NewError(fleet.ErrUnavailable, "rollout", "release %s is %s: %s", version, r.State, r.Detail)
		}
	}
	return n, nil
}

// addChecks adds the results to rep.
func (p part) addChecks(
	rep *report.Report, prefix string, upgrades int, elapsed time.Duration, before, during []loadgen.Outcome,
) {
	var all, baseline bench.Samples
	failed, goingAway, done, errNote := 0, 0, 0, ""
	for i, o := range during {
		failed, goingAway, done = failed+o.Failed, goingAway+o.GoingAway, done+len(o.Latencies)
		all, baseline = append(all, o.Latencies...), append(baseline, before[i].Latencies...)
		if o.FirstError != nil {
			errNote += fmt.Sprintf("; %s: %v", o.Kind, o.FirstError)
		}
		rep.Add(prefix+o.Kind+": done", float64(o.Done), "", report.AtLeast(1), "")
	}
	rep.Add(prefix+"upgrades", float64(upgrades), "", report.AtLeast(1),
		fmt.Sprintf("sequentially on %d nodes, in %s", nodes, elapsed.Round(time.Second)))
	rep.Add(prefix+"requests failed by upgrades", float64(failed), "", report.AtMost(0),
		fmt.Sprintf("no retries; %d WebSockets were closed with 1001 when their worker exited%s", goingAway, errNote))
	rep.Add(prefix+"requests during upgrades", float64(done)/elapsed.Seconds(), "/s", report.AtLeast(float64(p.rate)),
		"in mode "+string(p.mode)+"; excluding uploads and WebSockets")
	with, without := all.Sorted().Quantile(0.99), baseline.Sorted().Quantile(0.99)
	rep.Add(prefix+"p99 added by upgrades", bench.Millis(with-without), "ms", report.Bound{},
		fmt.Sprintf("%.1f ms during upgrades, %.1f ms before", bench.Millis(with), bench.Millis(without)))
}
