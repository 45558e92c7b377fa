// Package poison is the load scenario of what must never reach all nodes: releases of the edge's worker with each defect of package
// releaser, and rules, configurations, kill switches and managed rules like those that brought down other networks. They go out under
// traffic and without anybody who looks. What counts is how many nodes take each, how soon it is halted, and how soon all is as before.
package poison

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/deploy/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
	"github.com/edgefleet/edgefleet/loadtest/visitors"
)

// Name is the scenario's name.
const Name = "poison"

// About is the scenario in a line.
const About = "bad releases, rules, configurations and kill switches under traffic: how many nodes take each, and how soon it is halted and undone"

// Parts names the parts in the order in which they run: the defects of releases, then the other changes.
var Parts = slices.Concat(releaser.Detectable, changeParts)

const (
	nodes = 3
	// rate is how many requests a second each node gets.
	rate = 60
	// limit bounds a rollout that ends well or is undone.
	limit = 5 * time.Minute
	// haltLimit and undoLimit are how soon something bad is halted, and all is as before.
	haltLimit, undoLimit = 30, 60
)

// policy is a short one that looks at traffic.
var policy = fleet.RolloutPolicy{Waves: []fleet.WaveSpec{{Nodes: 1, Bake: 20}, {Percent: 100, Bake: 5}}, Probation: 3, HoldTimeout: 120, MinRequests: 500}

// Run measures.
func Run(ctx context.Context, e *harness.Env, rep *report.Report) (err error) {
	f, err := e.StartFleet(ctx, "fleet", harness.FleetOptions{Members: harness.Pick(e, 3, 1, 1), Nodes: nodes, Releases: true, Origin: visitors.Origin(), Seed: seed})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(ctx)) }()
	site, err := f.OpenSite(ctx, rate)
	if err != nil {
		return err
	}
	if err := f.Releases.SetPolicy(ctx, policy); err != nil {
		return err
	}
	crowd := visitors.Visit(ctx, site)
	defer crowd.Leave()
	if err := releases(ctx, e, rep, f, crowd); err != nil {
		return err
	}
	return (&changes{env: e, rep: rep, fleet: f, others: crowd}).run(ctx)
}

// releases has the nodes take a good release, and then each bad one.
func releases(ctx context.Context, e *harness.Env, rep *report.Report, f *harness.Fleet, crowd *visitors.Crowd) error {
	if !slices.ContainsFunc(append([]string{panickingConfig}, releaser.Detectable...), e.Wants) {
		return nil // the others do not need it
	}
	o, err := roll(ctx, e, f, "1.0.1", releaser.Latent)
	if err != nil {
		return err
	}
	rep.Add("good: nodes that took it", float64(o.took), "", report.AtLeast(nodes), o.said)
	for i, wrong := range releaser.Detectable {
		if !e.Wants(wrong) {
			continue
		}
		crowd.Take()
		o, err := roll(ctx, e, f, fmt.Sprintf("1.0.%d", i+2), wrong)
		if err != nil {
			return err
		}
		failed, done := count(crowd)
		o.tell(rep, wrong, fmt.Sprintf("%s; %d of %d requests failed", o.said, failed, done), "since a node ran it, or said why it does not")
	}
	return nil
}

// count is how many requests failed since the last look, and how many did not.
func count(crowd *visitors.Crowd) (failed, done int) {
	for _, k := range crowd.Take() {
		failed, done = failed+k.Failed, done+k.Done
	}
	return failed, done
}

// outcome is what became of something bad.
type outcome struct {
	// took is how many nodes ran it, or were about to.
	took int
	// halted and undone are how long after the first evidence it went back, and had gone back.
	halted, undone time.Duration
	said           string
}

// tell adds the checks; since says from when the times count.
func (o outcome) tell(rep *report.Report, name, note, since string) {
	rep.Add(name+": nodes that took it", float64(o.took), "", report.AtMost(1), note)
	rep.Add(name+": halted", o.halted.Seconds(), "s", report.AtMost(haltLimit), since)
	rep.Add(name+": undone", o.undone.Seconds(), "s", report.AtMost(undoLimit), "since then, without anybody's doing")
}

// roll releases a worker with a defect.
func roll(ctx context.Context, e *harness.Env, f *harness.Fleet, version, wrong string) (o outcome, err error) {
	e.Logf("release %s: %s", version, wrong)
	if err := f.Releases.Release(ctx, version, wrong); err != nil {
		return o, err
	}
	var first time.Time
	r, err := f.Releases.Roll(ctx, version, limit, func(r fleet.NodeRollout) {
		if o.took = tookIt(r); first.IsZero() && slices.ContainsFunc(r.Updates, judged) {
			first = time.Now()
		}
		back := r.State == fleet.NodeRolloutHalted || r.State == fleet.NodeRolloutRollingBack || r.State == fleet.NodeRolloutRolledBack
		if back && o.halted == 0 && !first.IsZero() {
			o.halted = time.Since(first)
		}
	})
	if err != nil {
		return o, err
	}
	if !first.IsZero() {
		o.undone = time.Since(first)
	}
	if slices.Contains(releaser.Detectable, wrong) && r.State != fleet.NodeRolloutRolledBack {
		return o, fleet.NewError(fleet.ErrUnavailable, "rollout", "release %s, %s, is %s: %s; %+v", version, wrong, r.State, r.Detail, r.Verdicts)
	}
	o.said = fmt.Sprintf("%s: %s", r.State, r.Detail)
	for _, v := range r.Verdicts {
		for _, c := range v.Checks {
			if c.Metric == fleet.MetricCPU && v.Wave == 0 {
				o.said += fmt.Sprintf("; processor time for a request %.2f ms, else %.2f: %s", 1000*c.Observed, 1000*c.Baseline, c.Result)
			}
		}
	}
	return o, nil
}

// judged reports whether there can be evidence: the release serves on the node, or the node said why it does not.
func judged(t fleet.NodeUpdate) bool {
	return t.LeaseCount > 0 && t.State != fleet.NodeUpdateLeased && t.State != fleet.NodeUpdateSwitching
}

func tookIt(r fleet.NodeRollout) (n int) {
	for _, t := range r.Updates {
		if t.LeaseCount > 0 {
			n++
		}
	}
	return n
}
