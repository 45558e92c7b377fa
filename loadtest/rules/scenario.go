// Package rules is the load scenario for rules. It measures how quickly a change reaches a thousand nodes, with and
// without NATS, and how quickly a node starts with the rules of ten thousand tenants.
//
// The bounds are the project's performance targets. The members and the starting node are real processes. The thousand
// nodes are simulated in this process, each with a separate session and store.
package rules

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// Name is the scenario's name.
const Name = "rules"

// About is a one-line description of the scenario.
const About = "rule propagation to a thousand nodes over NATS and HTTPS; node startup with ten thousand tenants"

// Parts lists the parts in execution order.
var Parts = []string{"change", "https", "start"}

// run is one run of the scenario.
type run struct {
	env *bench.Env
	rep *report.Report
}

// Run runs the scenario and adds its checks to rep. An error aborts the scenario.
func Run(ctx context.Context, e *bench.Env, rep *report.Report) error {
	r := &run{env: e, rep: rep}
	for i, measure := range []func(context.Context) error{r.change, r.https, r.start} {
		if !e.Wants(Parts[i]) {
			continue
		}
		if err := measure(ctx); err != nil {
			return fmt.Errorf("%s: %w", Parts[i], err)
		}
	}
	return nil
}

const (
	tenant = fleet.TenantID("acme")
	// changeTimeout limits one change. pollInterval is the polling interval for its status.
	changeTimeout = 2 * time.Minute
	pollInterval  = 50 * time.Millisecond
)

// change measures the time from committing a tenant's change until all nodes acknowledge it. The tenant has no traffic,
// so the change skips the canary and goes to all nodes at once, as it would after a bake.
func (r *run) change(ctx context.Context) error {
	n, rounds := bench.Pick(r.env, 1000, 200, 5), bench.Pick(r.env, 20, 5, 1)
	delays, err := r.measure(ctx, "change", n, rounds, nil)
	if err != nil {
		return err
	}
	r.rep.Add("rule at all nodes p99", delays.Quantile(0.99).Seconds(), "s", report.AtMost(1),
		fmt.Sprintf("from the commit until the control plane has the node's acknowledgment, for %d simulated nodes in "+
			"one process: %d changes, p50 %.2f s, worst %.2f s", n, rounds, delays.Quantile(0.5).Seconds(),
			delays.Max().Seconds()))
	return nil
}

// https repeats the change part with nodes that cannot reach NATS and must poll over HTTPS.
func (r *run) https(ctx context.Context) error {
	n, rounds := bench.Pick(r.env, 1000, 200, 5), bench.Pick(r.env, 2, 1, 1)
	delays, err := r.measure(ctx, "https", n, rounds, func(o *session.Options) { o.Bus = unreachableBus{} })
	if err != nil {
		return err
	}
	r.rep.Add("rule at all nodes without NATS, worst", delays.Max().Seconds(), "s",
		report.AtMost(60),
		fmt.Sprintf("the same for nodes that never connect to NATS: %d nodes, %d changes, p50 %.1f s", n, rounds,
			delays.Quantile(0.5).Seconds()))
	return nil
}

// unreachableBus is a bus that never connects.
type unreachableBus struct{}

var errUnreachable = fmt.Errorf("%w: NATS is unreachable", fleet.ErrUnavailable)

func (unreachableBus) Run(ctx context.Context, _ session.Handlers) error { <-ctx.Done(); return nil }
func (unreachableBus) SetServers([]string)                               {}
func (unreachableBus) Publish(string, []byte) error                      { return errUnreachable }
func (unreachableBus) Request(context.Context, string, []byte) (session.Reply, error) {
	return session.Reply{}, errUnreachable
}

func (unreachableBus) PublishEvent(context.Context, string, string, []byte) error {
	return errUnreachable
}

