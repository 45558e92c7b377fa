// Package swarm is the load scenario of a release that goes to a thousand edge hosts: what the members do for it, and how soon each host
// has the order that is meant for it.
//
// Members are real processes. The nodes share this one: each is enrolled and has a session of its own. Their supervisors are simulated by
// what they report: they verify each order, and say that they followed it.
package swarm

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/releaser"
	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "swarm"

// About is the scenario in a line.
const About = "a release to a thousand edge hosts: how soon each has its order, and what the members do for it"

// Parts names the parts in the order in which they run.
var Parts = []string{"rollout"}

// MostNodes is how many nodes there may be: they share a process and its memory.
const MostNodes = 20_000

const (
	members = 3
	limit   = 10 * time.Minute
	// lease is what package rollout gives a host to begin its switch: the order was decided so long before it expires.
	lease = 2 * time.Minute
	// arrival is between the starts of two nodes: their handshakes, both ends of them, are this machine's work.
	arrival = 8 * time.Millisecond
	// beats is between two reports of any nodes at least: more than 2,500 nodes are set to report less often, because four programs
	// share this machine for each report.
	beats   = 2 * time.Millisecond
	version = "1.0.1"
)

// heartbeat is how often each of n nodes reports.
func heartbeat(n int) time.Duration { return max(5*time.Second, time.Duration(n)*beats) }

// supervisor is a simulated one.
type supervisor struct {
	node    fleet.NodeID
	keys    []ed25519.PublicKey
	heads   func() []fleet.ManifestReport
	mu      sync.Mutex
	report  fleet.SupervisorReport
	took    time.Duration
	refused error
}

// hear verifies an order and has followed it at once.
func (s *supervisor) hear(set fleet.ManifestSet) {
	if set.Assignment == nil {
		return
	}
	a, err := manifest.VerifyAssignment(*set.Assignment, s.node, s.keys)
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.refused = err
		return
	}
	if a.Version.Compare(s.report.Assignment) <= 0 {
		return // it came by another way, too
	}
	s.report.Assignment, s.report.State, s.report.Since = a.Version, fleet.SupervisorStaged, now
	if a.Step == fleet.StepSwitch {
		s.report.State, s.report.Release = fleet.SupervisorCommitted, a.Release
		s.took = now.Sub(a.Expires.Add(-lease))
	}
}

func (s *supervisor) says() *fleet.SupervisorReport {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.report
	return &r
}

// Run measures.
func Run(ctx context.Context, e *harness.Env, rep *report.Report) (err error) {
	n := cmp.Or(e.Nodes, harness.Pick(e, 1000, 200, 20))
	m, err := e.NewMembersWith(ctx, "swarm", harness.ClusterOptions{Heartbeat: heartbeat(n)})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.Stop(context.WithoutCancel(ctx))) }()
	if err := m.Grow(ctx, members); err != nil {
		return err
	}
	r, err := m.EnableReleases(ctx)
	if err != nil {
		return err
	}
	if err := r.Release(ctx, version, releaser.None); err != nil {
		return err
	}
	if err := post(ctx, m, "/v1/tenants", client.TenantCreate{ID: tenant}); err != nil {
		return err
	}
	e.Logf("%d nodes enrol", n)
	hosts, stop, err := start(ctx, e, m, n)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	if err := m.WaitConverged(ctx, n); err != nil {
		return err
	}
	if err := r.SetPolicy(ctx, fleet.RolloutPolicy{Waves: []fleet.WaveSpec{{Nodes: 1, Bake: 1}, {Percent: 10, Bake: 1}, {Percent: 100, Bake: 1}}, MaxUnavailable: n, Probation: 1, HoldTimeout: 120}); err != nil {
		return err
	}
	before, err := look(ctx, m)
	if err != nil {
		return err
	}
	e.Logf("release %s goes to %d nodes", version, n)
	profiled := e.TakeProfiles(ctx, "swarm", 10*time.Second, m.All, nil)
	began := time.Now()
	out, err := r.Roll(ctx, version, limit, nil)
	if err := errors.Join(err, profiled()); err != nil {
		return err
	}
	after, err := look(ctx, m)
	if err != nil {
		return err
	}
	tell(rep, hosts, out.NodeRollout, time.Since(began), before, after)
	e.Logf("one head goes to all of them")
	profiled = e.TakeProfiles(ctx, "head", 3*time.Second, m.All, nil)
	return errors.Join(broadcast(ctx, m, rep, hosts), profiled())
}

