// Package swarm is the load scenario that rolls out a release to a thousand nodes. It measures the load on the members
// and how quickly each node receives its assignment.
//
// The members are real processes. The nodes are simulated in this process, each enrolled and with a separate session.
// Their supervisors verify each assignment and immediately report it as completed.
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

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/manifest"
	"github.com/edgefleet/edgefleet/fleet/sys/retry"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "swarm"

// About is a one-line description of the scenario.
const About = "rollout to a thousand nodes: assignment latency and load on the members"

// Parts lists the parts in execution order.
var Parts = []string{"rollout"}

// MaxNodes is the maximum number of simulated nodes, limited by the memory of one process.
const MaxNodes = 20_000

const (
	members = 3
	timeout = 10 * time.Minute
	// lease is the time that package rollout gives a node to start its switch. An assignment was issued this long
	// before it expires.
	lease = 2 * time.Minute
	// arrival is the delay between node starts. It spreads out the TLS handshakes, because this machine runs both ends.
	arrival = 8 * time.Millisecond
	// minReportGap is the minimum average time between reports across all nodes. Above 2,500 nodes the heartbeat
	// interval grows, because each report is handled by four processes on this machine.
	minReportGap = 2 * time.Millisecond
	version      = "1.0.1"
)

// heartbeat returns the heartbeat interval for n nodes.
func heartbeat(n int) time.Duration { return max(5*time.Second, time.Duration(n)*minReportGap) }

// supervisor is a simulated supervisor.
type supervisor struct {
	node      fleet.NodeID
	keys      []ed25519.PublicKey
	manifests func() []fleet.ManifestReport
	mu        sync.Mutex
	report    fleet.SupervisorReport
	delay     time.Duration
	verifyErr error
}

// handleManifests verifies an assignment and completes it immediately.
func (s *supervisor) handleManifests(set fleet.ManifestSet) {
	if set.Assignment == nil {
		return
	}
	a, err := manifest.VerifyAssignment(*set.Assignment, s.node, s.keys)
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.verifyErr = err
		return
	}
	if a.Version.Compare(s.report.Assignment) <= 0 {
		return // duplicate from another transport
	}
	s.report.Assignment, s.report.State, s.report.Since = a.Version, fleet.SupervisorStaged, now
	if a.Step == fleet.StepSwitch {
		s.report.State, s.report.Release = fleet.SupervisorCommitted, a.Release
		s.delay = now.Sub(a.Expires.Add(-lease))
	}
}

func (s *supervisor) currentReport() *fleet.SupervisorReport {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.report
	return &r
}

// Run runs the scenario and adds its checks to rep.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) (err error) {
	n := cmp.Or(e.Nodes, bench.Pick(e, 1000, 200, 20))
	m, err := e.NewMembersWith(ctx, "swarm", localfleet.ClusterOptions{Heartbeat: heartbeat(n)})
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
	cl, err := m.Client()
	if err != nil {
		return err
	}
	if _, err := cl.CreateTenant(ctx, apiv1.TenantCreate{ID: tenant}); err != nil {
		return err
	}
	e.Logf("enrolling %d nodes", n)
	supervisors, stop, err := startNodes(ctx, e, m, n)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	if err := m.WaitConverged(ctx, n); err != nil {
		return err
	}
	if err := r.SetPolicy(ctx, fleet.RolloutPolicy{
		Waves:          []fleet.WaveSpec{{Nodes: 1, Bake: 1}, {Percent: 10, Bake: 1}, {Percent: 100, Bake: 1}},
		MaxUnavailable: n, Probation: 1, HoldTimeout: 120,
	}); err != nil {
		return err
	}
	before, err := measureUsage(ctx, m)
	if err != nil {
		return err
	}
	e.Logf("rolling out release %s to %d nodes", version, n)
	waitProfiles := e.TakeProfiles(ctx, "swarm", 10*time.Second, m.All, nil)
	start := time.Now()
	out, err := r.Roll(ctx, version, timeout, nil)
	if err := errors.Join(err, waitProfiles()); err != nil {
		return err
	}
	after, err := measureUsage(ctx, m)
	if err != nil {
		return err
	}
	addChecks(rep, supervisors, out.NodeRollout, time.Since(start), before, after)
	e.Logf("broadcasting one manifest to all nodes")
	waitProfiles = e.TakeProfiles(ctx, "manifest", 3*time.Second, m.All, nil)
	return errors.Join(broadcast(ctx, m, rep, supervisors), waitProfiles())
}

// startNodes enrolls n nodes and runs their sessions until the returned function is called.
func startNodes(ctx context.Context, e *bench.Env, m *localfleet.Members, n int) ([]*supervisor, func() error, error) {
	var mu sync.Mutex
	byNode := map[fleet.NodeID]*supervisor{}
	all, err := e.Simulate(ctx, m, n, func(o *session.Options) {
		s := &supervisor{
			node: o.Node, manifests: o.Store.Reports,
			report: fleet.SupervisorReport{Version: "simulated", Platform: runtime.GOOS + "/" + runtime.GOARCH},
		}
		o.Serving, o.SupervisorReport, o.OnMemberMessage = func() bool { return true }, s.currentReport, s.handleManifests
		mu.Lock()
		defer mu.Unlock()
		byNode[o.Node] = s
	})
	if err != nil {
		return nil, nil, err
	}
	running, cancel := context.WithCancel(ctx)
	var sessions errgroup.Group
	var supervisors []*supervisor
	e.Logf("starting sessions")
	for _, s := range all {
		retry.Sleep(ctx, arrival)
		h := byNode[s.Node]
		h.keys = s.ManifestKeys
		supervisors = append(supervisors, h)
		sessions.Go(func() error { return s.Session.Run(running) })
	}
	return supervisors, func() error {
		cancel()
		return sessions.Wait()
	}, nil
}