// measure returns the delay between each change's commit and each node's acknowledgment.
func (r *run) measure(
	ctx context.Context, name string, n, rounds int, configure func(*session.Options),
) (delays bench.Samples, err error) {
	m, err := r.env.StartMembers(ctx, name, 3)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, m.Stop(context.WithoutCancel(ctx))) }()
	cl, err := m.Client()
	if err != nil {
		return nil, err
	}
	if _, err := cl.CreateTenant(ctx, apiv1.TenantCreate{ID: tenant, Name: "load", Form: fleet.SecurityEdge}); err != nil {
		return nil, err
	}
	r.env.Logf("%s: enrolling %d nodes", name, n)
	all, err := r.env.Simulate(ctx, m, n, configure)
	if err != nil {
		return nil, err
	}
	running, stop := context.WithCancel(ctx)
	var sessions errgroup.Group
	for _, s := range all {
		sessions.Go(func() error { return s.Session.Run(running) })
	}
	defer func() {
		stop()
		err = errors.Join(err, sessions.Wait())
	}()
	if err := m.WaitConverged(ctx, n); err != nil {
		return nil, err
	}
	r.env.Logf("%s: %d nodes converged", name, n)
	waitProfiles := r.env.TakeProfiles(ctx, name, 20*time.Second, m.All, nil)
	delays, err = r.changes(ctx, m, n, rounds)
	return delays, errors.Join(err, waitProfiles())
}

// changes makes and observes each change in a separate process, so that it does not compete with the simulated nodes
// for scheduling.
func (r *run) changes(ctx context.Context, m *localfleet.Members, n, rounds int) (delays bench.Samples, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("locate executable: %w", err)
	}
	args := []string{"change", "--ca", m.CA, "--token", m.Token, "--nodes", strconv.Itoa(n)}
	for _, member := range m.All {
		args = append(args, "--member", member.API())
	}
	var slowest []time.Duration
	for i := range rounds {
		// The simulated nodes share one heap. Collect now, or every third change would wait for a fleet-wide GC pause
		// that real nodes do not have.
		runtime.GC()
		out, err := r.env.RunTool(ctx, fmt.Sprint("change-", i), self, append(args, "--number", strconv.Itoa(i))...)
		if err != nil {
			return nil, err
		}
		var samples bench.Samples
		if err := json.Unmarshal(out, &samples); err != nil {
			return nil, fmt.Errorf("decode change latencies: %w", err)
		}
		delays, slowest = append(delays, samples...), append(slowest, samples.Max().Round(10*time.Millisecond))
	}
	r.env.Logf("slowest node per change: %v", slowest)
	return delays.Sorted(), nil
}

// Change describes a change to a tenant's rules.
type Change struct {
	Members []string
	// CA is the path of the API CA certificate.
	CA, Token string
	// Nodes is the number of nodes to wait for. Number makes the change unique.
	Nodes, Number int
}

// Run makes the change and writes each node's acknowledgment delay to w as a JSON array of durations.
func (c Change) Run(ctx context.Context, w io.Writer) error {
	ca, err := os.ReadFile(c.CA)
	if err != nil {
		return fmt.Errorf("read API CA certificate: %w", err)
	}
	cl, err := client.New(client.Options{Addrs: c.Members, Token: c.Token, CACert: ca})
	if err != nil {
		return err
	}
	delays, err := changeRule(ctx, cl, c.Number, c.Nodes)
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(delays)
}

// changeRule adds a rule and returns the delay until each of n nodes acknowledged it.
func changeRule(ctx context.Context, cl *client.Client, i, n int) (delays bench.Samples, err error) {
	spec := fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: fmt.Sprintf("needle%d", i), AttackType: fleet.AttackSQLi}
	if _, err := cl.CreateRule(ctx, tenant, apiv1.RuleCreate{Spec: spec}); err != nil {
		return nil, err
	}
	committed := time.Now()
	err = localfleet.Until(ctx, changeTimeout, pollInterval, func(ctx context.Context) error {
		s, err := cl.GetRulesetStatus(ctx, tenant, client.RulesetStatusOptions{Summary: true})
		if err != nil {
			return err
		}
		for len(delays) < s.Live {
			delays = append(delays, time.Since(committed))
		}
		if len(delays) < n {
			return fleet.NewError(fleet.ErrUnavailable, "nodes", "%d of %d nodes run the change", len(delays), n)
		}
		return nil
	})
	return delays, err
}

