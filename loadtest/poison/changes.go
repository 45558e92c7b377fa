package poison

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/harness"
	"github.com/edgefleet/edgefleet/loadtest/report"
	"github.com/edgefleet/edgefleet/loadtest/visitors"
)

// changes tries what is wrong with rules, configurations, kill switches and managed rules.
type changes struct {
	env   *harness.Env
	rep   *report.Report
	fleet *harness.Fleet
	// others are the visitors of another tenant.
	others *visitors.Crowd
}

// change is something bad that somebody wants the nodes to run.
type change struct {
	part string
	// refused are attempts that must fail before any node hears of them.
	refused []attempt
	// passed gets as far as the nodes.
	passed []passed
	// everybody says that it is about all tenants: on the canary, others' requests fail too.
	everybody bool
}

// attempt is one way to get it to the nodes, and who is to refuse it.
type attempt struct {
	by string
	do func(ctx context.Context) error
}

// passed is a change that validation lets through: nobody can know that it is bad, or a member did not look.
type passed struct {
	name string
	do   func(ctx context.Context) error
	see  func(ctx context.Context) (sight, error)
	// mend takes out of what is wanted what the nodes did not take; optional.
	mend func(ctx context.Context) error
}

// sight is where a change stands.
type sight struct {
	// nodes were given it.
	nodes []fleet.NodeID
	// over: it is tried no more. Stopped is why; without a reason every node has it.
	over    bool
	stopped string
}

const (
	// changeLimit bounds a change, until it is undone.
	changeLimit = 2 * time.Minute
	// calm is for how long all nodes must run the same before it counts as undone; it is part of the time.
	calm = time.Second
	look = 50 * time.Millisecond
)

func (c *changes) run(ctx context.Context) error {
	if c.env.Wants(panickingConfig) || c.env.Wants(blockingRule) {
		site, err := c.fleet.OpenSiteFor(ctx, harness.Customer{Host: customerHost, Tenant: customer}, rate/2)
		if err != nil {
			return err
		}
		site.Only, site.Apart = []string{visitors.KeepAlive, visitors.Close, visitors.HTTP2}, true
		defer visitors.Visit(ctx, site).Leave()
	}
	all, err := c.corpus()
	if err != nil {
		return err
	}
	for _, one := range all {
		if !c.env.Wants(one.part) {
			continue
		}
		c.env.Logf("%s", one.part)
		if err := c.try(ctx, one); err != nil {
			return fmt.Errorf("%s: %w", one.part, err)
		}
	}
	return nil
}

// try makes a change in every way and adds the checks.
func (c *changes) try(ctx context.Context, one change) error {
	c.others.Take()
	if err := c.refused(ctx, one); err != nil {
		return err
	}
	var worst outcome
	var said []string
	for _, p := range one.passed {
		o, err := c.watch(ctx, p)
		if err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		said = append(said, p.name+": "+o.said)
		worst.took, worst.halted, worst.undone = max(worst.took, o.took), max(worst.halted, o.halted), max(worst.undone, o.undone)
	}
	worst.tell(c.rep, one.part, strings.Join(said, "; "), "since it was committed")
	failed, done := count(c.others)
	bound, note := report.AtMost(0), fmt.Sprintf("of %d, through all nodes", done)
	if one.everybody {
		bound, note = report.Bound{}, note+"; it is about all tenants of the canary"
	}
	c.rep.Add(one.part+": failed requests of another tenant", float64(failed), "", bound, note)
	return nil
}

// refused makes the attempts that must fail.
func (c *changes) refused(ctx context.Context, one change) error {
	if len(one.refused) == 0 {
		return nil
	}
	n, said := 0, []string{}
	for _, a := range one.refused {
		err := a.do(ctx)
		switch {
		case err == nil:
			said = append(said, a.by+" takes it")
		case errors.Is(err, fleet.ErrInvalid), errors.Is(err, fleet.ErrTooLarge):
			n++
			said = append(said, a.by+": "+err.Error())
		default:
			return err
		}
	}
	c.rep.Add(one.part+": refused before any node", float64(n), "", report.AtLeast(float64(len(one.refused))), strings.Join(said, "; "))
	return nil
}

