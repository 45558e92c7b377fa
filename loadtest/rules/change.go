package rules

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/edgenode/session"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

const (
	tenant = fleet.TenantID("acme")
	// changeLimit bounds one change, look is between two looks at who has it.
	changeLimit = 2 * time.Minute
	look        = 50 * time.Millisecond
)

// change measures a change of one tenant, from its commit to the acknowledgements of all nodes. The tenant has no visitors,
// so that all nodes get it at once: it is what comes after a canary's bake.
func (r *run) change(ctx context.Context) error {
	n, rounds := harness.Pick(r.env, 1000, 200, 5), harness.Pick(r.env, 20, 5, 1)
	took, err := r.measure(ctx, "change", n, rounds, nil)
	if err != nil {
		return err
	}
	r.rep.Add("rule at all nodes p99", took.Quantile(0.99).Seconds(), "s", report.AtMost(1), fmt.Sprintf("from the commit until the control plane knows that a node runs it, for %d nodes that share a process: %d changes, p50 %.2f s, worst %.2f s", n, rounds, took.Quantile(0.5).Seconds(), took.Max().Seconds()))
	return nil
}

// https measures the same with NATS away.
func (r *run) https(ctx context.Context) error {
	n, rounds := harness.Pick(r.env, 1000, 200, 5), harness.Pick(r.env, 2, 1, 1)
	took, err := r.measure(ctx, "https", n, rounds, func(o *session.Options) { o.Bus = away{} })
	if err != nil {
		return err
	}
	r.rep.Add("rule at all nodes without NATS, worst", took.Max().Seconds(), "s", report.AtMost(60), fmt.Sprintf("the same for nodes whose NATS connection never comes about: %d nodes, %d changes, p50 %.1f s", n, rounds, took.Quantile(0.5).Seconds()))
	return nil
}

// away is NATS when it is away.
type away struct{}

var errAway = fmt.Errorf("%w: NATS is away", fleet.ErrUnavailable)

func (away) Run(ctx context.Context, _ session.Handlers) error { <-ctx.Done(); return nil }
func (away) SetServers([]string)                               {}
func (away) Publish(string, []byte) error                      { return errAway }
func (away) Request(context.Context, string, []byte) (session.Reply, error) {
	return session.Reply{}, errAway
}
func (away) PublishEvent(context.Context, string, string, []byte) error { return errAway }

// measure returns how long after its commit each node had acknowledged each change.
func (r *run) measure(ctx context.Context, name string, n, rounds int, set func(*session.Options)) (took harness.Samples, err error) {
	m, err := r.env.StartMembers(ctx, name, 3)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, m.Stop(context.WithoutCancel(ctx))) }()
	cl, err := m.Client()
	if err != nil {
		return nil, err
	}
	if _, err := client.Post[fleet.Tenant](ctx, cl, "/v1/tenants", client.TenantCreate{ID: tenant, Name: "load", Form: fleet.SecurityEdge}); err != nil {
		return nil, err
	}
	r.env.Logf("%s: %d nodes enrol", name, n)
	all, err := m.Simulate(ctx, n, set)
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
	r.env.Logf("%s: %d nodes are there", name, n)
	profiled := r.env.TakeProfiles(ctx, name, 20*time.Second, m.All, nil)
	took, err = r.changes(ctx, m, n, rounds)
	return took, errors.Join(err, profiled())
}

// changes has a process of its own make each change and wait for it: in this one it would wait behind a thousand nodes.
func (r *run) changes(ctx context.Context, m *harness.Members, n, rounds int) (took harness.Samples, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this program: %w", err)
	}
	args := []string{"change", "--ca", m.CA, "--token", m.Token, "--nodes", strconv.Itoa(n)}
	for _, member := range m.All {
		args = append(args, "--member", member.API())
	}
	var each []time.Duration
	for i := range rounds {
		// Here nodes share a heap: else every third change would wait for a collection of all their garbage at one time, which no fleet has.
		runtime.GC()
		out, err := r.env.RunTool(ctx, fmt.Sprint("change-", i), self, append(args, "--number", strconv.Itoa(i))...)
		if err != nil {
			return nil, err
		}
		var some harness.Samples
		if err := json.Unmarshal(out, &some); err != nil {
			return nil, fmt.Errorf("read how long a change took: %w", err)
		}
		took, each = append(took, some...), append(each, some.Max().Round(10*time.Millisecond))
	}
	r.env.Logf("the last node had the changes after %v", each)
	return took.Sorted(), nil
}

// Change is one of a tenant's rules that somebody makes.
type Change struct {
	Members []string
	// CA is the file of the API's authority.
	CA, Token string
	// Number tells the change from others.
	Nodes, Number int
}

// Run makes the change, and writes to w when each node had acknowledged it: durations, as JSON.
func (c Change) Run(ctx context.Context, w io.Writer) error {
	ca, err := os.ReadFile(c.CA)
	if err != nil {
		return fmt.Errorf("read the API's authority: %w", err)
	}
	cl, err := client.New(client.Options{Addrs: c.Members, Token: c.Token, CACert: ca})
	if err != nil {
		return err
	}
	took, err := one(ctx, cl, c.Number, c.Nodes)
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(took)
}

// one changes a rule and returns when each of n nodes had acknowledged it.
func one(ctx context.Context, cl *client.Client, i, n int) (took harness.Samples, err error) {
	spec := fleet.RuleSpec{Kind: fleet.RuleRegex, Pattern: fmt.Sprintf("needle%d", i), AttackType: fleet.AttackSQLi}
	if _, err := client.Post[fleet.Rule](ctx, cl, "/v1/tenants/"+string(tenant)+"/rules", client.RuleCreate{Spec: spec}); err != nil {
		return nil, err
	}
	committed := time.Now()
	return took, harness.Until(ctx, changeLimit, look, func(ctx context.Context) error {
		s, err := client.Get[client.RulesetStatus](ctx, cl, "/v1/tenants/"+string(tenant)+"/ruleset/status", url.Values{"brief": {"true"}})
		if err != nil {
			return err
		}
		for len(took) < s.Live {
			took = append(took, time.Since(committed))
		}
		if len(took) < n {
			return fleet.NewError(fleet.ErrUnavailable, "nodes", "%d of %d nodes run the change", len(took), n)
		}
		return nil
	})
}
