// Package leaderkill is the load scenario of leaders that die while a release goes to the edge hosts: at each transition of a rollout,
// and of a node's turn in it, the leader's process is killed. What counts is that the rollout goes on as if nothing had been.
package leaderkill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "leaderkill"

// About is the scenario in a line.
const About = "rollouts whose leader is killed at each of their transitions: whether all end as they should, and how much later"

// Parts names the parts in the order in which they run: the transitions.
var Parts = names()

const (
	members, nodes = 3, 3
	// limit bounds a rollout.
	limit = 3 * time.Minute
)

// Policies have each node alone in a wave. The one for a release that is bad watches the canary until its worker has crashed.
var (
	good = fleet.RolloutPolicy{Waves: []fleet.WaveSpec{{Nodes: 1, Bake: 2}, {Nodes: 2, Bake: 1}, {Percent: 100, Bake: 1}}, MaxUnavailable: 1, Probation: 1, HoldTimeout: 120}
	bad  = fleet.RolloutPolicy{Waves: []fleet.WaveSpec{{Nodes: 1, Bake: 30}, {Percent: 100, Bake: 1}}, MaxUnavailable: 1, Probation: 1, HoldTimeout: 120}
)

// transition is when the leader is killed: as soon as at holds, which says that the rollout is there or beyond. Some last for one entry of
// the log.
type transition struct {
	name string
	// short: it is part of a short run, too.
	short bool
	// bad: the release is, and the rollout goes back.
	bad bool
	at  func(r fleet.NodeRollout) bool
}

var transitions = []transition{
	{"started", false, false, started},
	{"canary", false, false, wave(0, false)},
	{"assigned", false, false, turn(0, fleet.NodeUpdateAssigned, false)},
	{"staged", false, false, turn(0, fleet.NodeUpdateStaged, false)},
	{"leased", true, false, turn(0, fleet.NodeUpdateLeased, false)},
	{"switching", false, false, turn(0, fleet.NodeUpdateSwitching, false)},
	{"probation", false, false, turn(0, fleet.NodeUpdateProbation, false)},
	{"bake", false, false, wave(0, true)},
	{"wave-2", false, false, wave(1, false)},
	{"committed", true, false, turn(1, fleet.NodeUpdateCommitted, false)},
	{"wave-3", false, false, wave(2, false)},
	{"last-bake", false, false, wave(2, true)},
	{paused, false, false, in(fleet.NodeRolloutPaused)},
	{frozen, false, false, in(fleet.NodeRolloutFrozen)},
	{"halted", false, true, in(fleet.NodeRolloutHalted, fleet.NodeRolloutRollingBack)},
	{"back-leased", true, true, turn(0, fleet.NodeUpdateLeased, true)},
	{"back-switching", false, true, turn(0, fleet.NodeUpdateSwitching, true)},
	{"back-probation", false, true, turn(0, fleet.NodeUpdateProbation, true)},
}

func names() (out []string) {
	for _, t := range transitions {
		out = append(out, t.name)
	}
	return out
}

// The transitions that need people.
const paused, frozen = "paused", "frozen"

func in(states ...fleet.NodeRolloutState) func(fleet.NodeRollout) bool {
	return func(r fleet.NodeRollout) bool { return slices.Contains(states, r.State) }
}

// started always holds.
func started(fleet.NodeRollout) bool { return true }

func wave(n int, baking bool) func(fleet.NodeRollout) bool {
	return func(r fleet.NodeRollout) bool {
		return r.State == fleet.NodeRolloutActive && (r.Wave > n || r.Wave == n && (!baking || !r.BakeUntil.IsZero()))
	}
}

// way is that of a turn that ends well; states may be left out when reports go missing.
var way = []fleet.NodeUpdateState{fleet.NodeUpdateAssigned, fleet.NodeUpdateStaged, fleet.NodeUpdateLeased, fleet.NodeUpdateSwitching, fleet.NodeUpdateProbation, fleet.NodeUpdateCommitted}