// watch makes a change and looks at the nodes until it was stopped, and all run the same again.
func (c *changes) watch(ctx context.Context, p passed) (o outcome, err error) {
	if err := p.do(ctx); err != nil {
		return o, err
	}
	began, same := time.Now(), time.Time{}
	canaries := map[fleet.NodeID]bool{}
	err = harness.Until(ctx, changeLimit, look, func(ctx context.Context) error {
		s, err := p.see(ctx)
		if err != nil {
			return err
		}
		for _, n := range s.nodes {
			if n != "" {
				canaries[n] = true
			}
		}
		if s.over && o.halted == 0 {
			o.halted, o.said = time.Since(began), s.stopped
		}
		if s.over && s.stopped == "" {
			return nil
		}
		differ, err := c.differ(ctx)
		if err != nil || !s.over || differ != "" {
			same = time.Time{}
			return errors.Join(err, fleet.NewError(fleet.ErrUnavailable, "change", "it is not undone: over %t, %s", s.over, differ))
		}
		if same.IsZero() {
			same = time.Now()
		}
		if time.Since(same) < calm {
			return fleet.NewError(fleet.ErrUnavailable, "change", "the nodes run the same only now")
		}
		return nil
	})
	if err != nil {
		return o, err
	}
	if o.took, o.undone = len(canaries), time.Since(began); o.said == "" {
		o = outcome{took: nodes, halted: changeLimit, undone: changeLimit, said: "nobody stopped it, every node has it"}
	}
	if p.mend != nil {
		err = p.mend(ctx)
	}
	return o, err
}

// differ says what nodes run that others do not, or refuse; empty when all run the same.
func (c *changes) differ(ctx context.Context) (string, error) {
	all, err := client.All[fleet.Node](ctx, c.fleet.Client, "/v1/nodes", nil)
	if err != nil {
		return "", err
	}
	for _, n := range all {
		if len(n.Observed.Rejected) > 0 {
			return fmt.Sprintf("node %s refuses %+v", n.ID, n.Observed.Rejected), nil
		}
		for _, kind := range []fleet.ManifestKind{fleet.ManifestKillSwitch, fleet.ManifestManaged, fleet.ManifestRuleset, fleet.ManifestConfig} {
			h, _ := n.Observed.Manifest(kind)
			if first, _ := all[0].Observed.Manifest(kind); h.Reason != "" || h.Root != first.Root {
				return fmt.Sprintf("node %s has another %s than node %s: %s", n.ID, kind, all[0].ID, h.Reason), nil
			}
		}
	}
	return "", nil
}

// staged sees the changes of a tenant.
func (c *changes) staged(t fleet.TenantID) func(ctx context.Context) (sight, error) {
	return func(ctx context.Context) (sight, error) {
		all, err := client.All[fleet.ChangeStatus](ctx, c.fleet.Client, "/v1/changes", nil)
		if err != nil {
			return sight{}, err
		}
		for _, s := range all {
			if s.Tenant == t {
				return sight{nodes: []fleet.NodeID{s.Node}, over: s.State == fleet.RolloutStopped, stopped: s.Reason}, nil
			}
		}
		return sight{over: true}, nil
	}
}

// tried sees the newest rollout.
func (c *changes) tried(ctx context.Context) (s sight, err error) {
	all, err := client.Get[client.Page[fleet.NodeRollout]](ctx, c.fleet.Client, "/v1/rollouts", nil)
	if err != nil || len(all.Items) == 0 {
		return s, err
	}
	r, err := client.Get[client.Rollout](ctx, c.fleet.Client, "/v1/rollouts/"+string(all.Items[0].ID), nil)
	for _, t := range r.Updates {
		if t.LeaseCount > 0 {
			s.nodes = append(s.nodes, t.Node)
		}
	}
	s.over, s.stopped = r.State.IsTerminal(), r.Detail
	return s, err
}

// call asks the API for a change, whatever there is now.
func (c *changes) call(method, path string, in any) func(ctx context.Context) error {
	return func(ctx context.Context) error {
		return c.fleet.Client.Do(ctx, method, path, nil, in, nil, client.IfMatchAny())
	}
}

// mended makes changes that put right what a tenant wants, and waits until every node has them.
func (c *changes) mended(t fleet.TenantID, do ...func(ctx context.Context) error) func(ctx context.Context) error {
	return func(ctx context.Context) error {
		for _, f := range do {
			if err := f(ctx); err != nil {
				return err
			}
		}
		return harness.Until(ctx, changeLimit, look, func(ctx context.Context) error {
			s, err := c.staged(t)(ctx)
			if err == nil && (!s.over || s.stopped != "") {
				err = fleet.NewError(fleet.ErrUnavailable, "change", "what %s mended is not at every node: %s", t, s.stopped)
			}
			return err
		})
	}
}

func (c *changes) post(path string, in any) func(ctx context.Context) error {
	return c.call(http.MethodPost, path, in)
}
