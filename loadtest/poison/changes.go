package poison

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/deploy/localfleet"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/loadtest/bench"
	"github.com/edgefleet/edgefleet/loadtest/loadgen"
	"github.com/edgefleet/edgefleet/loadtest/report"
)

// changes tests bad rules, configurations, kill switches and managed rules.
type changes struct {
	env   *bench.Env
	rep   *report.Report
	fleet *localfleet.Fleet
	// others is the traffic of an unrelated tenant.
	others *loadgen.Generator
}

// change is one kind of bad change, with the ways in which it is attempted.
type change struct {
	part string
	// rejected lists attempts that validation must reject before they reach a node.
	rejected []attempt
	// accepted lists attempts that reach the nodes.
	accepted []acceptedChange
	// allTenants means that the change applies to every tenant, so other tenants' requests also fail on the canary.
	allTenants bool
}

// attempt is a submission that must be rejected. validator names the component that is expected to reject it.
type attempt struct {
	validator string
	do        func(ctx context.Context) error
}

// acceptedChange is a change that passes validation, either because it is valid or because validation was bypassed.
type acceptedChange struct {
	name   string
	do     func(ctx context.Context) error
	status func(ctx context.Context) (changeStatus, error)
	// fix optionally removes the bad change from the desired state.
	fix func(ctx context.Context) error
}

// changeStatus is the progress of a change.
type changeStatus struct {
	// nodes lists the nodes that received the change.
	nodes []fleet.NodeID
	// done means that the change is no longer in progress. stopReason is empty if it reached every node.
	done       bool
	stopReason string
}

const (
	// changeTimeout limits a change, including its rollback.
	changeTimeout = 2 * time.Minute
	// stableFor is how long all nodes must agree before a change counts as rolled back. It is included in the measured
	// time.
	stableFor    = time.Second
	pollInterval = 50 * time.Millisecond
)

func (c *changes) run(ctx context.Context) error {
	if c.env.Wants(panickingConfig) || c.env.Wants(blockingRule) {
		site, err := bench.OpenSite(ctx, c.fleet, localfleet.Customer{Host: customerHost, Tenant: customer}, rate/2)
		if err != nil {
			return err
		}
		site.Only, site.RandomSource = []string{loadgen.KeepAlive, loadgen.Close, loadgen.HTTP2}, true
		defer loadgen.Start(ctx, site).Stop()
	}
	all, err := c.corpus()
	if err != nil {
		return err
	}
	for _, ch := range all {
		if !c.env.Wants(ch.part) {
			continue
		}
		c.env.Logf("%s", ch.part)
		if err := c.try(ctx, ch); err != nil {
			return fmt.Errorf("%s: %w", ch.part, err)
		}
	}
	return nil
}

// try makes all attempts of a change and adds the checks.
func (c *changes) try(ctx context.Context, ch change) error {
	c.others.Take()
	if err := c.tryRejected(ctx, ch); err != nil {
		return err
	}
	var worst outcome
	var notes []string
	for _, p := range ch.accepted {
		o, err := c.watch(ctx, p)
		if err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		notes = append(notes, p.name+": "+o.note)
		worst.affected, worst.halted, worst.rolledBack = max(worst.affected, o.affected), max(worst.halted, o.halted),
			max(worst.rolledBack, o.rolledBack)
	}
	worst.addChecks(c.rep, ch.part, strings.Join(notes, "; "), "since the commit")
	failed, done := countRequests(c.others)
	bound, note := report.AtMost(0), fmt.Sprintf("of %d, through all nodes", done)
	if ch.allTenants {
		bound, note = report.Bound{}, note+"; the change affects all tenants on the canary"
	}
	c.rep.Add(ch.part+": failed requests of another tenant", float64(failed), "", bound, note)
	return nil
}

// tryRejected makes the attempts that must be rejected.
func (c *changes) tryRejected(ctx context.Context, ch change) error {
	if len(ch.rejected) == 0 {
		return nil
	}
	n, notes := 0, []string{}
	for _, a := range ch.rejected {
		err := a.do(ctx)
		switch {
		case err == nil:
			notes = append(notes, a.validator+" accepted it")
		case errors.Is(err, fleet.ErrInvalid), errors.Is(err, fleet.ErrTooLarge):
			n++
			notes = append(notes, a.validator+": "+err.Error())
		default:
			return err
		}
	}
	c.rep.Add(ch.part+": rejected by validation", float64(n), "", report.AtLeast(float64(len(ch.rejected))),
		strings.Join(notes, "; "))
	return nil
}