func turn(wave int, s fleet.NodeUpdateState, back bool) func(fleet.NodeRollout) bool {
	return func(r fleet.NodeRollout) bool {
		return slices.ContainsFunc(r.Updates, func(t fleet.NodeUpdate) bool {
			return t.Wave == wave && t.RollingBack == back && slices.Index(way, t.State) >= slices.Index(way, s)
		})
	}
}

// proof is what was counted.
type proof struct {
	env      *harness.Env
	fleet    *harness.Fleet
	releases int
	// usual is how long rollouts take from a transition to their end when their leader lives.
	usual map[string]harness.Samples
	// killed rollouts lost their leaders, and well of them ended as they should; wrong says what others did.
	killed, well int
	wrong        string
	late         []delay
	// twice counts switches beyond a node's first, atOnce nodes.
	twice, atOnce int
}

// delay is how much later a rollout ended whose leader was killed.
type delay struct {
	by time.Duration
	at string
}

// Run measures.
func Run(ctx context.Context, e *harness.Env, rep *report.Report) (err error) {
	f, err := e.StartFleet(ctx, "fleet", harness.FleetOptions{Members: members, Nodes: nodes, Releases: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(ctx)) }()
	p := &proof{env: e, fleet: f, usual: map[string]harness.Samples{}}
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
		for range harness.Pick(e, 3, 1, 1) {
			if err := p.live(ctx, bad); err != nil {
				return err
			}
		}
	}
	for _, t := range wanted {
		if err := p.kill(ctx, t); err != nil {
			return err
		}
	}
	p.tell(rep, len(wanted))
	return nil
}

// tell adds the checks.
func (p *proof) tell(rep *report.Report, wanted int) {
	rep.Add("leaders killed", float64(p.killed), "", report.AtLeast(float64(wanted)), "each at another transition")
	rep.Add("rollouts that ended as they should", 100*float64(p.well)/float64(max(p.killed, 1)), "%", report.AtLeast(100), "good releases on all nodes, bad ones on none"+p.wrong)
	rep.Add("nodes that switched twice", float64(p.twice), "", report.AtMost(0), "workers started for a rollout, by the hosts' own logs")
	rep.Add("nodes that switched at one time", float64(p.atOnce), "", report.AtMost(float64(good.MaxUnavailable)), "at most, from the order to switch until the release was kept, by the hosts' own logs")
	const name = "rollout later by a kill"
	if len(p.late) == 0 {
		rep.Fail(name, "s", "no transition was seen both with and without a kill")
		return
	}
	slices.SortFunc(p.late, func(a, b delay) int { return cmp.Compare(a.by, b.by) })
	worst := p.late[len(p.late)-1]
	rep.Add(name, worst.by.Seconds(), "s", report.AtMost(5), fmt.Sprintf("at worst, at %s; median %.1f s of %d; from the kill to the end, less the same way with a leader that lives", worst.at, p.late[len(p.late)/2].by.Seconds(), len(p.late)))
}

// live learns how long rollouts take whose leaders live.
func (p *proof) live(ctx context.Context, bad bool) error {
	seen, end, err := p.roll(ctx, transition{name: "no kill", bad: bad, at: func(fleet.NodeRollout) bool { return false }})
	for name, at := range seen {
		p.usual[name] = append(p.usual[name], end.Sub(at)).Sorted()
	}
	return err
}

// kill has a rollout lose its leader at a transition.
func (p *proof) kill(ctx context.Context, t transition) error {
	seen, end, err := p.roll(ctx, t)
	if err != nil {
		return err
	}
	if at, ok := seen[t.name]; ok && len(p.usual[t.name]) > 0 {
		p.late = append(p.late, delay{end.Sub(at) - p.usual[t.name].Quantile(0.5), t.name})
	}
	return nil
}

