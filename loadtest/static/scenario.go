// Package static is the load scenario for fail-static operation. It kills all members and then restarts each node under
// traffic. The nodes must serve from their on-disk state, and no request may fail.
package static

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/deploy/localfleet/releaser"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/loadgen"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "static"

// About is a one-line description of the scenario.
const About = "failed requests while the control plane is down and every node restarts; time to reconverge"

// Parts lists the parts in execution order.
var Parts = []string{"restarts"}

const (
	members, nodes = 3, 3
	// rate is the number of requests per second to each node.
	rate = 60
	// rolloutTimeout limits the initial rollout, startTimeout a node's restart, and recoveryTimeout the fleet's
	// reconvergence.
	rolloutTimeout  = 3 * time.Minute
	startTimeout    = time.Minute
	recoveryTimeout = 5 * time.Minute
)

// nodeTraffic manages each node's traffic separately, so that it can be paused while the node is down.
type nodeTraffic struct {
	site         loadgen.Site
	generators   []*loadgen.Generator
	done, failed int
	failures     string
}

func (c *nodeTraffic) siteAt(node int) loadgen.Site {
	s := c.site
	s.Nodes = s.Nodes[node : node+1]
	return s
}

func (c *nodeTraffic) start(ctx context.Context, node int) {
	c.generators[node] = loadgen.Start(ctx, c.siteAt(node))
}

// stop waits for a node's in-flight requests and adds its results to the totals.
func (c *nodeTraffic) stop(node int) {
	if c.generators[node] == nil {
		return
	}
	for _, o := range c.generators[node].Stop() {
		c.done, c.failed = c.done+o.Done, c.failed+o.Failed
		if o.FirstError != nil {
			c.failures += fmt.Sprintf("; %s: %v", o.Kind, o.FirstError)
		}
	}
	c.generators[node] = nil
}

// Run runs the scenario and adds its checks to rep.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) (err error) {
	f, err := e.StartFleet(ctx, "fleet", localfleet.FleetOptions{
		Members: members, Nodes: nodes, Releases: true, Origin: loadgen.Origin(),
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(ctx)) }()
	c := &nodeTraffic{generators: make([]*loadgen.Generator, nodes)}
	if c.site, err = bench.OpenSite(ctx, f, localfleet.Customer{Host: "www.site.example", Tenant: "site"}, rate); err != nil {
		return err
	}
	if err := release(ctx, e, f); err != nil {
		return err
	}
	for i := range f.Nodes {
		c.start(ctx, i)
		defer c.stop(i)
	}
	e.Logf("killing all members")
	for _, m := range f.Members.All {
		m.Kill()
	}
	since := time.Now()
	restarts, slowest, err := restart(ctx, e, f, c)
	if err != nil {
		return err
	}
	outage := time.Since(since)
	e.Logf("restarting the members")
	recovery, err := recoverFleet(ctx, f)
	if err != nil {
		return err
	}
	for i := range f.Nodes {
		c.stop(i)
	}
	rep.Add("nodes restarted", float64(restarts), "", report.AtLeast(nodes),
		fmt.Sprintf("without a control plane for %s; every second restart is a power cycle", outage.Round(time.Second)))
	rep.Add("requests failed", float64(c.failed), "", report.AtMost(0),
		"no retries; no traffic is sent to a node while it is down"+c.failures)
	rep.Add("requests done", float64(c.done), "", report.AtLeast(1), "including WebSocket messages")
	rep.Add("node restart time", slowest.Seconds(), "s", report.Bound{}, "worst case, from process start to serving")
	rep.Add("fleet reconverged", recovery.Seconds(), "s", report.AtMost(120),
		"from the members' start until every node serves a newly added site and all have reported the same manifests for 2 s")
	return nil
}

// release rolls out a release. After a restart, the nodes must find and verify it on disk without the control plane.
func release(ctx context.Context, e *bench.Env, f *localfleet.Fleet) error {
	const version = "1.0.1"
	e.Logf("release %s", version)
	if err := f.Releases.SetPolicy(ctx, fleet.RolloutPolicy{
		Waves: []fleet.WaveSpec{{Nodes: 1}, {Percent: 100}}, Probation: 1, HoldTimeout: 120,
	}); err != nil {
		return err
	}
	if err := f.Releases.Release(ctx, version, releaser.None); err != nil {
		return err
	}
	r, err := f.Releases.Roll(ctx, version, rolloutTimeout, nil)
	if err == nil && r.State != fleet.NodeRolloutSucceeded {
		err = fleet.NewError(fleet.ErrUnavailable, "rollout", "release %s is %s: %s", version, r.State, r.Detail)
	}
	return err
}

// restart restarts the nodes in sequence, alternating between graceful restarts and power cycles.
func restart(
	ctx context.Context, e *bench.Env, f *localfleet.Fleet, c *nodeTraffic,
) (n int, slowest time.Duration, err error) {
	for range bench.Pick(e, 20, 2, 1) {
		for i, node := range f.Nodes {
			c.stop(i)
			if n%2 == 0 {
				err = node.Restart()
			} else {
				err = node.PowerCycle(ctx)
			}
			if err != nil {
				return n, slowest, err
			}
			since := time.Now()
			if err := localfleet.Until(ctx, startTimeout, 50*time.Millisecond, c.siteAt(i).Check); err != nil {
				return n, slowest, fmt.Errorf("%s does not serve without a control plane: %w", node.ID, err)
			}
			elapsed := time.Since(since)
			slowest = max(slowest, elapsed)
			n++
			e.Logf("%s serving again after %.1f s", node.ID, elapsed.Seconds())
			c.start(ctx, i)
		}
	}
	return n, slowest, nil
}

// recoverFleet starts the members and returns the time until all nodes serve a newly added site and have converged.
func recoverFleet(ctx context.Context, f *localfleet.Fleet) (time.Duration, error) {
	since := time.Now()
	for _, m := range f.Members.All {
		if err := m.Launch(); err != nil {
			return 0, err
		}
	}
	if err := f.Members.WaitVoters(ctx, members); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	if _, err := bench.OpenSite(ctx, f, localfleet.Customer{Host: "new.site.example", Tenant: "site"}, rate); err != nil {
		return time.Since(since), err
	}
	err := f.Members.WaitConverged(ctx, nodes)
	return time.Since(since), err
}