// watch applies a change and polls until it has been stopped and all nodes agree again.
func (c *changes) watch(ctx context.Context, p acceptedChange) (o outcome, err error) {
	if err := p.do(ctx); err != nil {
		return o, err
	}
	start, agreedSince := time.Now(), time.Time{}
	canaries := map[fleet.NodeID]bool{}
	err = localfleet.Until(ctx, changeTimeout, pollInterval, func(ctx context.Context) error {
		s, err := p.status(ctx)
		if err != nil {
			return err
		}
		for _, n := range s.nodes {
			if n != "" {
				canaries[n] = true
			}
		}
		if s.done && o.halted == 0 {
			o.halted, o.note = time.Since(start), s.stopReason
		}
		if s.done && s.stopReason == "" {
			return nil
		}
		diff, err := c.divergence(ctx)
		if err != nil || !s.done || diff != "" {
			agreedSince = time.Time{}
			return errors.Join(err, fleet.NewError(fleet.ErrUnavailable, "change",
				"not rolled back yet: done %t, %s", s.done, diff))
		}
		if agreedSince.IsZero() {
			agreedSince = time.Now()
		}
		if time.Since(agreedSince) < stableFor {
			return fleet.NewError(fleet.ErrUnavailable, "change", "the nodes have only just converged")
		}
		return nil
	})
	if err != nil {
		return o, err
	}
	if o.affected, o.rolledBack = len(canaries), time.Since(start); o.note == "" {
		o = outcome{
			affected: nodes, halted: changeTimeout, rolledBack: changeTimeout, note: "not stopped; reached every node",
		}
	}
	if p.fix != nil {
		err = p.fix(ctx)
	}
	return o, err
}

// divergence describes a node that differs from the others or rejects a manifest. It returns "" if all nodes agree.
func (c *changes) divergence(ctx context.Context) (string, error) {
	all, err := c.fleet.Client.ListNodes(ctx, client.NodeFilter{})
	if err != nil {
		return "", err
	}
	for _, n := range all {
		if len(n.Observed.Rejected) > 0 {
			return fmt.Sprintf("node %s rejects %+v", n.ID, n.Observed.Rejected), nil
		}
		for _, kind := range []fleet.ManifestKind{
			fleet.ManifestKillSwitch, fleet.ManifestManaged, fleet.ManifestRuleset, fleet.ManifestConfig,
		} {
			h, _ := n.Observed.Manifest(kind)
			if first, _ := all[0].Observed.Manifest(kind); h.Reason != "" || h.Root != first.Root {
				return fmt.Sprintf("node %s has a different %s than node %s: %s", n.ID, kind, all[0].ID, h.Reason), nil
			}
		}
	}
	return "", nil
}

// tenantStatus returns a function that reports the status of a tenant's change.
func (c *changes) tenantStatus(t fleet.TenantID) func(ctx context.Context) (changeStatus, error) {
	return func(ctx context.Context) (changeStatus, error) {
		all, err := c.fleet.Client.ListChanges(ctx)
		if err != nil {
			return changeStatus{}, err
		}
		for _, s := range all {
			if s.Tenant == t {
				return changeStatus{
					nodes: []fleet.NodeID{s.Node}, done: s.State == fleet.RolloutStopped, stopReason: s.Reason,
				}, nil
			}
		}
		return changeStatus{done: true}, nil
	}
}

// rolloutStatus reports the status of the latest rollout.
func (c *changes) rolloutStatus(ctx context.Context) (s changeStatus, err error) {
	all, err := c.fleet.Client.ListRollouts(ctx, client.Limit(1))
	if err != nil || len(all) == 0 {
		return s, err
	}
	r, err := c.fleet.Client.GetRollout(ctx, string(all[0].ID))
	for _, t := range r.NodeUpdates {
		if t.LeaseCount > 0 {
			s.nodes = append(s.nodes, t.Node)
		}
	}
	s.done, s.stopReason = r.State.IsTerminal(), r.Detail
	return s, err
}

// fixTenant returns a function that applies the given fixes to a tenant and waits until every node has them.
func (c *changes) fixTenant(t fleet.TenantID, do ...func(ctx context.Context) error) func(ctx context.Context) error {
	return func(ctx context.Context) error {
		for _, f := range do {
			if err := f(ctx); err != nil {
				return err
			}
		}
		return localfleet.Until(ctx, changeTimeout, pollInterval, func(ctx context.Context) error {
			s, err := c.tenantStatus(t)(ctx)
			if err == nil && (!s.done || s.stopReason != "") {
				err = fleet.NewError(fleet.ErrUnavailable, "change", "fix of %s has not reached every node: %s",
					t, s.stopReason)
			}
			return err
		})
	}
}