// roll has a release go to the nodes, and kills the leader at the transition. It returns when transitions were first seen, and the end.
func (p *proof) roll(ctx context.Context, t transition) (seen map[string]time.Time, end time.Time, err error) {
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
	killed, held, began := false, false, time.Now()
	var failed error
	r, err := f.Releases.Roll(ctx, version, limit, func(r fleet.NodeRollout) {
		for _, o := range transitions {
			if _, ok := seen[o.name]; !ok && o.bad == t.bad && o.at(r) {
				seen[o.name] = time.Now()
			}
		}
		if !killed && t.at(r) {
			killed = true
			leader.Kill()
			failed = errors.Join(failed, leader.Launch())
		}
		switch {
		case !held && r.State == fleet.NodeRolloutActive:
			held, failed = true, errors.Join(failed, p.hold(ctx, t, r))
		case t.name == paused && r.State == fleet.NodeRolloutPaused:
			_ = p.post(ctx, "/v1/rollouts/"+string(r.ID)+"/actions", client.RolloutAction{Action: "resume"}) // again and again, until there is a leader
		}
	}, f.Members.Others(leader)...)
	end = time.Now()
	if err != nil && !errors.Is(err, fleet.ErrTimeout) || failed != nil {
		return nil, end, errors.Join(err, failed)
	}
	p.env.Logf("release %s, %s: %s after %.1f s, leader killed: %t", version, t.name, r.State, end.Sub(began).Seconds(), killed)
	right, err := p.count(began, version, t.bad)
	if err != nil {
		return nil, end, err
	}
	if right = right && r.State == want; !right {
		p.wrong += fmt.Sprintf("; %s at %s is %s: %s", version, t.name, r.State, r.Detail)
	}
	if killed {
		p.killed++
	}
	if killed && right {
		p.well++
	}
	return seen, end, errors.Join(leader.WaitReady(ctx), f.Members.WaitCaughtUp(ctx))
}

// hold brings a transition about that needs people.
func (p *proof) hold(ctx context.Context, t transition, r fleet.NodeRollout) error {
	switch t.name {
	case paused:
		return p.post(ctx, "/v1/rollouts/"+string(r.ID)+"/actions", client.RolloutAction{Action: "pause"})
	case frozen:
		return p.post(ctx, "/v1/freezes", client.FreezeCreate{Expires: time.Now().Add(5 * time.Second)})
	}
	return nil
}

func (p *proof) post(ctx context.Context, path string, body any) error {
	cl, err := p.fleet.Members.Client()
	if err != nil {
		return err
	}
	_, err = cl.Raw(ctx, http.MethodPost, path, nil, body)
	return err
}

// release publishes the next release.
func (p *proof) release(ctx context.Context, isBad bool) (version string, err error) {
	policy, wrong := good, releaser.None
	if isBad {
		policy, wrong = bad, releaser.CrashLater
	}
	if err := p.fleet.Releases.SetPolicy(ctx, policy); err != nil {
		return "", err
	}
	p.releases++
	version = fmt.Sprintf("1.0.%d", p.releases)
	return version, p.fleet.Releases.Release(ctx, version, wrong)
}

// count looks at what the hosts did since the rollout began, and reports whether as many took the release as should: all, or the
// canary if it is bad.
func (p *proof) count(began time.Time, version string, bad bool) (bool, error) {
	var all []harness.Switch
	took := 0
	for _, n := range p.fleet.Nodes {
		done, err := n.Switches()
		if err != nil {
			return false, err
		}
		done = slices.DeleteFunc(done, func(s harness.Switch) bool { return s.Assigned.Before(began) })
		times := map[string]int{}
		for _, s := range done {
			times[s.Release]++
		}
		for _, n := range times {
			p.twice += n - 1
		}
		if times[version] > 0 {
			took++
		}
		all = append(all, done...)
	}
	p.atOnce = max(p.atOnce, harness.MaxConcurrent(all))
	if bad {
		return took == 1, nil
	}
	return took == nodes, nil
}
