// Package upgrade is the load scenario of upgrades under traffic: edge hosts replace the programs that serve a site while
// visitors use it in every way, and each request that fails is counted.
//
// Hosts, members, CA and origin are real processes. It owns no product code.
package upgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/deploy/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
	"github.com/edgefleet/edgefleet/loadtest/visitors"
)

// Name is the scenario's name.
const Name = "upgrade"

// About is the scenario in a line.
const About = "requests that fail while edge nodes are upgraded again and again: HTTP/1.1, HTTP/2, slow uploads, WebSockets"

// Parts names the parts in the order in which they run.
var Parts = []string{"filtered", "unfiltered"}

// MostUpgrades bounds those of a part: members keep the programs of all releases.
const MostUpgrades = 1000

const (
	// nodes are how many edge nodes serve the site.
	nodes = 3
	// calm is for how long the site is visited before the first upgrade, to compare with.
	calm = 10 * time.Second
)

// part is so many upgrades while the site is in a mode, and all nodes together get rate requests a second at least.
type part struct {
	mode           fleet.Mode
	rate, upgrades int
}

// Run measures. A number that cannot be had is a check that does not hold; an error ends the scenario.
func Run(ctx context.Context, e *harness.Env, rep *report.Report) error {
	for i, p := range []part{{fleet.ModeBlock, 200, harness.Pick(e, 300, 30, 3)}, {fleet.ModeOff, 1000, harness.Pick(e, 30, 3, 3)}} {
		if !e.Wants(Parts[i]) {
			continue
		}
		if err := p.run(ctx, e, rep, Parts[i]); err != nil {
			return err
		}
	}
	return nil
}

func (p part) run(ctx context.Context, e *harness.Env, rep *report.Report, name string) (err error) {
	f, err := e.StartFleet(ctx, name, harness.FleetOptions{Members: harness.Pick(e, 3, 1, 1), Nodes: nodes, Releases: true, Origin: visitors.Origin()})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(ctx)) }()
	site, err := f.OpenSiteFor(ctx, harness.Customer{Host: "www.site.example", Tenant: "site", Mode: p.mode}, p.rate/nodes*3/2) // visitors wait for answers
	if err != nil {
		return err
	}
	e.Logf("visitors come")
	crowd := visitors.Visit(ctx, site)
	harness.Pause(ctx, harness.Pick(e, calm, calm/2, time.Second))
	before := crowd.Take()
	began := time.Now()
	upgrades, err := releases(ctx, e, f, cmp.Or(e.Upgrades, p.upgrades))
	during := crowd.Leave()
	p.tell(rep, name+": ", upgrades, time.Since(began), before, during) // of a run that was interrupted, what there was until then
	return err
}

// policy has nodes take a release one after the other, the first alone. Here the requests that fail are looked at by the visitors.
var policy = fleet.RolloutPolicy{Waves: []fleet.WaveSpec{{Nodes: 1}, {Percent: 100}}, Probation: 1, HoldTimeout: 600}

// rolloutLimit bounds the time in which three nodes take a release.
const rolloutLimit = 3 * time.Minute

// releases has all nodes take one release after the other.
func releases(ctx context.Context, e *harness.Env, f *harness.Fleet, upgrades int) (n int, err error) {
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
		r, err := f.Releases.Roll(ctx, version, rolloutLimit, nil)
		for _, t := range r.Updates {
			if t.State == fleet.NodeUpdateCommitted && !t.RollingBack {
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

// tell adds the checks.
func (p part) tell(rep *report.Report, prefix string, upgrades int, took time.Duration, before, during []visitors.Outcome) {
	var all, calm harness.Samples
	failed, away, done, why := 0, 0, 0, ""
	for i, o := range during {
		failed, away, done = failed+o.Failed, away+o.Away, done+len(o.Took)
		all, calm = append(all, o.Took...), append(calm, before[i].Took...)
		if o.First != nil {
			why += fmt.Sprintf("; %s: %v", o.Kind, o.First)
		}
		rep.Add(prefix+o.Kind+": done", float64(o.Done), "", report.AtLeast(1), "")
	}
	rep.Add(prefix+"upgrades", float64(upgrades), "", report.AtLeast(1), fmt.Sprintf("one after the other on %d nodes, in %s", nodes, took.Round(time.Second)))
	rep.Add(prefix+"requests failed by upgrades", float64(failed), "", report.AtMost(0), fmt.Sprintf("none was repeated; %d WebSockets were closed with 1001 when their worker had to end%s", away, why))
	rep.Add(prefix+"requests during upgrades", float64(done)/took.Seconds(), "/s", report.AtLeast(float64(p.rate)), "in mode "+string(p.mode)+"; besides uploads and WebSockets")
	with, without := all.Sorted().Quantile(0.99), calm.Sorted().Quantile(0.99)
	rep.Add(prefix+"p99 added by upgrades", harness.Millis(with-without), "ms", report.Bound{}, fmt.Sprintf("%.1f ms during upgrades, %.1f ms before", harness.Millis(with), harness.Millis(without)))
}
