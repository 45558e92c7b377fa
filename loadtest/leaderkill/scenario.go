// Package leaderkill is the load scenario that kills the leader during rollouts, once at each transition of the rollout
// and of a node update. Every rollout must finish as it would have without the failure.
package leaderkill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "leaderkill"

// About is a one-line description of the scenario.
const About = "rollout outcome and delay when the leader is killed at each transition"

// Parts lists the transitions in execution order.
var Parts = transitionNames()

const (
	members, nodes = 3, 3
	// rolloutTimeout limits one rollout.
	rolloutTimeout = 3 * time.Minute
)

// Under goodPolicy each node is in a separate wave. badPolicy bakes the canary long enough for its worker to crash.
var (
	goodPolicy = fleet.RolloutPolicy{
		Waves: []fleet.WaveSpec{{Nodes: 1, Bake: 2}, {Nodes: 2, Bake: 1}, {Percent: 100, Bake: 1}}, MaxUnavailable: 1,
		Probation: 1, HoldTimeout: 120,
	}
	badPolicy = fleet.RolloutPolicy{
		Waves: []fleet.WaveSpec{{Nodes: 1, Bake: 30}, {Percent: 100, Bake: 1}}, MaxUnavailable: 1, Probation: 1,
		HoldTimeout: 120,
	}
)

// transition is a point in a rollout at which the leader is killed. reached reports whether the rollout is at or past
// that point. It cannot require an exact match, because some states last for only one log entry.
type transition struct {
	name string
	// short includes the transition in short runs.
	short bool
	// bad uses a defective release, which is rolled back.
	bad     bool
	reached func(r fleet.NodeRollout) bool
}

var transitions = []transition{
	{"started", false, false, started},
	{"canary", false, false, wave(0, false)},
	{"assigned", false, false, nodeUpdate(0, fleet.NodeUpdateAssigned, false)},
	{"staged", false, false, nodeUpdate(0, fleet.NodeUpdateStaged, false)},
	{"leased", true, false, nodeUpdate(0, fleet.NodeUpdateLeased, false)},
	{"switching", false, false, nodeUpdate(0, fleet.NodeUpdateSwitching, false)},
	{"probation", false, false, nodeUpdate(0, fleet.NodeUpdateProbation, false)},
	{"bake", false, false, wave(0, true)},
	{"wave-2", false, false, wave(1, false)},
	{"committed", true, false, nodeUpdate(1, fleet.NodeUpdateCommitted, false)},
	{"wave-3", false, false, wave(2, false)},
	{"last-bake", false, false, wave(2, true)},
	{paused, false, false, inState(fleet.NodeRolloutPaused)},
	{frozen, false, false, inState(fleet.NodeRolloutFrozen)},
	{"halted", false, true, inState(fleet.NodeRolloutHalted, fleet.NodeRolloutRollingBack)},
	{"back-leased", true, true, nodeUpdate(0, fleet.NodeUpdateLeased, true)},
	{"back-switching", false, true, nodeUpdate(0, fleet.NodeUpdateSwitching, true)},
	{"back-probation", false, true, nodeUpdate(0, fleet.NodeUpdateProbation, true)},
}

func transitionNames() (out []string) {
	for _, t := range transitions {
		out = append(out, t.name)
	}
	return out
}

// Transitions that require an operator action.
const paused, frozen = "paused", "frozen"

func inState(states ...fleet.NodeRolloutState) func(fleet.NodeRollout) bool {
	return func(r fleet.NodeRollout) bool { return slices.Contains(states, r.State) }
}

// started is the condition of the first transition, which every rollout has reached.
func started(fleet.NodeRollout) bool { return true }

func wave(n int, baking bool) func(fleet.NodeRollout) bool {
	return func(r fleet.NodeRollout) bool {
		return r.State == fleet.NodeRolloutActive && (r.Wave > n || r.Wave == n && (!baking || !r.BakeUntil.IsZero()))
	}
}

// updateStates lists the states of a successful node update in order. States can be skipped when reports are lost.
var updateStates = []fleet.NodeUpdateState{
	fleet.NodeUpdateAssigned, fleet.NodeUpdateStaged, fleet.NodeUpdateLeased, fleet.NodeUpdateSwitching,
	fleet.NodeUpdateProbation, fleet.NodeUpdateCommitted,
}