// usage is the members' cumulative resource usage.
type usage struct {
	cpuTime time.Duration
	memory  int64
	entries uint64
	// received and sent count NATS bytes.
	received, sent float64
}

func (o *usage) count(name, labels string, v float64) {
	switch {
	case name != "edgefleet_bus_bytes_total":
	case strings.Contains(labels, `direction="in"`):
		o.received += v
	default:
		o.sent += v
	}
}

func measureUsage(ctx context.Context, m *localfleet.Members) (o usage, err error) {
	for _, member := range m.All {
		used, err := localfleet.CPUTimeOf(member.PID())
		if err != nil {
			return o, err
		}
		memory, err := localfleet.MemoryOf(member.PID())
		if err != nil {
			return o, err
		}
		o.cpuTime, o.memory = o.cpuTime+used, max(o.memory, memory)
		if err := bench.Scrape(ctx, member.Admin(), o.count); err != nil {
			return o, err
		}
	}
	st, err := m.Status(ctx)
	o.entries = st.Index
	return o, err
}

// addChecks adds the results to rep.
func addChecks(
	rep *report.Report, supervisors []*supervisor, r fleet.NodeRollout, elapsed time.Duration, before, after usage,
) {
	var delays bench.Samples
	errNote := ""
	for _, h := range supervisors {
		h.mu.Lock()
		if h.report.Release == version {
			delays = append(delays, h.delay)
		}
		if h.verifyErr != nil {
			errNote = "; " + h.verifyErr.Error()
		}
		h.mu.Unlock()
	}
	delays.Sorted()
	rep.Add("nodes that took the release", float64(len(delays)), "", report.AtLeast(float64(len(supervisors))),
		fmt.Sprintf("rollout %s %s after %.0f s%s", r.State, r.Detail, elapsed.Seconds(), errNote))
	rep.Add("assignment at its node p99", delays.Quantile(0.99).Seconds(), "s",
		bound(len(supervisors)),
		fmt.Sprintf("from the leader's decision, before the commit, until the node has verified the switch "+
			"assignment; p50 %.2f s, worst %.2f s", delays.Quantile(0.5).Seconds(), delays.Max().Seconds()))
	rep.Add("member CPU usage", (after.cpuTime-before.cpuTime).Seconds()/elapsed.Seconds(), "",
		report.Bound{}, fmt.Sprintf("busy CPUs across all %d members, with %d nodes reporting every %s", members,
			len(supervisors), heartbeat(len(supervisors))))
	rep.Add("member memory", float64(after.memory)/(1<<20), "MiB", report.Bound{}, "largest member, after the rollout")
	rep.Add("Raft entries", float64(after.entries-before.entries), "", report.Bound{},
		"during the rollout, including entries for node reports")
	rep.Add("received over NATS", (after.received-before.received)/members/elapsed.Seconds()/(1<<10), "KiB/s",
		report.Bound{}, "per member: reports and polls, excluding NATS protocol overhead")
	rep.Add("sent over NATS", (after.sent-before.sent)/elapsed.Seconds()/(1<<10), "KiB/s", report.Bound{},
		"all members combined: assignments and poll responses")
}

// tenant has no traffic, so its changes skip the canary.
const tenant = "swarm"

// bound returns the limit in seconds on the p99 delivery time for a fleet of this size.
func bound(nodes int) report.Bound {
	if nodes > 1000 {
		return report.AtMost(5)
	}
	return report.AtMost(1)
}

// broadcast measures the delivery of one change to all nodes at once.
func broadcast(ctx context.Context, m *localfleet.Members, rep *report.Report, supervisors []*supervisor) error {
	cl, err := m.Client()
	if err != nil {
		return err
	}
	start := time.Now()
	if _, err := cl.CreateRule(ctx, tenant, apiv1.RuleCreate{
		Spec: fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: "needle", AttackType: fleet.AttackCustom},
	}); err != nil {
		return err
	}
	var delays bench.Samples
	err = localfleet.Until(ctx, timeout, time.Second, func(context.Context) error {
		for _, s := range supervisors[len(delays):] {
			h, _ := fleet.NodeObserved{Manifests: s.manifests()}.Manifest(fleet.ManifestRuleset)
			if h.Reason != "" || h.AppliedAt.Before(start) {
				return fleet.NewError(fleet.ErrUnavailable, "manifest", "node %s has not applied the manifest: %s",
					s.node, h.Reason)
			}
			delays = append(delays, h.AppliedAt.Sub(start))
		}
		return nil
	})
	if err != nil {
		return err
	}
	delays.Sorted()
	rep.Add("manifest at all nodes p99", delays.Quantile(0.99).Seconds(), "s", bound(len(supervisors)),
		fmt.Sprintf("from the request, before the commit, until the node has verified, loaded and stored it; p50 "+
			"%.2f s, worst %.2f s", delays.Quantile(0.5).Seconds(), delays.Max().Seconds()))
	return nil
}