// start has n nodes enrol and live until stop.
func start(ctx context.Context, e *harness.Env, m *harness.Members, n int) ([]*supervisor, func() error, error) {
	var mu sync.Mutex
	byNode := map[fleet.NodeID]*supervisor{}
	all, err := m.Simulate(ctx, n, func(o *session.Options) {
		s := &supervisor{node: o.Node, heads: o.Store.Reports, report: fleet.SupervisorReport{Version: "simulated", Platform: runtime.GOOS + "/" + runtime.GOARCH}}
		o.Serving, o.Host, o.OnHeard = func() bool { return true }, s.says, s.hear
		mu.Lock()
		defer mu.Unlock()
		byNode[o.Node] = s
	})
	if err != nil {
		return nil, nil, err
	}
	running, cancel := context.WithCancel(ctx)
	var sessions errgroup.Group
	var hosts []*supervisor
	e.Logf("their sessions begin")
	for _, s := range all {
		harness.Pause(ctx, arrival)
		h := byNode[s.Node]
		h.keys = s.ManifestKeys
		hosts = append(hosts, h)
		sessions.Go(func() error { return s.Session.Run(running) })
	}
	return hosts, func() error {
		cancel()
		return sessions.Wait()
	}, nil
}

// effort is what the members have done so far.
type effort struct {
	processor time.Duration
	memory    int64
	entries   uint64
	// heard and sent are bytes by NATS.
	heard, sent float64
}

func (o *effort) count(name, labels string, v float64) {
	switch {
	case name != "edgefleet_bus_bytes_total":
	case strings.Contains(labels, `direction="in"`):
		o.heard += v
	default:
		o.sent += v
	}
}

func look(ctx context.Context, m *harness.Members) (o effort, err error) {
	for _, one := range m.All {
		used, err := harness.CPUTimeOf(one.PID())
		if err != nil {
			return o, err
		}
		memory, err := harness.MemoryOf(one.PID())
		if err != nil {
			return o, err
		}
		o.processor, o.memory = o.processor+used, max(o.memory, memory)
		if err := harness.Scrape(ctx, one.Admin(), o.count); err != nil {
			return o, err
		}
	}
	st, err := m.Status(ctx)
	o.entries = st.Index
	return o, err
}

// tell adds the checks.
func tell(rep *report.Report, hosts []*supervisor, r fleet.NodeRollout, lasted time.Duration, before, after effort) {
	var took harness.Samples
	why := ""
	for _, h := range hosts {
		h.mu.Lock()
		if h.report.Release == version {
			took = append(took, h.took)
		}
		if h.refused != nil {
			why = "; " + h.refused.Error()
		}
		h.mu.Unlock()
	}
	took.Sorted()
	rep.Add("hosts that took the release", float64(len(took)), "", report.AtLeast(float64(len(hosts))), fmt.Sprintf("the rollout %s %s after %.0f s%s", r.State, r.Detail, lasted.Seconds(), why))
	rep.Add("order at its host p99", took.Quantile(0.99).Seconds(), "s", bound(len(hosts)), fmt.Sprintf("from the leader's decision, before it is committed, until the host has verified the order to switch; p50 %.2f s, worst %.2f s", took.Quantile(0.5).Seconds(), took.Max().Seconds()))
	rep.Add("members' processors", (after.processor-before.processor).Seconds()/lasted.Seconds(), "", report.Bound{}, fmt.Sprintf("busy, of all %d members together, with %d nodes that report every %s", members, len(hosts), heartbeat(len(hosts))))
	rep.Add("a member's memory", float64(after.memory)/(1<<20), "MiB", report.Bound{}, "of the largest, after the rollout")
	rep.Add("Raft entries", float64(after.entries-before.entries), "", report.Bound{}, "while the release went out, with the entries for what nodes report")
	rep.Add("heard by NATS", (after.heard-before.heard)/members/lasted.Seconds()/(1<<10), "KiB/s", report.Bound{}, "by each member: reports and polls, without NATS' own lines")
	rep.Add("sent by NATS", (after.sent-before.sent)/lasted.Seconds()/(1<<10), "KiB/s", report.Bound{}, "by all members together: orders and answers to polls")
}
