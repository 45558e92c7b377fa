// Package static is the load scenario of an edge without its control plane: all members are killed, and each edge host is restarted, while
// visitors use a site. Hosts serve what they have on their disks, and every request that fails is counted.
package static

import (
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
const Name = "static"

// About is the scenario in a line.
const About = "requests that fail while the whole control plane is dead and each edge host restarts; how soon all is one fleet again"

// Parts names the parts in the order in which they run.
var Parts = []string{"restarts"}

const (
	members, nodes = 3, 3
	// rate is how many requests a second each node gets.
	rate = 60
	// rollLimit bounds the rollout before, startLimit the time in which a host serves again, backLimit that in which the fleet is one again.
	rollLimit  = 3 * time.Minute
	startLimit = time.Minute
	backLimit  = 5 * time.Minute
)

// crowds are the visitors of each node, who go elsewhere while it has no process.
type crowds struct {
	site         visitors.Site
	at           []*visitors.Crowd
	done, failed int
	why          string
}

func (c *crowds) one(node int) visitors.Site {
	s := c.site
	s.Nodes = s.Nodes[node : node+1]
	return s
}

func (c *crowds) come(ctx context.Context, node int) { c.at[node] = visitors.Visit(ctx, c.one(node)) }

// leave has the visitors of a node end what is under way, and counts all that they did.
func (c *crowds) leave(node int) {
	if c.at[node] == nil {
		return
	}
	for _, o := range c.at[node].Leave() {
		c.done, c.failed = c.done+o.Done, c.failed+o.Failed
		if o.First != nil {
			c.why += fmt.Sprintf("; %s: %v", o.Kind, o.First)
		}
	}
	c.at[node] = nil
}

// Run measures.
func Run(ctx context.Context, e *harness.Env, rep *report.Report) (err error) {
	f, err := e.StartFleet(ctx, "fleet", harness.FleetOptions{Members: members, Nodes: nodes, Releases: true, Origin: visitors.Origin()})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(ctx)) }()
	c := &crowds{at: make([]*visitors.Crowd, nodes)}
	if c.site, err = f.OpenSite(ctx, rate); err != nil {
		return err
	}
	if err := release(ctx, e, f); err != nil {
		return err
	}
	for i := range f.Nodes {
		c.come(ctx, i)
		defer c.leave(i)
	}
	e.Logf("all members are killed")
	for _, m := range f.Members.All {
		m.Kill()
	}
	began := time.Now()
	restarts, slowest, err := restart(ctx, e, f, c)
	if err != nil {
		return err
	}
	away := time.Since(began)
	e.Logf("the members come back")
	back, err := comeBack(ctx, f)
	if err != nil {
		return err
	}
	for i := range f.Nodes {
		c.leave(i)
	}
	rep.Add("hosts restarted", float64(restarts), "", report.AtLeast(nodes), fmt.Sprintf("without a control plane for %s, every second one as by a power cut", away.Round(time.Second)))
	rep.Add("requests failed", float64(c.failed), "", report.AtMost(0), "none was repeated, and none sent to a host without a process"+c.why)
	rep.Add("requests done", float64(c.done), "", report.AtLeast(1), "with messages on WebSockets")
	rep.Add("host serves again", slowest.Seconds(), "s", report.Bound{}, "at worst, from its start")
	rep.Add("one fleet again", back.Seconds(), "s", report.AtMost(120), "from the start of the members until every host serves a site that was added after it, and the members know of each that it runs the same as the others, for 2 s")
	return nil
}

// release has the hosts run a release, which they have to find on their disks later and believe without asking anybody.
func release(ctx context.Context, e *harness.Env, f *harness.Fleet) error {
	const version = "1.0.1"
	e.Logf("release %s", version)
	if err := f.Releases.SetPolicy(ctx, fleet.RolloutPolicy{Waves: []fleet.WaveSpec{{Nodes: 1}, {Percent: 100}}, Probation: 1, HoldTimeout: 120}); err != nil {
		return err
	}
	if err := f.Releases.Release(ctx, version, releaser.None); err != nil {
		return err
	}
	r, err := f.Releases.Roll(ctx, version, rollLimit, nil)
	if err == nil && r.State != fleet.NodeRolloutSucceeded {
		err = fleet.NewError(fleet.ErrUnavailable, "rollout", "release %s is %s: %s", version, r.State, r.Detail)
	}
	return err
}

// restart restarts one host after the other, as a reboot and as a power cut in turn.
func restart(ctx context.Context, e *harness.Env, f *harness.Fleet, c *crowds) (n int, slowest time.Duration, err error) {
	for range harness.Pick(e, 20, 2, 1) {
		for i, node := range f.Nodes {
			c.leave(i)
			if n%2 == 0 {
				err = node.Restart()
			} else {
				err = node.PowerCycle(ctx)
			}
			if err != nil {
				return n, slowest, err
			}
			began := time.Now()
			if err := harness.Until(ctx, startLimit, 50*time.Millisecond, c.one(i).Check); err != nil {
				return n, slowest, fmt.Errorf("%s does not serve without a control plane: %w", node.ID, err)
			}
			took := time.Since(began)
			slowest = max(slowest, took)
			n++
			e.Logf("%s serves again after %.1f s", node.ID, took.Seconds())
			c.come(ctx, i)
		}
	}
	return n, slowest, nil
}

// comeBack starts the members, and returns how long it takes until all hosts serve what was added after that, and say so.
func comeBack(ctx context.Context, f *harness.Fleet) (time.Duration, error) {
	began := time.Now()
	for _, m := range f.Members.All {
		if err := m.Launch(); err != nil {
			return 0, err
		}
	}
	if err := f.Members.WaitVoters(ctx, members); err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, backLimit)
	defer cancel()
	if _, err := f.OpenSiteAs(ctx, "new.site.example", rate); err != nil {
		return time.Since(began), err
	}
	err := f.Members.WaitConverged(ctx, nodes)
	return time.Since(began), err
}
