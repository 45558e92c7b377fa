// Package poison is the load scenario for changes that must never reach all nodes: worker releases with each defect of
// package releaser, and rules, configurations, kill switches and managed rules modeled on outages at other networks.
//
// Each is rolled out under traffic without operator intervention. The scenario measures how many nodes take it, and how
// quickly it is halted and rolled back.
package poison

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/loadgen"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "poison"

// About is a one-line description of the scenario.
const About = "bad releases, rules, configurations and kill switches under traffic: nodes affected, time to halt and to roll back"

// Parts lists the parts in execution order: the release defects, then the other changes.
var Parts = slices.Concat(releaser.Detectable, changeParts)

const (
	nodes = 3
	// rate is the number of requests per second to each node.
	rate = 60
	// rolloutTimeout limits a rollout, including its rollback.
	rolloutTimeout = 5 * time.Minute
	// haltLimit and rollbackLimit are the maximum seconds until a bad change is halted and rolled back.
	haltLimit, rollbackLimit = 30, 60
)

// policy is a short rollout policy whose gates evaluate traffic.
var policy = fleet.RolloutPolicy{
	Waves: []fleet.WaveSpec{{Nodes: 1, Bake: 20}, {Percent: 100, Bake: 5}}, Probation: 3, HoldTimeout: 120, MinRequests: 500,
}

// Run runs the scenario and adds its checks to rep.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) (err error) {
	seedState := func(f *localfleet.Fleet) error { return e.Seed(ctx, f.Members.All[0], seed) }
	f, err := e.StartFleet(ctx, "fleet", localfleet.FleetOptions{
		Members: bench.Pick(e, 3, 1, 1), Nodes: nodes, Releases: true, Origin: loadgen.Origin(), Seed: seedState,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(ctx)) }()
	site, err := bench.OpenSite(ctx, f, localfleet.Customer{Host: "www.site.example", Tenant: "site"}, rate)
	if err != nil {
		return err
	}
	if err := f.Releases.SetPolicy(ctx, policy); err != nil {
		return err
	}
	traffic := loadgen.Start(ctx, site)
	defer traffic.Stop()
	if err := releases(ctx, e, rep, f, traffic); err != nil {
		return err
	}
	return (&changes{env: e, rep: rep, fleet: f, others: traffic}).run(ctx)
}

// releases first rolls out a release with the Latent defect, which passes the gates and which the panickingConfig part
// triggers later. It then rolls out a release with each detectable defect.
func releases(ctx context.Context, e *bench.Env, rep *report.Report, f *localfleet.Fleet, traffic *loadgen.Generator) error {
	if !slices.ContainsFunc(append([]string{panickingConfig}, releaser.Detectable...), e.Wants) {
		return nil // no selected part needs a release
	}
	o, err := roll(ctx, e, f, "1.0.1", releaser.Latent)
	if err != nil {
		return err
	}
	rep.Add("good: nodes that took it", float64(o.affected), "", report.AtLeast(nodes), o.note)
	for i, defect := range releaser.Detectable {
		if !e.Wants(defect) {
			continue
		}
		traffic.Take()
		o, err := roll(ctx, e, f, fmt.Sprintf("1.0.%d", i+2), defect)
		if err != nil {
			return err
		}
		failed, done := countRequests(traffic)
		o.addChecks(rep, defect, fmt.Sprintf("%s; %d of %d requests failed", o.note, failed, done),
			"since a node first ran it or reported a failure")
	}
	return nil
}

// countRequests returns the failed and successful requests since the last call.
func countRequests(traffic *loadgen.Generator) (failed, done int) {
	for _, k := range traffic.Take() {
		failed, done = failed+k.Failed, done+k.Done
	}
	return failed, done
}

// outcome is the result of rolling out a bad change.
type outcome struct {
	// affected is the number of nodes that ran the change or were about to.
	affected int
	// halted and rolledBack are the times until the rollback started and finished. They are measured from the first
	// evidence for a worker release (see hasEvidence), and from the commit for other changes.
	halted, rolledBack time.Duration
	note               string
}

// addChecks adds the outcome to rep. since describes the start of the measured times.
func (o outcome) addChecks(rep *report.Report, name, note, since string) {
	rep.Add(name+": nodes that took it", float64(o.affected), "", report.AtMost(1), note)
	rep.Add(name+": halted", o.halted.Seconds(), "s", report.AtMost(haltLimit), since)
	rep.Add(name+": rolled back", o.rolledBack.Seconds(), "s", report.AtMost(rollbackLimit),
		"from the same time, without operator action")
}

// roll publishes and rolls out a worker with a defect.
func roll(ctx context.Context, e *bench.Env, f *localfleet.Fleet, version, defect string) (o outcome, err error) {
	e.Logf("release %s: %s", version, defect)
	if err := f.Releases.Release(ctx, version, defect); err != nil {
		return o, err
	}
	var first time.Time
	r, err := f.Releases.Roll(ctx, version, rolloutTimeout, func(r fleet.NodeRollout) {
		if o.affected = countAffected(r); first.IsZero() && slices.ContainsFunc(r.NodeUpdates, hasEvidence) {
			first = time.Now()
		}
		rollingBack := r.State == fleet.NodeRolloutHalted || r.State == fleet.NodeRolloutRollingBack ||
			r.State == fleet.NodeRolloutRolledBack
		if rollingBack && o.halted == 0 && !first.IsZero() {
			o.halted = time.Since(first)
		}
	})
	if err != nil {
		return o, err
	}
	if !first.IsZero() {
		o.rolledBack = time.Since(first)
	}
	if slices.Contains(releaser.Detectable, defect) && r.State != fleet.NodeRolloutRolledBack {
		return o, fleet.NewError(fleet.ErrUnavailable, "rollout", "release %s, %s, is %s: %s; %+v", version, defect,
			r.State, r.Detail, r.Verdicts)
	}
	o.note = fmt.Sprintf("%s: %s", r.State, r.Detail)
	for _, v := range r.Verdicts {
		for _, c := range v.Checks {
			if c.Metric == fleet.MetricCPU && v.Wave == 0 {
				o.note += fmt.Sprintf("; CPU time per request %.2f ms, baseline %.2f: %s", 1000*c.Observed,
					1000*c.Baseline, c.Result)
			}
		}
	}
	return o, nil
}

// hasEvidence reports whether the release has served on the node or the node has reported a failure.
func hasEvidence(t fleet.NodeUpdate) bool {
	return t.LeaseCount > 0 && t.State != fleet.NodeUpdateLeased && t.State != fleet.NodeUpdateSwitching
}

func countAffected(r fleet.NodeRollout) (n int) {
	for _, t := range r.NodeUpdates {
		if t.LeaseCount > 0 {
			n++
		}
	}
	return n
}