func nodeUpdate(wave int, s fleet.NodeUpdateState, rollback bool) func(fleet.NodeRollout) bool {
	return func(r fleet.NodeRollout) bool {
		return slices.ContainsFunc(r.NodeUpdates, func(t fleet.NodeUpdate) bool {
			return t.Wave == wave && t.Rollback == rollback && slices.Index(updateStates,
				t.State) >= slices.Index(updateStates, s)
		})
	}
}

// run holds the state and results of one run of the scenario.
type run struct {
	env      *bench.Env
	fleet    *localfleet.Fleet
	releases int
	// baseline holds the time from each transition to the end of a rollout when the leader is not killed.
	baseline map[string]bench.Samples
	// killed counts rollouts that lost their leader, and correct those that had the expected outcome. failures
	// describes the others.
	killed, correct int
	failures        string
	delays          []delay
	// duplicates counts repeated switches of a node. maxConcurrent is the peak number of nodes switching at once.
	duplicates, maxConcurrent int
}

// delay is how much later a rollout finished because the leader was killed at a transition.
type delay struct {
	extra      time.Duration
	transition string
}

// Run runs the scenario and adds its checks to rep.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) (err error) {
	f, err := e.StartFleet(ctx, "fleet", localfleet.FleetOptions{Members: members, Nodes: nodes, Releases: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(ctx)) }()
	p := &run{env: e, fleet: f, baseline: map[string]bench.Samples{}}
	var wanted []transition
	for _, t := range transitions {
		if len(e.Only) > 0 && e.Wants(t.name) || len(e.Only) == 0 && (t.short || !e.Short && !e.Smoke) {
			wanted = append(wanted, t)
		}
	}
	for _, bad := range []bool{false, true} {
		if !slices.ContainsFunc(wanted, func(t transition) bool { return t.bad == bad }) {
			continue
		}
		for range bench.Pick(e, 3, 1, 1) {
			if err := p.measureBaseline(ctx, bad); err != nil {
				return err
			}
		}
	}
	for _, t := range wanted {
		if err := p.measureKill(ctx, t); err != nil {
			return err
		}
	}
	p.addChecks(rep, len(wanted))
	return nil
}

// addChecks adds the results to rep.
func (p *run) addChecks(rep *report.Report, wanted int) {
	rep.Add("leaders killed", float64(p.killed), "", report.AtLeast(float64(wanted)), "one per transition")
	rep.Add("rollouts with the expected outcome", 100*float64(p.correct)/float64(max(p.killed, 1)), "%",
		report.AtLeast(100), "good releases reach all nodes, bad releases are rolled back"+p.failures)
	rep.Add("nodes that switched twice", float64(p.duplicates), "", report.AtMost(0),
		"workers started per rollout, from the supervisor logs")
	rep.Add("nodes switching concurrently", float64(p.maxConcurrent), "",
		report.AtMost(float64(goodPolicy.MaxUnavailable)),
		"peak, from the switch assignment until the release was committed, from the supervisor logs")
	const name = "rollout delay from a leader kill"
	if len(p.delays) == 0 {
		rep.Fail(name, "s", "no transition was observed both with and without a kill")
		return
	}
	slices.SortFunc(p.delays, func(a, b delay) int { return cmp.Compare(a.extra, b.extra) })
	worst := p.delays[len(p.delays)-1]
	rep.Add(name, worst.extra.Seconds(), "s",
		report.AtMost(5),
		fmt.Sprintf("worst case, at %s; median %.1f s of %d; time from the kill to the end, minus the same without a kill",
			worst.transition, p.delays[len(p.delays)/2].extra.Seconds(), len(p.delays)))
}

// measureBaseline runs a rollout without killing the leader and records its timings.
func (p *run) measureBaseline(ctx context.Context, bad bool) error {
	seen, end, err := p.roll(ctx, transition{
		name: "no kill", bad: bad, reached: func(fleet.NodeRollout) bool { return false },
	})
	for name, at := range seen {
		p.baseline[name] = append(p.baseline[name], end.Sub(at)).Sorted()
	}
	return err
}

// measureKill runs a rollout and kills the leader at transition t.
func (p *run) measureKill(ctx context.Context, t transition) error {
	seen, end, err := p.roll(ctx, t)
	if err != nil {
		return err
	}
	if at, ok := seen[t.name]; ok && len(p.baseline[t.name]) > 0 {
		p.delays = append(p.delays, delay{end.Sub(at) - p.baseline[t.name].Quantile(0.5), t.name})
	}
	return nil
}