// rulesEach is the number of rules per tenant. Every fourth is a regular expression.
const rulesEach = 20

// start measures a node's startup time from disk and its memory use with many tenants, and how many blobs it fetches
// when one tenant changes a rule.
func (r *run) start(ctx context.Context) (err error) {
	tenants := bench.Pick(r.env, 10_000, 2_000, 20)
	m, err := r.env.NewMembers(ctx, "start")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.Stop(context.WithoutCancel(ctx))) }()
	r.env.Logf("start: %d tenants with %d rules each", tenants, rulesEach)
	if err := r.env.Seed(ctx, m.All[0], func(s *state.Store) error { seed(s, tenants); return nil }); err != nil {
		return err
	}
	if err := m.Grow(ctx, 1); err != nil {
		return err
	}
	cl, err := m.Client()
	if err != nil {
		return err
	}
	nodes, err := m.StartNodes(ctx, 1)
	if err != nil {
		return err
	}
	if err := m.WaitConverged(ctx, 1); err != nil {
		return err
	}
	n := nodes[0]
	before, err := blobsFetched(ctx, n)
	if err != nil {
		return err
	}
	if _, err := changeRule(ctx, cl, 0, 1); err != nil {
		return err
	}
	after, err := blobsFetched(ctx, n)
	if err != nil {
		return err
	}
	r.rep.Add("blobs fetched for one tenant's change", after-before, "", report.AtMost(3),
		"the tenant's bundle, its manifest and the root")
	restarted := time.Now()
	if err := n.Restart(); err != nil {
		return err
	}
	if err := localfleet.Until(ctx, time.Minute, 20*time.Millisecond, n.Ready); err != nil {
		return err
	}
	elapsed := time.Since(restarted)
	memory, err := n.Memory()
	if err != nil {
		return err
	}
	r.rep.Add("node starts", elapsed.Seconds(), "s",
		report.AtMost(10),
		fmt.Sprintf("supervisor and worker, until the worker serves from its on-disk state: %d tenants with %d rules each",
			tenants, rulesEach))
	r.rep.Add("memory of the worker", float64(memory)/(1<<20), "MiB", report.Bound{}, "resident, after startup")
	return nil
}

func seed(s *state.Store, tenants int) {
	tx, now := s.Write(), time.Now().UTC()
	meta := fleet.Meta{Revision: 1, CreatedAt: now, UpdatedAt: now}
	for i := range tenants {
		id := fleet.TenantID(fmt.Sprintf("t-%05d", i))
		if i == 0 {
			id = tenant
		}
		tx.PutTenant(fleet.Tenant{
			ID: id, Spec: fleet.TenantSpec{Name: "load", Form: fleet.SecurityEdge, Group: fleet.DefaultGroup}, Meta: meta,
		})
		for j := range rulesEach {
			spec := fleet.RuleSpec{Kind: fleet.RuleVPatch, Point: fleet.Point{{"get", fmt.Sprintf("p%d", j)}}}
			if j%4 == 0 {
				spec = fleet.RuleSpec{
					Kind: fleet.RuleRegex, Pattern: fmt.Sprintf(`(?i)needle%d_%d\s+[a-z]{2,8}`, i, j),
					AttackType: fleet.AttackSQLi,
				}
			}
			tx.PutRule(fleet.Rule{ID: fleet.RuleID(fmt.Sprintf("r-%05d-%02d", i, j)), Tenant: id, Spec: spec, Meta: meta})
		}
	}
	tx.Commit()
}

// blobsFetched returns the number of blobs that the worker has fetched since it started.
func blobsFetched(ctx context.Context, n *localfleet.Node) (total float64, err error) {
	err = bench.Scrape(ctx, n.Admin(), func(name, _ string, v float64) {
		if name == "edgefleet_node_blobs_total" {
			total += v
		}
	})
	return total, err
}