// roll rolls out a release and kills the leader at transition t. It returns when each transition was first observed and
// when the rollout ended.
func (p *run) roll(ctx context.Context, t transition) (seen map[string]time.Time, end time.Time, err error) {
	f, want := p.fleet, fleet.NodeRolloutSucceeded
	if t.bad {
		want = fleet.NodeRolloutRolledBack
	}
	version, err := p.release(ctx, t.bad)
	if err != nil {
		return nil, end, err
	}
	leader, err := f.Members.Leader(ctx)
	if err != nil {
		return nil, end, err
	}
	seen = map[string]time.Time{}
	killed, triggered, start := false, false, time.Now()
	var failed error
	r, err := f.Releases.Roll(ctx, version, rolloutTimeout, func(r fleet.NodeRollout) {
		for _, o := range transitions {
			if _, ok := seen[o.name]; !ok && o.bad == t.bad && o.reached(r) {
				seen[o.name] = time.Now()
			}
		}
		if !killed && t.reached(r) {
			killed = true
			leader.Kill()
			failed = errors.Join(failed, leader.Launch())
		}
		switch {
		case !triggered && r.State == fleet.NodeRolloutActive:
			triggered, failed = true, errors.Join(failed, p.trigger(ctx, t, r))
		case t.name == paused && r.State == fleet.NodeRolloutPaused:
			// An error is ignored, because the next poll tries again.
			_ = p.control(ctx, r, "resume")
		}
	}, f.Members.Others(leader)...)
	end = time.Now()
	if err != nil && !errors.Is(err, fleet.ErrTimeout) || failed != nil {
		return nil, end, errors.Join(err, failed)
	}
	p.env.Logf("release %s, %s: %s after %.1f s, leader killed: %t", version, t.name, r.State, end.Sub(start).Seconds(),
		killed)
	asExpected, err := p.checkSwitches(start, version, t.bad)
	if err != nil {
		return nil, end, err
	}
	if asExpected = asExpected && r.State == want; !asExpected {
		p.failures += fmt.Sprintf("; %s at %s is %s: %s", version, t.name, r.State, r.Detail)
	}
	if killed {
		p.killed++
	}
	if killed && asExpected {
		p.correct++
	}
	return seen, end, errors.Join(leader.WaitReady(ctx), f.Members.WaitCaughtUp(ctx))
}

// trigger performs the operator action that transition t requires, if any.
func (p *run) trigger(ctx context.Context, t transition, r fleet.NodeRollout) error {
	switch t.name {
	case paused:
		return p.control(ctx, r, "pause")
	case frozen:
		cl, err := p.fleet.Members.Client()
		if err != nil {
			return err
		}
		_, err = cl.CreateFreeze(ctx, apiv1.FreezeCreate{Expires: time.Now().Add(5 * time.Second)})
		return err
	}
	return nil
}

func (p *run) control(ctx context.Context, r fleet.NodeRollout, action string) error {
	cl, err := p.fleet.Members.Client()
	if err != nil {
		return err
	}
	_, err = cl.ControlRollout(ctx, string(r.ID), apiv1.RolloutAction{Action: action})
	return err
}

// release publishes the next release.
func (p *run) release(ctx context.Context, isBad bool) (version string, err error) {
	policy, defect := goodPolicy, releaser.None
	if isBad {
		policy, defect = badPolicy, releaser.CrashLater
	}
	if err := p.fleet.Releases.SetPolicy(ctx, policy); err != nil {
		return "", err
	}
	p.releases++
	version = fmt.Sprintf("1.0.%d", p.releases)
	return version, p.fleet.Releases.Release(ctx, version, defect)
}

// checkSwitches counts the nodes' switches since start. It reports whether the expected nodes took the release: all of
// them, or only the canary if the release is bad.
func (p *run) checkSwitches(start time.Time, version string, bad bool) (bool, error) {
	var all []bench.Switch
	switched := 0
	for _, n := range p.fleet.Nodes {
		done, err := bench.Switches(n)
		if err != nil {
			return false, err
		}
		done = slices.DeleteFunc(done, func(s bench.Switch) bool { return s.Assigned.Before(start) })
		times := map[string]int{}
		for _, s := range done {
			times[s.Release]++
		}
		for _, n := range times {
			p.duplicates += n - 1
		}
		if times[version] > 0 {
			switched++
		}
		all = append(all, done...)
	}
	p.maxConcurrent = max(p.maxConcurrent, bench.MaxConcurrent(all))
	if bad {
		return switched == 1, nil
	}
	return switched == nodes, nil
}
